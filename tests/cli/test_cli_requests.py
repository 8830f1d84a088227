"""What all client commands share: URLs, failover, errors and exit codes."""

import socket
import subprocess
import sys

import pytest

from tests.support.cli.scripted_node import refused, run
from tests.support.waiting import WAIT_MAX_S
from zephyr import __version__
from zephyr.client.urls import SCHEME_PORTS
from zephyr.installation import BUILD
from zephyr.text.address_settings import DEFAULT_PORTS


@pytest.mark.parametrize(
    ("status", "code"), [(400, 1), (404, 3), (412, 1), (413, 1), (429, 1), (500, 1), (503, 4), (504, 4), (507, 1)]
)
def test_each_refusal_has_its_exit_code_and_the_nodes_own_words(status, code, node, capfdbinary):
    node.will_answer(status, {"title": "Refused", "detail": "in the\nnode's words", "status": status})
    result = run(capfdbinary, "get", "key")
    assert refused(result, code) == "zephyr: in the node's words\n"
    assert result[1] == b""


@pytest.mark.parametrize("body", [b"", b"<html>", b"[]", b"{}", b"\xff"])
def test_a_refusal_without_words_says_its_status(body, node, capfdbinary):
    node.will_answer(502, body)
    assert refused(run(capfdbinary, "get", "key"), 1) == "zephyr: the response has status 502\n"


def test_a_node_that_cannot_be_reached_is_exit_code_2(nobody, capfdbinary):
    assert nobody in refused(run(capfdbinary, "get", "key", "--url", nobody), 2)
    assert refused(run(capfdbinary, "put", "key", "value", "--url", nobody), 2)
    assert refused(run(capfdbinary, "members", "--url", f"{nobody},{nobody}"), 2).count(nobody) == 2


def test_the_next_url_is_asked_when_one_cannot_be_reached(node, nobody, capfdbinary):
    node.will_answer(201)
    node.will_answer(200, b"value")
    urls = f"{nobody}, {node.url}"
    assert run(capfdbinary, "put", "key", "value", "--url", urls) == (0, b"", "")
    assert run(capfdbinary, "get", "key", "--url", urls) == (0, b"value", "")


def test_the_first_url_that_answers_is_the_only_one_asked(node, nobody, capfdbinary):
    node.will_answer(404, {"detail": "no value"})
    assert refused(run(capfdbinary, "get", "key", "--url", f"{node.url},{nobody}"), 3) == "zephyr: no value\n"


def test_a_read_without_an_answer_goes_to_the_next_and_a_write_does_not(node, nobody, capfdbinary):
    node.will_answer(None)
    node.will_answer(200, b"value")
    assert run(capfdbinary, "get", "key", "--url", f"{node.url},{node.url}") == (0, b"value", "")
    node.will_answer(None)
    assert "unknown whether" in refused(run(capfdbinary, "put", "key", "x", "--url", f"{node.url},{node.url}"), 4)
    assert len(node.requests) == 3


def test_a_node_that_says_nothing_is_a_time_out(capfdbinary):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        said = refused(run(capfdbinary, "get", "key", "--url", url, "--timeout", "50ms"), 4)
        assert "timed out; if the node hangs, ask another with --url" in said


@pytest.mark.parametrize(
    "arguments",
    [
        ["get"],
        ["get", ""],
        ["get", "a", "b"],
        ["get", "a", "--timeout", "soon"],
        ["get", "a", "--timeout", "0"],
        ["get", "a", "--url", "ftp://h"],
        ["get", "a", "--url", "http://h:port"],
        ["get", "a", "--url", ","],
        ["incr"],
        ["incr", "a", "1.5"],
        ["incr", "a", "--bogus"],
        ["incr", "a", "-5x"],
        ["ttl"],
        ["ttl", "a", "--w", "1"],
        ["ttl", "a", "--if-match", "*"],
        ["scan", "--limit", "0"],
        ["scan", "a"],
        ["explain"],
        ["explain", ""],
        ["ring"],
        ["views", "bogus"],
        ["evict"],
        ["evict", ""],
        ["ring", "plan"],
        ["flush"],
        ["ring", "plan", "--add", "0"],
        ["drain"],
        ["drain", ""],
        ["certificate"],
        ["certificate", ""],
        ["events", "--since", "yesterday"],
        ["events", "-f", "--url", ","],
        ["demo", "-n", "0"],
        ["demo", "--run-for", "soon"],
    ],
)
def test_wrong_usage_is_one_line_and_exit_code_64(arguments, capfdbinary):
    assert refused(run(capfdbinary, *arguments), 64)


@pytest.mark.parametrize("status", [400, 414, 431])
def test_a_refusal_by_a_proxy_is_not_only_blamed_on_the_url(node, status, capfdbinary):
    node.will_answer(status, b"<html>", is_node=False)
    assert "a proxy may have refused this key" in refused(run(capfdbinary, "get", "page:/../../../x"), 1)


def test_an_answer_from_another_server_is_an_error_in_one_line(node, capfdbinary):
    for command in (("get", "k"), ("put", "k", "v"), ("del", "k"), ("ttl", "k"), ("incr", "k"), ("members",)):
        for status in (200, 404):
            node.will_answer(status, b"<html>", is_node=False)
            assert f"{node.url} is not a ZephyrCache node" in refused(run(capfdbinary, *command), 1)
    node.will_answer(301, is_node=False, Location="https://cache/kv/k")
    assert "it redirects to https://cache/kv/k" in refused(run(capfdbinary, "put", "k", "v"), 1)
    node.will_answer(503, is_node=False)
    assert "the response has status 503" in refused(run(capfdbinary, "get", "k"), 4), "no node answers this proxy"
    node.will_answer(200, {"hello": "world"})
    assert "not come from a ZephyrCache node" in refused(run(capfdbinary, "ring", "show"), 1)


