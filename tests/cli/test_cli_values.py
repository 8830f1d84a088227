"""Commands that read and write values."""

import base64
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.scripted_node import refused, run
from tests.support.waiting import NEVER_S, WAIT_MAX_S
from zephyr.api.http.responses import _MISS


@pytest.mark.parametrize("value", [b"", b"text", bytes(range(256)), b"\r\n\x00" * 1000])
def test_get_writes_the_value_byte_for_byte(value, node, capfdbinary):
    node.will_answer(200, value)
    assert run(capfdbinary, "get", "key") == (0, value, "")


def test_binary_values_pass_through_pipes_in_both_directions(node):
    value = bytes(range(256)) * 100
    node.will_answer(201)
    node.will_answer(200, value)
    command = [sys.executable, "-m", "zephyr"]
    stored = subprocess.run([*command, "put", "key"], input=value, capture_output=True, timeout=WAIT_MAX_S, check=False)
    assert (stored.returncode, stored.stdout, stored.stderr) == (0, b"", b"")
    assert node.requests[0][2] == value
    read = subprocess.run([*command, "get", "key"], capture_output=True, timeout=WAIT_MAX_S, check=False)
    assert (read.returncode, read.stdout, read.stderr) == (0, value, b"")


def test_a_reader_that_goes_early_is_no_traceback(node):
    node.will_answer(200, b"x" * (1 << 20))
    command = [sys.executable, "-m", "zephyr", "get", "key"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(timeout=WAIT_MAX_S) == 1


def test_a_full_disk_is_one_line(node):
    node.will_answer(200, b"x" * (1 << 20))
    command = [sys.executable, "-m", "zephyr", "get", "key"]
    with Path("/dev/full").open("wb") as full:
        result = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, timeout=WAIT_MAX_S, check=False)
    assert (result.returncode, result.stderr) == (1, b"zephyr: the disk is full: the output is not complete\n")


@pytest.mark.parametrize(
    ("key", "path"),
    [
        ("plain-key_1.~", "/kv/plain-key_1.~"),
        ("a/b?c#d%e f", "/kv/a%2Fb%3Fc%23d%25e%20f"),
        ("ключ", "/kv/%D0%BA%D0%BB%D1%8E%D1%87"),
        ("..", "/kv/.."),
        ("a\nb", "/kv/a%0Ab"),
        ("no utf-8: \udcff", "/kv/no%20utf-8%3A%20%FF"),
    ],
)
def test_a_key_is_the_bytes_of_its_text(key, path, node, capfdbinary):
    node.will_answer(204)
    code, out, err = run(capfdbinary, "del", key)
    assert (code, out) == (0, b"")
    assert "line breaks" in err if "\n" in key else not err
    assert node.requests[0][:2] == ("DELETE", path)


def test_get_as_json_has_the_value_in_base64_and_what_is_known_of_it(node, capfdbinary):
    node.will_answer(200, b"\xff", ETag='"1"', Content_Type="text/plain", X_Zephyr_Ttl="59")
    node.will_answer(200, b"", Cache_Control="no-cache")
    code, out, _ = run(capfdbinary, "get", "a b", "-o", "json")
    assert code == 0
    assert json.loads(out) == {
        "key": "a%20b",
        "value": base64.b64encode(b"\xff").decode(),
        "etag": '"1"',
        "content_type": "text/plain",
        "expires_s": 59,
    }
    assert json.loads(run(capfdbinary, "get", "a b", "-o", "json")[1])["expires_s"] is None


def test_put_sends_value_type_ttl_and_quorum(node, capfdbinary):
    node.will_answer(201, ETag='"1"')
    node.will_answer(204, ETag='"2"')
    code, out, _ = run(
        capfdbinary, "put", "key", "välue", "--ttl", "5m", "--w", "all", "--content-type", "text/plain", "-o", "json"
    )
    assert (code, json.loads(out)) == (0, {"key": "key", "result": "created", "etag": '"1"'})
    method, path, body, headers = node.requests[0]
    assert (method, path, body) == ("PUT", "/kv/key?ttl=5m&w=all", "välue".encode())
    assert headers["Content-Type"] == "text/plain"
    code, out, _ = run(capfdbinary, "put", "key", "", "-o", "json")
    assert json.loads(out)["result"] == "replaced"
    assert node.requests[1][1:3] == ("/kv/key", b"")


