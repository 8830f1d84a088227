"""How keys are typed and printed in a shell."""

import io
from urllib.parse import unquote

import pytest

from tests.support.cli.scripted_node import refused, run

PLAIN_KEYS = ["user%3A1", "a%2Fb%40c%2B%3D%2C", "%7Bzo%C3%AB%7D"]
AWKWARD_KEYS = ["a%20b", "a%2520b", "-a", "a%2A%3F%5B", "%27%22%5C", "%0A%1B%FF", "%C2%9B%E2%80%AE", "a%2F..%2Fb"]


def scanned(node, capfdbinary, keys, *options):
    node.will_answer(200, {"keys": keys, "cursor": None})
    out = run(capfdbinary, "scan", *options)[1]
    node.requests.clear()
    return out


def deleted(node):
    return [path.removeprefix("/kv/") for method, path, *_ in node.requests if method == "DELETE"]


@pytest.mark.parametrize(("is_terminal", "last"), [(True, "{zoë}"), (False, "%7Bzo%C3%AB%7D")])
def test_scan_prints_keys_for_people_on_a_terminal_and_for_urls_in_a_pipe(
    is_terminal, last, node, capfdbinary, monkeypatch
):
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    assert scanned(node, capfdbinary, PLAIN_KEYS).decode().split() == ["user:1", "a/b@c+=,", last]


def test_del_looks_up_no_key_without_an_escape(node, capfdbinary):
    for _ in PLAIN_KEYS:
        node.will_answer(204)
    assert run(capfdbinary, "del", "user:1", "a/b@c+=,", "{zoë}") == (0, b"", "")
    assert [request[:2] for request in node.requests] == [("DELETE", f"/kv/{key}") for key in PLAIN_KEYS]


@pytest.mark.parametrize("way", ["--stdin", "--encoded", "--literal"])
def test_any_key_gets_from_scan_to_del(way, node, capfdbinary, monkeypatch):
    out = scanned(node, capfdbinary, AWKWARD_KEYS)
    assert out.decode().split() == [key.replace("-", "%2D") for key in AWKWARD_KEYS]
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(out)))
    raw = scanned(node, capfdbinary, AWKWARD_KEYS, "-0").decode(errors="surrogateescape").split("\0")[:-1]
    for _ in AWKWARD_KEYS:
        node.will_answer(204)
    words = {"--stdin": [], "--encoded": out.decode().split(), "--literal": ["--", *raw]}[way]
    assert run(capfdbinary, "del", way, *words) == (0, b"", "")
    assert deleted(node) == AWKWARD_KEYS


@pytest.mark.parametrize("text", ["a%20b", "u%3A1"])
@pytest.mark.parametrize("command", ["get", "del k", "put", "incr", "ttl", "explain", "ring owner"])
def test_an_argument_with_two_readings_is_refused_before_anything_is_sent(command, text, node, capfdbinary):
    error = refused(run(capfdbinary, *command.split(), text), 64)
    assert ("--literal" in error, "--encoded" in error, node.requests) == (True, True, [])


@pytest.mark.parametrize(
    ("words", "key"), [("a%20b --literal", "a%2520b"), ("a%20b --encoded", "a%20b"), ("50%", "50%25")]
)
def test_an_argument_with_one_reading_is_one_request(words, key, node, capfdbinary):
    node.will_answer(204)
    assert (run(capfdbinary, "del", *words.split()), deleted(node)) == ((0, b"", ""), [key])


@pytest.mark.parametrize("options", [(), ("--literal",)])
@pytest.mark.parametrize("key", ["b%20", "b%09", "b%C2%A0", "%20b", "%20"])
def test_del_warns_once_of_white_space_around_lines_and_keeps_it(key, options, node, capfdbinary, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"a a\r\n\r\n{unquote(key)}\r\nc ".encode())))
    for _ in range(3):
        node.will_answer(204)
    code, _, err = run(capfdbinary, "del", "--stdin", *options)
    assert (code, deleted(node), err.count("\n")) == (0, ["a%20a", key, "c%20"], 1)
    assert "white space at the start or end of line 3 (and 1 more) is taken as part of the key" in err


