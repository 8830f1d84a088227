"""The version that a flush at n2 gets from the clocks of n1 and n3."""

from math import inf
from types import SimpleNamespace

import pytest

from tests.support.contexts import node_context
from zephyr.config import Settings
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import Failure, FlushRequest, Instant
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.queries import ClockReading
from zephyr.replication.flush_versions import ASK_AGAIN_S, FlushVersions
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, version_after

BEGAN = Instant(100.0, 1_000_100)
DRIFT_S = CLOCK_DRIFT_MAX_MS / 1000


class Flush:
    """A flush that has asked for the clocks. Times count from its beginning."""

    def __init__(self, *, exited=(), timeout_s=5.0):
        replica = SimpleNamespace(member_ids=lambda: ("n1", "n2", "n3"))
        node = node_context(Settings(id="n2"))
        self.calls = node.calls
        self.versions = FlushVersions(node, replica, exited.__contains__)
        self.id = self.versions.begin(FlushRequest(b"a", version_after(BEGAN.unix_ms), timeout_s), BEGAN)
        self.poll(0)
        self.asked = {call.node_id: call for call in self.effects}

    def poll(self, waited_s):
        final, self.effects = self.versions.poll(Instant(BEGAN.monotonic_s + waited_s, BEGAN.unix_ms))
        return final.get(self.id)

    def answer(self, **ahead_ms):
        for node_id, offset_ms in ahead_ms.items():
            reading = ClockReading(BEGAN.unix_ms + offset_ms).encode()
            self.calls.on_answered(PeerAnswered(self.asked[node_id].call_id, OK, reading), BEGAN)


@pytest.mark.parametrize(
    ("n1_ms", "n3_ms"), [(-9, -5), (7, 3), (0, CLOCK_DRIFT_MAX_MS - 1), (-BEGAN.unix_ms, -BEGAN.unix_ms)]
)
def test_the_version_is_above_all_clocks_as_soon_as_they_are_known(n1_ms, n3_ms):
    flush = Flush()
    flush.answer(n1=n1_ms, n3=n3_ms)
    assert flush.poll(0.25) == FlushRequest(b"a", version_after(BEGAN.unix_ms + max(n1_ms, n3_ms, 0)), 4.75)
    assert (len(flush.versions), flush.versions.deadline()) == (0, inf)


@pytest.mark.parametrize("late_s", [0, 1])
@pytest.mark.parametrize(
    ("ahead_ms", "version_ms"),
    [
        pytest.param({"n1": 0}, CLOCK_DRIFT_MAX_MS + 1, id="silent"),
        pytest.param({"n1": 9, "n3": CLOCK_DRIFT_MAX_MS}, CLOCK_DRIFT_MAX_MS + 1, id="too-far-ahead"),
        pytest.param({"n1": 9, "n3": CLOCK_DRIFT_MAX_MS + 5}, CLOCK_DRIFT_MAX_MS + 1, id="further-ahead"),
        pytest.param({"n1": 9 - CLOCK_DRIFT_MAX_MS, "n3": 9}, 9, id="too-far-apart"),
        pytest.param({"n1": 1 - BEGAN.unix_ms, "n3": 9}, 9, id="further-apart"),
    ],
)
def test_a_doubtful_clock_makes_the_flush_wait_for_the_largest_drift(ahead_ms, version_ms, late_s):
    flush = Flush()
    flush.answer(**ahead_ms)
    assert flush.poll(DRIFT_S - 0.0001) is None
    assert flush.poll(DRIFT_S + late_s).version == version_after(BEGAN.unix_ms + version_ms)


def test_a_member_that_has_exited_is_not_asked():
    assert [*Flush(exited=["n1"]).asked] == ["n3"]
    assert len(Flush(exited=["n1", "n3"]).versions) == 0


def test_only_a_member_whose_call_has_failed_is_asked_again_after_a_pause():
    for waited_s, asked in ((ASK_AGAIN_S / 2, []), (ASK_AGAIN_S, ["n1"]), (ASK_AGAIN_S * 2, ["n1"])):
        flush = Flush()
        flush.calls.on_answered(PeerAnswered(flush.asked["n1"].call_id), BEGAN)
        assert flush.versions.deadline() == BEGAN.monotonic_s + ASK_AGAIN_S
        flush.poll(waited_s)
        assert [call.node_id for call in flush.effects] == asked
        assert all(call.deadline_s == BEGAN.monotonic_s + DRIFT_S for call in flush.effects)


@pytest.mark.parametrize("waited_s", [0.25, 200])
def test_a_flush_whose_time_ends_without_all_clocks_gets_no_version(waited_s):
    flush = Flush(timeout_s=0.25)
    assert flush.poll(waited_s) is None
    assert [effect.outcome.failure for effect in flush.effects] == [Failure.UNKNOWN]


@pytest.mark.parametrize("timeout_s", [0.125, 5], ids=["fails", "waits"])
def test_a_flush_does_not_hold_up_the_next(timeout_s):
    flush = Flush(timeout_s=timeout_s)
    flush.versions.begin(FlushRequest(b"b", version_after(BEGAN.unix_ms), 5), BEGAN)
    flush.poll(0.25)
    assert [call.node_id for call in flush.effects[-2:]] == ["n1", "n3"]