@pytest.mark.parametrize("arguments", [["put", "key"], ["put", "key", "-"]])
def test_put_reads_stdin_when_there_is_no_value(arguments, node):
    node.will_answer(201)
    command = [sys.executable, "-m", "zephyr", *arguments]
    subprocess.run(command, input=b"\x00\xff", capture_output=True, timeout=WAIT_MAX_S, check=True)
    assert node.requests[0][2] == b"\x00\xff"


TAG = '"00112233445566778899aabbccddeeff"'


@pytest.mark.parametrize(
    ("arguments", "target", "headers"),
    [
        (["get", "k", "--r", "all"], "GET /kv/k?r=all", {}),
        (["put", "k", "v", "--sloppy"], "PUT /kv/k?sloppy=true", {}),
        (["put", "k", "v", "--if-none-match", "*"], "PUT /kv/k", {"If-None-Match": "*"}),
        (["put", "k", "v", "--if-match", TAG.strip('"')], "PUT /kv/k", {"If-Match": TAG}),
        (["put", "k", "v", "--if-match", f'{TAG}, "x"'], "PUT /kv/k", {"If-Match": f'{TAG}, "x"'}),
        (["del", "k", "--w", "1", "--sloppy", "--if-match", "*"], "DELETE /kv/k?w=1&sloppy=true", {"If-Match": "*"}),
        (["ttl", "k", "5m", "--w", "all", "--if-match", TAG], "PATCH /kv/k?ttl=5m&w=all", {"If-Match": TAG}),
        (["ttl", "k", "none"], "PATCH /kv/k?ttl=none", {}),
    ],
)
def test_options_are_what_the_api_calls_them(arguments, target, headers, node, capfdbinary):
    node.will_answer(204)
    assert run(capfdbinary, *arguments) == (0, b"", "")
    assert " ".join(node.requests[0][:2]) == target
    sent = {name: value for name, value in node.requests[0][3].items() if name.startswith("If-")}
    assert sent == headers


@pytest.mark.parametrize(
    ("arguments", "path"),
    [
        (["incr", "k"], "/kv/k?incr=1"),
        (["incr", "k", "-5"], "/kv/k?incr=-5"),
        (["incr", "k", "+7", "--ttl", "1h", "--w", "2"], "/kv/k?incr=7&ttl=1h&w=2"),
    ],
)
def test_incr_prints_the_new_number(arguments, path, node, capfdbinary):
    node.will_answer(200, b"-42", ETag=TAG)
    node.will_answer(200, b"-42", ETag=TAG)
    assert run(capfdbinary, *arguments) == (0, b"-42\n", "")
    assert json.loads(run(capfdbinary, *arguments, "-o", "json")[1]) == {"key": "k", "value": -42, "etag": TAG}
    assert [request[:3] for request in node.requests] == [("POST", path, b"")] * 2


def test_a_failed_increment_is_an_error(node, capfdbinary):
    node.will_answer(409, {"detail": "the value is no number"})
    assert "no number" in refused(run(capfdbinary, "incr", "k"), 1)
    node.will_answer(None)
    assert "unknown whether" in refused(run(capfdbinary, "incr", "k"), 4)


@pytest.mark.parametrize(("headers", "left"), [({"X_Zephyr_Ttl": "59"}, 59), ({}, None)])
def test_ttl_without_a_duration_prints_the_time_left(headers, left, node, capfdbinary):
    for _ in range(2):
        node.will_answer(200, **headers)
    assert run(capfdbinary, "ttl", "a b") == (0, b"none\n" if left is None else b"%d\n" % left, "")
    assert json.loads(run(capfdbinary, "ttl", "a b", "-o", "json")[1]) == {"key": "a%20b", "expires_s": left}
    assert node.requests[0][:2] == ("HEAD", "/kv/a%20b")


