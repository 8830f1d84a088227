"""Questions to all members: how many are asked at once."""

import pytest

from zephyr.config import Settings
from zephyr.protocol.events import CompleteSurvey, PeerAnswered, SendPeer
from zephyr.protocol.model import Failure, Instant, ScanCursor, ScanRequest
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.replica import Replica
from zephyr.replication.survey import SURVEYS_MAX, TIMEOUT_S, Survey
from zephyr.ring.ring import RingMember, build_ring
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock
from zephyr.store.store import Store

IDS = {"n1": True, "n2": True, "n3": True}
NOW = Instant(1.0, 1_700_000_000_000)


def build() -> Survey:
    settings = Settings(id="n1")
    store = Store(
        memory_bytes_max=1 << 20, tombstone_bytes_max=1 << 20, tombstone_grace_ms=1000, ghosts_max=10,
        eviction="sieve", slot_of=key_slot,
    )  # fmt: skip
    ring = build_ring(tuple(RingMember(node_id) for node_id in IDS), 3, 64)
    return Survey(settings, Replica(settings, ring, store, HybridLogicalClock("n1"), lambda _slot: True), [].append)


def begin_explain(survey: Survey):
    return survey.begin_explain(b"key", IDS.get, NOW)


def begin_scan(survey: Survey):
    return survey.begin_scan(ScanRequest(b"", 10, ScanCursor(0, b"")), IDS.get, NOW)


def test_explanations_and_listings_beyond_the_bound_are_refused_and_ask_nobody():
    survey = build()
    begun = [begin_explain(survey) if number % 2 else begin_scan(survey) for number in range(SURVEYS_MAX)]
    calls = [effect for pending in begun for effect in pending.effects if isinstance(effect, SendPeer)]
    assert len(calls) == 2 * SURVEYS_MAX, "each asks both peers"
    for begin in (begin_explain, begin_scan):
        [refused] = begin(survey).effects
        assert isinstance(refused, CompleteSurvey)
        assert refused.result.failure is Failure.OVERLOADED
    for call in calls[:2]:
        survey.on_answered(PeerAnswered(call.call_id), NOW)
    assert len(begin_explain(survey).effects) == 2, "one has ended"
    assert len(survey.poll(Instant(NOW.monotonic_s + TIMEOUT_S, NOW.unix_ms))) >= SURVEYS_MAX // 2


@pytest.mark.parametrize("begin", [begin_scan, begin_explain])
def test_an_answer_of_another_form_counts_as_no_answer(begin):
    def result(payload) -> object:
        survey = build()
        first, second = begin(survey).effects
        assert survey.on_answered(PeerAnswered(first.call_id), NOW) == []
        [completed] = survey.on_answered(PeerAnswered(second.call_id, Status.OK, payload), NOW)
        return completed.result

    other = Survey(Settings(id="n3"), build()._replica, [].append)
    call = begin(other).effects[0]
    serve = other.serve_list if call.operation == Operation.LIST else other.serve_explain
    _, good = serve(call.arguments, call.ring_version, NOW)
    assert result(good) != result(())
    for index in range(len(good)):
        assert result((*good[:index], None, *good[index + 1 :])) == result(()), index