def test_a_name_and_a_password_in_the_url_are_for_the_proxy(node, capfdbinary, nobody):
    node.will_answer(200, b"value")
    assert run(capfdbinary, "get", "k", "--url", node.url.replace("//", "//me:a%40b@"))[1] == b"value"
    assert node.requests[0][3]["Authorization"] == "Basic bWU6YUBi"
    assert "secret" not in refused(run(capfdbinary, "get", "k", "--url", nobody.replace("//", "//me:secret@")), 2)


def test_the_end_of_an_event_stream_shows_no_password(node, capfdbinary):
    node.will_answer(200, b"", Content_Type="text/event-stream")
    err = refused(run(capfdbinary, "events", "-f", "--url", f"me:fish@{node.address}"), 2)
    assert node.address in err
    assert "fish" not in err


@pytest.mark.parametrize(
    "start", ["me:fish", "ftp://me:fish", "http://me:fish/fish", "http://me:fish,fish", "http://me:fish fish", "fish"]
)
def test_no_error_about_a_url_shows_its_password(start, nobody, capfdbinary):
    code, _, err = run(capfdbinary, "get", "k", "--url", nobody.replace("http://", f"{start}@"))
    assert code in (2, 64)
    assert "fish" not in err


def test_the_words_of_a_server_show_no_password_and_do_not_control_the_terminal(node, capfdbinary):
    node.will_answer(302, is_node=False, Location="https://me:fish@h/\x1b[2J")
    assert "https://********@h/\\x1b[2J" in refused(run(capfdbinary, "get", "k"), 1)


@pytest.mark.parametrize(
    "form", ['"{url}/"\r', ":{port}", "{port}", "{nobody} {url}", '["{nobody}", "{url}"]', "127.0.0.1",
             "{nobody} http://me:a;b@127.0.0.1:{port}"],
)  # fmt: skip
def test_urls_are_read_as_people_type_them(form, node, nobody, capfdbinary, monkeypatch):
    port = node.server.server_port
    monkeypatch.setitem(DEFAULT_PORTS, "http", port)
    monkeypatch.setitem(SCHEME_PORTS, "http", int(nobody.rpartition(":")[2]))
    monkeypatch.setenv("ZEPHYR_URL", form.format(url=node.url, port=port, nobody=nobody))
    node.will_answer(200, b"value")
    assert run(capfdbinary, "get", "k") == (0, b"value", "")


@pytest.mark.smoke
def test_options_take_the_spellings_of_settings_and_a_space_is_never_sent_as_a_plus(node, capfdbinary):
    node.will_answer(200, {"keys": [], "cursor": None})
    assert run(capfdbinary, "scan", "--prefix", "a +", "--limit", "1e2", "-o", "JSON", "--timeout", "1 min")[0] == 0
    node.will_answer(200, b"1000")
    assert run(capfdbinary, "incr", "k", "1_000", "--ttl", "10 s")[0] == 0
    assert [request[1] for request in node.requests] == ["/scan?prefix=a%20%2B&limit=100", "/kv/k?incr=1000&ttl=10%20s"]


def test_a_client_warns_only_of_a_variable_that_resembles_its_own(node, capfdbinary, monkeypatch):
    monkeypatch.setenv("ZEPHYR_URLS", "a")
    monkeypatch.setenv("ZEPHYR_MEMROY", "1G")
    node.will_answer(200)
    [line] = run(capfdbinary, "get", "k")[2].splitlines()
    assert line.endswith("ZEPHYR_URLS is ignored; did you mean ZEPHYR_URL?")


def test_a_path_in_front_of_the_api_is_kept(node, capfdbinary):
    node.will_answer(200, b"value")
    assert run(capfdbinary, "get", "key", "--url", node.url + "/cache/")[0] == 0
    assert node.requests[0][1] == "/cache/kv/key"


def test_the_version_is_printed(capfdbinary):
    assert run(capfdbinary, "--version") == (0, f"zephyr {__version__} ({BUILD})\n".encode(), "")


def test_reading_a_value_imports_nothing_a_node_needs(node):
    node.will_answer(200, b"value")
    program = (
        "import sys; from zephyr.cli import main; main(['get', 'key'])\n"
        "slow = {'aiohttp', 'asyncio', 'rich', 'grpc', 'uvloop', 'zephyr.node', 'zephyr.runtime'} & set(sys.modules)\n"
        "sys.exit(', '.join(sorted(slow)) or None)"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=WAIT_MAX_S, check=False
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, "value", "")


def test_a_repeated_url_keeps_the_last_with_a_hint(node, capfdbinary):
    node.will_answer(200)
    code, _, err = run(capfdbinary, "get", "k", "--url", "ftp://ignored", "--url", node.url)
    assert code == 0
    assert "--url A,B" in err


def test_a_command_waits_out_a_429_within_its_timeout(node, capfdbinary):
    node.will_answer(429, Retry_After="0")
    node.will_answer(200, 1)
    assert run(capfdbinary, "incr", "k") == (0, b"1\n", "")
    node.will_answer(429, {"detail": "too many flushes"}, Retry_After="60")
    assert "too many" in refused(run(capfdbinary, "flush", "--prefix", "a"), 1)