@pytest.mark.parametrize("status", [403, 409])
def test_a_refused_ttl_gives_the_reason_although_head_has_no_body(status, node, capfdbinary):
    for _ in range(2):
        node.will_answer(status, {"detail": "the reason"})
    assert "the reason" in refused(run(capfdbinary, "ttl", "k"), 1)


def test_ttl_of_a_key_that_is_absent_is_exit_code_3(node, capfdbinary):
    node.will_answer(404, {"detail": "in a body that HEAD has not"})
    assert "no value" in refused(run(capfdbinary, "ttl", "k"), 3)
    node.will_answer(404, {"detail": "no value is there"})
    assert "no value is there" in refused(run(capfdbinary, "ttl", "k", "5m"), 3)
    node.will_answer(204, ETag=TAG)
    assert json.loads(run(capfdbinary, "ttl", "k", "5m", "-o", "json")[1]) == {
        "key": "k", "result": "expires", "etag": TAG,
    }  # fmt: skip


def test_scan_goes_on_to_the_end_at_whichever_node_answers(node, nobody, capfdbinary):
    pages = [{"keys": ["a", "b%2F"], "cursor": "AQ_-"}, {"keys": [], "cursor": "Ag"}, {"keys": ["c"], "cursor": None}]
    for page in pages:
        node.will_answer(200, page)
    code, out, err = run(capfdbinary, "scan", "--prefix", "a/é", "--url", f"{nobody},{node.url}")
    assert (code, out, err) == (0, b"a\nb/\nc\n", "")
    assert [request[1] for request in node.requests] == [
        "/scan?prefix=a%2F%C3%A9&limit=1000",
        "/scan?prefix=a%2F%C3%A9&limit=1000&cursor=AQ_-",
        "/scan?prefix=a%2F%C3%A9&limit=1000&cursor=Ag",
    ]
    for page in pages:
        node.will_answer(200, page)
    out = run(capfdbinary, "scan", "-o", "json")[1]
    assert [json.loads(line) for line in out.splitlines()] == pages


def test_scan_ends_at_its_limit(node, capfdbinary):
    node.will_answer(200, {"keys": ["a", "b"], "cursor": "AQ"})
    node.will_answer(200, {"keys": ["c"], "cursor": "Ag"})
    assert run(capfdbinary, "scan", "--limit", "3")[1] == b"a\nb\nc\n"
    assert [request[1] for request in node.requests] == ["/scan?limit=3", "/scan?limit=1&cursor=AQ"]
    node.will_answer(503, {"detail": "nobody is there"})
    assert "nobody" in refused(run(capfdbinary, "scan"), 4)


EXPLAINED = {
    "key": "a%2Fb", "slot": 7, "owners": ["n2", "n1"], "miss": None, "data_loss": {"reports": []},
    "replicas": [
        {"node": "n2", "owner": True, "in_sync": True, "state": "value", "version": "00ff",
         "expires_unix_ms": 1_700_000_000_123, "hinted": []},
        {"node": "n3", "owner": False, "in_sync": False, "state": "absent", "version": None, "expires_unix_ms": None,
         "hinted": ["n1", "n4"]},
    ],
}  # fmt: skip


def test_explain_shows_what_each_node_holds(node, capfdbinary):
    node.will_answer(200, EXPLAINED)
    code, out, err = run(capfdbinary, "explain", "a/b")
    assert (code, err) == (0, "a/b: slot 7, owners n2, n1\n")
    assert out.decode().splitlines() == [
        "node\towner\tin sync\tstate\tversion\texpires\thints for",
        "n2\tyes\tyes\tvalue\t00ff\t2023-11-14T22:13:20.123Z\t",
        "n3\tno\tno\tabsent\t\t\tn1, n4",
    ]
    assert node.requests[0][:2] == ("GET", "/cluster/explain/a%2Fb")
    node.will_answer(200, EXPLAINED)
    assert json.loads(run(capfdbinary, "explain", "a/b", "-o", "json")[1]) == EXPLAINED
    node.will_answer(200, {"hello": "world"})
    assert "not come from a ZephyrCache node" in refused(run(capfdbinary, "explain", "k"), 1)


