"""When the driver ends a turn, and so sends the calls of its requests."""

import asyncio
from math import inf

import pytest

from zephyr.protocol.events import TimerFired
from zephyr.protocol.model import ReadRequest
from zephyr.runtime import driver
from zephyr.runtime.driver import GATHER_MAX_S, GATHER_WAITING_MIN, Driver, now


class WaitingNode:
    """All its requests wait for peers."""

    def __init__(self):
        self.submitted = 0
        self.turns = asyncio.Queue()

    def submit(self, _request, _now):
        self.submitted += 1
        return self.submitted

    def has_output(self):
        return True

    def end_turn(self, _now):
        self.turns.put_nowait(self.submitted)
        return [], inf


@pytest.mark.parametrize(
    ("first", "poll_s", "joined"),
    [(GATHER_WAITING_MIN - 1, 0, 0), (GATHER_WAITING_MIN, 0, 10), (GATHER_WAITING_MIN, GATHER_MAX_S, 2)],
    ids=["quiet", "busy", "out of time"],
)
async def test_later_requests_join_the_turn_of_a_busy_node_for_a_limited_time(monkeypatch, first, poll_s, joined):
    node, running = WaitingNode(), Driver()
    running.attach(node, {}, flush_peers=lambda: None, drain_gossip=lambda: None)
    monkeypatch.setattr(driver, "monotonic_s", lambda: max(0, node.submitted - first) * poll_s)
    for count in (first, *[1] * 10):
        for _ in range(count):
            running.submit(ReadRequest(b"key"), now(), lambda *_: None)
        await asyncio.sleep(0)
    assert await node.turns.get() == first + joined


class BusyNode:
    """It always has work, and counts the slices."""

    slices = 0

    def handle(self, _event, _now):
        self.slices += 1
        return []

    def deadline(self):
        return now().monotonic_s - 1 - self.slices  # Each is earlier than the one before, and so moves the timer.


async def test_a_timer_that_moves_while_it_fires_does_not_multiply():
    node, running = BusyNode(), Driver()
    running.attach(node, {}, flush_peers=lambda: None, drain_gossip=lambda: None)
    for turn in range(60):
        running.dispatch(TimerFired())
        for _ in range(1 + turn % 5):
            await asyncio.sleep(0)
    before = node.slices
    for _ in range(30):
        await asyncio.sleep(0)
    assert 0 < node.slices - before <= 10
    node.deadline = lambda: inf
