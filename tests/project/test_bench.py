"""The benchmarks select, send and report what docs/internals/benchmarks.md says. No speed is asserted."""

import asyncio
import http.server
import json
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import threading
from collections import Counter
from types import SimpleNamespace

import pytest

import bench.__main__ as program  # It also registers the rows.
from bench.harness.application import Application, Batch
from bench.harness.load import STANDARD, Http
from bench.harness.registry import DOCUMENT, RELEASE, SUCCESSORS, Measured, Options, selected
from bench.harness.report import Finding, machine, update_document
from bench.soak.results import Usage, leaks
from zephyr.chaos.redis_codec import receive_frame

PAGE = DOCUMENT.read_text()


def names(*only):
    return [row.name for row in selected(only)]


def test_the_page_shows_only_rows_that_exist_and_none_against_a_commit():
    shown = set(re.findall(r"\| `([\w.-]+)` \|$", PAGE, flags=re.MULTILINE))
    assert shown == set(names("page"))
    assert 9 <= len(shown) <= 14
    assert [row.name for row in selected(["page"]) if row.baseline == RELEASE] == []


def test_a_plain_run_rewrites_each_row_of_the_page_and_says_where_it_ran(tmp_path):
    page = tmp_path / "page.md"
    page.write_text(re.sub(r"Measured on .*", "Measured on an abacus.", PAGE))
    update_document([Finding(row, Measured(0.5, "new", "figures")) for row in selected(["headline"])], page)
    rewritten = page.read_text()
    assert rewritten.count("| new | figures |") == len(names("page"))
    assert rewritten.count("\n") == PAGE.count("\n")
    assert "abacus" not in rewritten


@pytest.mark.parametrize(
    ("prefix", "options", "origin"),
    [
        ("/usr", "--enable-shared", "of Debian 12"),
        ("/usr/local", "'--enable-optimizations' '--with-lto'", "built with --enable-optimizations"),
        ("/opt/pyenv", "--enable-shared", "built without --enable-optimizations"),
    ],
)
def test_the_report_tells_pythons_of_one_version_apart(monkeypatch, prefix, options, origin):
    monkeypatch.setattr(sys, "base_prefix", prefix)
    monkeypatch.setattr(sysconfig, "get_config_var", {"CONFIG_ARGS": options}.get)
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"PRETTY_NAME": "Debian 12"})
    assert machine()["python"] == f"{platform.python_version()} {origin}"


def test_a_partial_run_rewrites_only_the_rows_that_it_measured(tmp_path):
    page = tmp_path / "page.md"
    page.write_text(PAGE)
    get, put = selected(["resp-get", "resp-quorum-set"])
    update_document([Finding(get, Measured(0.5, "1/s", "2/s", (4, 3))), Finding(put, None, "wrk is missing")], page)
    changed = [new for old, new in zip(PAGE.split("\n"), page.read_text().split("\n"), strict=True) if old != new]
    assert changed == ["| One node at full load: `GET` | 1/s | 2/s | 4.0 / 3.0 | 0.5x CPU | `resp-get` |"]


def test_rows_are_selected_by_name_prefix_or_former_name_and_a_typo_is_an_error():
    assert names("replica-get") == ["replica-get"]
    assert names("incr") == ["incr-many", "incr-hot"]
    for former, successor in SUCCESSORS.items():
        assert names(former) == [successor]
    with pytest.raises(LookupError, match="htp-put"):
        names("http-get", "htp-put")


@pytest.mark.parametrize(
    ("arguments", "is_built"),
    [([], True), (["--only", "memory-change"], True), (["--against", "HEAD"], True), (["--only", "page"], False)],
)
def test_an_earlier_commit_is_compiled_while_the_run_still_has_a_network(monkeypatch, arguments, is_built):
    built = []
    monkeypatch.setattr(program, "OPTIONS", Options())
    monkeypatch.setattr(program.signal, "signal", lambda *_: None)
    monkeypatch.setattr(program, "program_of", built.append)
    monkeypatch.setattr(program, "_leave_network", sys.exit)
    with pytest.raises(SystemExit):
        program.main(arguments, standalone_mode=False)
    assert built == ["against"] * is_built


