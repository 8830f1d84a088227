"""When the driver ends a turn, and so sends the calls of its requests."""

import asyncio
from math import inf

import pytest

from tests.support.contexts import node_context
from zephyr.config import Settings
from zephyr.protocol.events import TimerFired
from zephyr.protocol.model import ReadRequest
from zephyr.replication.requests import RequestTable, Waiter
from zephyr.runtime import driver
from zephyr.runtime.driver import GATHER_MAX_S, GATHER_WAITING_MIN, NodeDriver, now


class WaitingNode:
    """All its requests wait for peers."""

    def __init__(self):
        self.submitted = 0
        self.turns = asyncio.Queue()
        self.context = context = node_context(Settings())
        self.requests = RequestTable(context.ledger.accounts["stragglers"], context.calls, context.outbox)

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
    [(GATHER_WAITING_MIN - 1, 0, 0), (GATHER_WAITING_MIN, 0, 10), (GATHER_WAITING_MIN, GATHER_MAX_S, 1)],
    ids=["quiet", "busy", "out of time"],
)
async def test_later_requests_join_the_turn_of_a_busy_node_for_a_limited_time(monkeypatch, first, poll_s, joined):
    node, running = WaitingNode(), NodeDriver()
    running.attach(node, {}, flush_peers=lambda: None, drain_gossip=lambda: None)
    monkeypatch.setattr(driver, "monotonic_s", lambda: max(0, node.submitted - first) * poll_s)
    for count in (first, *[1] * 10):
        for _ in range(count):
            running.submit(ReadRequest(b"key"), now(), lambda *_: None)
        await asyncio.sleep(0)
    assert await node.turns.get() == first + joined


class TimedNode(WaitingNode):
    """Each request has a timer, and ends with its answer. It notes when the whole node is asked or polled."""

    def __init__(self):
        super().__init__()
        self.looks = 0
        self.polled = asyncio.Event()

    def submit(self, request, now):
        job = Waiter(now.monotonic_s + request.timeout_s)
        self.requests.schedule(job, job.deadline_s)
        return job.request_id

    def peer_answered(self, event, _now):
        self.requests.remove(self.requests.running[event.call_id])
        return []

    def deadline(self):
        self.looks += 1
        return inf if self.polled.is_set() else self.requests.next_timer_s()

    def handle(self, _event, _now):
        self.polled.set()
        return []


@pytest.mark.parametrize("later_s", [None, 0.02, 3600.0])
async def test_no_timer_outlives_its_request_and_none_is_lost(later_s):
    node, running = TimedNode(), NodeDriver()
    running.attach(node, {}, flush_peers=lambda: None, drain_gossip=lambda: None)
    requests = [ReadRequest(b"key", timeout_s=timeout_s) for timeout_s in (0.005, later_s) if timeout_s]
    first, *_ = [running.submit(request, now(), lambda *_: None) for request in requests]
    await asyncio.sleep(0)
    assert running._requests_timer is not None
    running.peer_replied(first, 0, ())
    assert (running._requests_timer is None) == (later_s is None)
    await (node.polled.wait() if later_s == 0.02 else asyncio.sleep(0.03))
    assert (node.looks > 0) == (later_s == 0.02)


class BusyNode:
    """It always has work, and counts the slices."""

    slices = 0

    def handle(self, _event, _now):
        self.slices += 1
        return []

    def deadline(self):
        return now().monotonic_s - 1 - self.slices  # Each is earlier than the one before, and so moves the timer.


async def test_a_timer_that_moves_while_it_fires_does_not_multiply():
    node, running = BusyNode(), NodeDriver()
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
