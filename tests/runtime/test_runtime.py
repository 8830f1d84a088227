"""The runtime: its one timer fires when something is due, and at no other time. Its log never disturbs it."""

import asyncio
import itertools
import json
import socket
import subprocess
import sys
import time
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import uvloop

from tests.support.waiting import WAIT_MAX_S
from zephyr.config import Settings
from zephyr.protocol.events import LoopLagged, LoopWorked, TimerFired
from zephyr.runtime.loop_monitor import LoopMonitor
from zephyr.runtime.runtime import Runtime
from zephyr.system.clock import monotonic_s


class Node:
    """Waits for one moment, and knows when it heard that it has come."""

    def __init__(self) -> None:
        self.due_s = inf
        self.heard_s: list[float] = []
        self.heard = asyncio.Event()

    def deadline(self) -> float:
        return self.due_s

    @property
    def requests(self):
        return SimpleNamespace(due_s=inf)

    @property
    def context(self):
        return SimpleNamespace(outbox=SimpleNamespace(due_s=self.due_s))

    def end_turn(self, _now):
        return [], self.due_s

    def handle(self, event, now):
        if type(event) in (LoopLagged, LoopWorked):
            return []
        assert type(event) is TimerFired
        self.heard_s.append(now.monotonic_s)
        self.due_s = inf
        self.heard.set()
        return []


@pytest.fixture
async def runtime():
    return make_runtime()


def make_runtime():
    runtime = Runtime(Settings(id="n1"))
    runtime._loop = asyncio.get_running_loop()
    runtime.node = Node()
    runtime.driver.attach(runtime.node, {}, flush_peers=lambda: None, drain_gossip=lambda: None)
    return runtime


@pytest.mark.smoke
async def test_a_request_that_waits_for_an_earlier_moment_moves_the_timer_forward(runtime):
    node, began_s = runtime.node, monotonic_s()
    node.due_s = began_s + WAIT_MAX_S
    runtime.driver.dispatch(LoopLagged(0))
    node.due_s = began_s + 0.02
    runtime.driver._end_turn()
    await asyncio.wait_for(node.heard.wait(), WAIT_MAX_S)
    assert began_s + 0.02 <= node.heard_s[0] < began_s + WAIT_MAX_S


async def test_a_moment_for_which_nobody_waits_any_more_is_no_event(runtime):
    node, began_s = runtime.node, monotonic_s()
    node.due_s = began_s + 0.01
    runtime.driver._end_turn()
    node.due_s = began_s + 0.06
    await asyncio.wait_for(node.heard.wait(), WAIT_MAX_S)
    assert [heard_s >= began_s + 0.06 for heard_s in node.heard_s] == [True]


async def test_a_timer_that_was_due_while_the_machine_slept_fires_when_it_wakes(runtime, monkeypatch):
    slept_s = 0.0
    for module in ("loop_monitor", "driver"):
        monkeypatch.setattr(f"zephyr.runtime.{module}.monotonic_s", lambda: monotonic_s() + slept_s)
    runtime.node.due_s = monotonic_s() + 10 * WAIT_MAX_S
    runtime.driver.dispatch(LoopLagged(0))
    runtime._monitor.start(Mock(), Mock())
    slept_s = 3600.0
    await asyncio.wait_for(runtime.node.heard.wait(), WAIT_MAX_S)
    runtime._monitor.stop()


async def test_the_core_hears_when_the_share_of_work_changes(monkeypatch):
    now_s, cpu_s, events = 0, 0, []
    monkeypatch.setattr("zephyr.runtime.loop_monitor.monotonic_s", lambda: now_s)
    monkeypatch.setattr("zephyr.runtime.loop_monitor.thread_time", lambda: cpu_s)
    monitor = LoopMonitor(SimpleNamespace(dispatch=events.append), Mock())
    monitor.start(Mock(), Mock())
    for share, _tick in itertools.product([0.01, 0.9, 0.91, 0.02], range(5)):
        now_s, cpu_s = now_s + 0.1, cpu_s + 0.1 * share
        monitor.stop()
        monitor._tick()
    monitor.stop()
    assert events == [LoopWorked(0.9), LoopWorked(0.0)]


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_data_that_has_arrived_is_read_before_a_deadline_counts(loop_factory):
    async def miss_a_deadline():
        runtime, loop, read_s = make_runtime(), asyncio.get_running_loop(), []
        (here, there), (busy, other) = socket.socketpair(), socket.socketpair()

        def be_busy():
            busy.recv(1)
            runtime.node.due_s = monotonic_s() + 0.01
            runtime.driver.dispatch(LoopLagged(0))
            there.send(b"x")
            time.sleep(0.03)

        with here, there, busy, other:
            loop.add_reader(here, lambda: here.recv(1) and read_s.append(monotonic_s()))
            loop.add_reader(busy, be_busy)
            other.send(b"x")
            await asyncio.wait_for(runtime.node.heard.wait(), WAIT_MAX_S)
            loop.remove_reader(here)
            loop.remove_reader(busy)
        assert read_s
        assert read_s < runtime.node.heard_s

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(miss_a_deadline())


WRITE_TO_THE_LOG = """
import logging
from zephyr.config import Settings
from zephyr.telemetry.log import configure_logging, log_file
from zephyr.runtime.cluster_keys import log
configure_logging(Settings(log_format="json"), "n1")
log.info("own", detail="d")
logging.getLogger("some.package").warning("foreign %s", "line")
log_file.drain()
print(log_file.errors)
"""


def test_lines_of_libraries_have_the_form_of_the_log():
    done = subprocess.run([sys.executable, "-c", WRITE_TO_THE_LOG], capture_output=True, text=True, check=True)
    own, foreign = map(json.loads, done.stderr.splitlines())
    assert (own["event"], foreign["event"]) == ("own", "foreign line")
    assert own.keys() - foreign.keys() == {"detail"}
    assert done.stdout == "0\n"


def test_a_log_on_a_full_disk_raises_nothing():
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            [sys.executable, "-c", WRITE_TO_THE_LOG], stdout=subprocess.PIPE, stderr=full, check=False
        )
    assert int(done.stdout) >= 2