def test_del_says_how_far_it_got(node, capfdbinary):
    node.will_answer(204)
    node.will_answer(503, {"detail": "no quorum"})
    assert "b: no quorum; stopped after 1 of 3 keys" in refused(run(capfdbinary, "del", "a", "b", "c"), 4)


def test_scan_does_not_write_a_key_with_a_null_byte_as_two(node, capfdbinary):
    node.will_answer(200, {"keys": ["a%00b"], "cursor": None})
    assert "a%00b" in refused(run(capfdbinary, "scan", "-0"), 1)


def test_encoded_keys_are_printed_and_taken_on_request(node, capfdbinary):
    assert scanned(node, capfdbinary, PLAIN_KEYS, "--encoded").decode().split() == PLAIN_KEYS
    node.will_answer(200)
    assert run(capfdbinary, "get", "a:%00", "--encoded")[0] == 0
    assert node.requests[0][1] == "/kv/a%3A%00"


@pytest.mark.parametrize("command", ["scan", "flush"])
@pytest.mark.parametrize(("prefix", "hint"), [("u:*", "not a pattern"), ("u:a%20", "not decoded")])
def test_a_prefix_that_looks_like_a_pattern_or_encoded_gets_a_hint(command, prefix, hint, node, capfdbinary):
    node.will_answer(200, {"keys": [], "cursor": None, "prefix": prefix, "flushed": True, "version": "0"})
    code, _, err = run(capfdbinary, command, "--prefix", prefix)
    assert code == 0
    assert hint in err


def test_del_takes_an_argument_with_a_line_break_as_one_key_with_a_hint(node, capfdbinary):
    node.will_answer(204)
    code, _, err = run(capfdbinary, "del", "a\nb")
    assert (code, deleted(node)) == (0, ["a%0Ab"])
    assert "--stdin" in err


@pytest.mark.parametrize(
    ("data", "hint"), [(b'{"keys": ["a"]}\n', "JSON"), (b'[\n  "a"\n]\n', "JSON"), (b"a\0b\0", "without -0")]
)
def test_del_refuses_other_formats_on_stdin_with_a_hint(data, hint, node, capfdbinary, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert hint in refused(run(capfdbinary, "del", "--stdin"), 64)
    assert not node.requests


@pytest.mark.parametrize(("prefix", "advice"), [("s:*", "s:"), ("a b*", "'a b'"), ("*", "''"), ("a*b*", "user:")])
def test_a_flush_by_a_pattern_succeeds_and_names_the_prefix_that_was_meant(prefix, advice, node, capfdbinary):
    node.will_answer(200, {"prefix": prefix, "flushed": True, "version": "0"})
    code, _, err = run(capfdbinary, "flush", "--prefix", prefix)
    assert (code, err.splitlines()[-1].partition("write --prefix ")[2]) == (0, advice)


def test_a_flush_by_what_looks_like_a_pattern_ends_with_the_warning_unless_it_is_meant(node, capfdbinary):
    for _ in range(2):
        node.will_answer(200, {"prefix": "u%3A%2A", "flushed": True, "version": "0"})
    done, warning = run(capfdbinary, "flush", "--prefix", "u:*")[2].splitlines()
    assert (done, "not a pattern" in warning) == ("removed all keys that begin literally with u:*", True)
    assert run(capfdbinary, "flush", "--prefix", "u:*", "--literal") == (
        0,
        b"",
        "removed all keys that begin with u:*\n",
    )


@pytest.mark.parametrize("command", ["scan", "flush", "copy --from redis://127.0.0.1:1 --to http://127.0.0.1:1"])
def test_a_second_prefix_is_refused_instead_of_replacing_the_first(command, node, capfdbinary):
    code, _, error = run(capfdbinary, *command.split(), "--prefix", "page:", "--prefix", "cart:")
    assert (code, "once for each prefix" in error) == (64, True)