@pytest.mark.parametrize(
    "command", [["get", "k"], ["get", "k", "--literal"], ["ttl", "k"], ["ttl", "k", "5m"]], ids=str
)
def test_a_miss_hints_at_other_databases_unless_one_was_chosen(command, node, capfdbinary):
    for chosen in ([], ["-n", "0"]):
        node.will_answer(404, _MISS)
        assert ("--database" in refused(run(capfdbinary, *command, *chosen), 3)) == (not chosen)


@pytest.mark.smoke
def test_explain_names_the_other_databases_that_have_a_missing_key(node, capfdbinary, monkeypatch):
    monkeypatch.setattr("zephyr.cli.databases.SEARCH_MAX_S", NEVER_S)
    absent = {**EXPLAINED, "database": 0, "replicas": EXPLAINED["replicas"][1:]}
    node.will_answer(200, absent)
    code, table, err = run(capfdbinary, "explain", "k", "-n", "0")
    assert (code, "database" in err) == (0, False)
    for database in range(32):
        node.will_answer(200, EXPLAINED if database in (3, 31) else absent)
    code, out, err = run(capfdbinary, "explain", "k")
    assert (code, out, node.requests[-1][1]) == (0, table, "/cluster/explain/k?database=31")
    assert err.endswith("the key is in databases 3, 31: add --database 3\n")
    node.will_answer(200, absent)
    node.will_answer(400, {"detail": "no"})
    code, out, err = run(capfdbinary, "explain", "k")
    assert (code, out, "from 1 on were not searched" in err) == (0, table, True)


def test_an_etag_may_end_with_the_line_break_of_its_header(node, capfdbinary):
    tag = "0" * 32
    for text in (f'"{tag}"\r', f"{tag}\r\n"):
        node.will_answer(204)
        assert run(capfdbinary, "put", "k", "v", "--if-match", text)[0] == 0
        assert node.requests.pop()[3]["If-Match"] == f'"{tag}"'
    assert "line break" in refused(run(capfdbinary, "put", "k", "v", "--content-type", "a\nb"), 64)


def test_a_closed_stream_is_an_error_only_for_a_command_that_needs_it(node):
    def run_in_shell(line):
        shell = ["sh", "-c", f'"$0" -m zephyr {line}', sys.executable]
        done = subprocess.run(shell, capture_output=True, text=True, check=False)
        return done.returncode, done.stderr

    closed = 1, "zephyr: stdin or stdout is closed, and this command needs it\n"
    assert run_in_shell("put k <&-") == closed
    node.will_answer(200, b"value")
    assert run_in_shell("get k >&-") == closed
    node.will_answer(200, {"keys": ["k"], "cursor": None})
    assert run_in_shell("scan >&-") == closed
    node.will_answer(204)
    assert run_in_shell("put k v <&- >&-") == (0, "")


def test_a_negative_number_as_a_value_stands_behind_two_dashes(node, capfdbinary):
    assert "Put -- before -5." in refused(run(capfdbinary, "put", "k", "-5"), 64)
    node.will_answer(204)
    assert run(capfdbinary, "put", "k", "--", "-5")[0] == 0


@pytest.mark.parametrize(
    ("cause", "unix_ms", "node_id", "words"),
    [
        ("expired", 1_700_000_000_123, None, "expired at 2023-11-14T22:13:20.123Z"),
        ("evicted", 1_700_000_000_123, "n2", "evicted at 2023-11-14T22:13:20.123Z, last by n2"),
        ("deleted", 1_700_000_000_123, "n2", "deleted at 2023-11-14T22:13:20.123Z, through n2"),
        ("unknown", None, None, "the cause is not known; the key was never written, or too few owners remember"),
    ],
)
def test_explain_says_why_a_read_misses(node, capfdbinary, *, cause, unix_ms, node_id, words):
    node.will_answer(200, {**EXPLAINED, "miss": {"cause": cause, "unix_ms": unix_ms, "node": node_id}})
    code, _, err = run(capfdbinary, "explain", "a/b")
    assert (code, err.splitlines()[1:]) == (0, [f"a read misses: {words}"])