RUN_OF_TWO_SERVERS = """
import sys
from bench.__main__ import main
from bench.harness.registry import ROWS, Goal, Measured, Row
from bench.harness.servers import BaselineServer

def first_mapping():
    server = BaselineServer(["cat", "/proc/self/maps"])
    server.wait_ended(60)
    return server.log_lines()[0]

ROWS.append(Row("layout", "resp", "", "", "", Goal(), lambda: Measured(1, first_mapping(), first_mapping())))
main(["--only", "layout", "--no-document", "--json", sys.argv[1]])
"""


@pytest.mark.nightly
def test_the_servers_of_a_run_have_one_address_layout_and_its_report_says_so(tmp_path):
    if subprocess.run(["setarch", "-R", "true"], check=False).returncode:
        pytest.skip("this container forbids a fixed layout")
    path = tmp_path / "results.json"
    command = [sys.executable, "-c", RUN_OF_TWO_SERVERS, str(path)]
    subprocess.run(command, cwd=DOCUMENT.parents[1], check=True, capture_output=True)
    results = json.loads(path.read_text())
    [row] = results["rows"]
    assert row["measured"]["ours"] == row["measured"]["baseline"]
    assert results["machine"]["layout"] == "one address layout"


@pytest.mark.parametrize(("count", "lost", "doubled"), [(0, 1, 0), (1, 0, 0), (3, 0, 0), (4, 0, 1)])
async def test_a_counter_may_exceed_its_acknowledged_increments_only_by_the_unknown_ones(count, lost, doubled):
    connections = [[b":1", b"-TRYAGAIN overloaded", b"-ERR outcome unknown: n2", b""], [b"$1\r\n%d" % count]]

    async def serve(reader, writer):
        for reply in connections.pop(0):
            await receive_frame(reader)
            writer.write(reply and reply + b"\r\n")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        application = Application([server.sockets[0].getsockname()[1]])
        await application.send(Batch("hot", *["INCR key"] * 4))
        tally = await application.finish()
    assert [*tally.causes] == ["TRYAGAIN overloaded", "ERR outcome unknown: n#", "connection closed"]
    assert (tally.sent, tally.failed, tally.lost, tally.doubled) == (4, 3, lost, doubled)


def test_the_soak_tells_a_leak_from_bursts():
    assert leaks([Usage(0, 0, 30 + 40 * (minute % 2), 9) for minute in range(20)]) == []
    leaking = [Usage(0, 0, 30 + minute, 9 + minute) for minute in range(20)]
    assert leaks(leaking) == ["descriptors grew from 30 to 44", "threads grew from 9 to 23"]


@pytest.mark.skipif(not shutil.which("wrk"), reason="wrk is not installed")
def test_standard_traffic_has_unique_request_ids_varied_sizes_and_skewed_keys():
    seen = []

    class Recorder(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            seen.append((int(self.path.rpartition(":")[2]), self.headers["X-Request-Id"], body))
            self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            while len(seen) < 500:
                Http("PUT", connections=2).send([SimpleNamespace(http_port=server.server_port, headers={})] * 2)
        finally:
            server.shutdown()
    keys, ids, bodies = zip(*seen, strict=True)
    assert len(set(ids)) == len(ids)
    assert list(bodies) == [STANDARD.value(key) for key in keys]
    assert 100 <= min(map(len, bodies)) < 3000 < max(map(len, bodies)) <= 4096
    assert Counter(keys)[0] > 100 * len(keys) / STANDARD.keys


@pytest.mark.nightly
def test_the_count_of_calls_has_a_line_for_each_command():
    output = subprocess.check_output([sys.executable, "-m", "bench.calls"], cwd=DOCUMENT.parents[1], text=True)
    assert re.findall(r"^(\w+): \d+ calls in \d+ files$", output, re.MULTILINE) == ["SET", "GET", "INCR"]
