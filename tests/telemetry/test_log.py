"""The log never holds up a process, and accounts for each line that it loses."""

import json
import subprocess

import pytest

from tests.support.processes.lone_process import get, node, python
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.errors import EXIT_CONFIG, EXIT_FAULT
from zephyr.local.etcd import free_port

PRELUDE = """
import os, sys, warnings, structlog
from zephyr.config import Settings
from zephyr.telemetry.log import configure_logging, log_file
configure_logging(Settings(log_format="json", log_level="error"))
log = structlog.get_logger()
"""
FLOOD = """
for number in range(3000):
    log.error("line", number=number, padding="x" * 1000)
print(log_file.dropped_lines, flush=True)
input()
"""


def entries(process):
    return [json.loads(line) for line in process.log.text().splitlines() if line]


def test_a_node_serves_and_exits_while_its_log_pipe_is_full():
    with node(is_log_full=True) as process:
        block_until(lambda: get(process.http, "/readyz")[0] == 200)
        assert "zephyr_log_dropped_lines_total 0" in get(process.http, "/metrics")[1]
        process.terminate()
        assert process.wait(WAIT_MAX_S) == 0


def test_a_node_that_cannot_start_exits_while_its_log_pipe_is_full(tmp_path):
    with node("--gossip-keyring", str(tmp_path / "missing"), is_log_full=True) as process:
        assert process.wait(WAIT_MAX_S) == EXIT_CONFIG


@pytest.mark.parametrize("is_blocking", [True, False])
def test_dropped_lines_are_counted_and_announced_and_the_newest_survive(is_blocking):
    script = f"{PRELUDE}os.set_blocking(2, {is_blocking}){FLOOD}"
    with python("-c", script, is_log_full=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        dropped = int(process.stdout.readline())
        block_until(lambda: '"number": 2999' in process.log.text())
        lines = entries(process)
    numbers = [line["number"] for line in lines if line["event"] == "line"]
    assert sum(line["lines"] for line in lines if line["event"] == "log-dropped") == dropped > 0
    assert len(numbers) + dropped == 3000
    assert numbers == sorted(numbers)


def test_a_fork_writes_its_own_lines_and_not_those_of_its_parent():
    script = """
for _ in range(3):
    log.error("parent")
warnings.simplefilter("ignore")
if not os.fork():
    log.error("child")
    print(flush=True)
sys.stdin.read()
"""
    with python("-c", PRELUDE + script, is_log_full=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        block_until(lambda: "child" in process.log.text())
        process.communicate(timeout=WAIT_MAX_S)
        assert sorted(line["event"] for line in entries(process)) == ["child", "parent", "parent", "parent"]


def test_warnings_and_the_cause_of_a_crash_reach_the_log():
    script = (
        "from zephyr.runtime.runtime import end_at_once; warnings.warn('careful'); end_at_once(ValueError('cause'))"
    )
    with python("-c", PRELUDE + script) as process:
        assert process.wait(WAIT_MAX_S) == EXIT_FAULT
        warning, fault = entries(process)
    assert "careful" in warning["event"]
    assert "ValueError: cause" in fault["exception"]


def test_a_node_without_etcd_and_without_a_ring_names_the_way_out():
    with node("--etcd", f"127.0.0.1:{free_port()}", "--log-level", "warning") as process:
        block_until(lambda: "--etcd none" in process.log.text())
        assert get(process.http, "/readyz")[0] == 503


def test_a_password_in_a_url_does_not_reach_the_log():
    with python("-c", PRELUDE + "import logging; logging.error('no route to http://ann:secret@host/v1')") as process:
        process.wait(WAIT_MAX_S)
        [entry] = entries(process)
    assert "host/v1" in entry["event"]
    assert "secret" not in entry["event"]
