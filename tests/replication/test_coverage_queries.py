"""Questions to all members: how many are asked at once."""

from functools import partial

import pytest

from tests.support.replication.replicas import at, build, sends
from zephyr.protocol.model import ExplainRequest, Failure, ScanCursor, ScanRequest
from zephyr.protocol.operations.queries import Explain, ListKeys
from zephyr.protocol.peer import Status
from zephyr.replication.queries.coverage import QUERIES_MAX, CoverageQueries
from zephyr.replication.queries.explain import TIMEOUT_S, explain, serve_explain
from zephyr.replication.queries.scan import scan
from zephyr.replication.queries.scan_part import serve_list

NOW = at(1)
KINDS = [(scan, ScanRequest(b"", 10, ScanCursor(0, b""))), (explain, ExplainRequest(b"key"))]


class Asking:
    def __init__(self):
        self.coordinator = build("n1", "n2", "n3")
        context, services = self.coordinator.context, self.coordinator.services
        services.add(ListKeys, partial(serve_list, context))
        services.add(Explain, partial(serve_explain, context))
        self.surveys = CoverageQueries(context, services)

    def begin(self, kind, request):
        self.surveys.begin(kind(self.coordinator.context, request, lambda _: True, NOW), NOW)
        return self.coordinator.end_turn(NOW)


def test_explanations_and_listings_beyond_the_bound_are_refused_and_ask_nobody():
    node = Asking()
    calls = [call for number in range(QUERIES_MAX) for call in sends(node.begin(*KINDS[number % 2]))]
    assert len(calls) == 2 * QUERIES_MAX, "each asks both peers"
    for kind in KINDS:
        [refused] = node.begin(*kind)
        assert refused.result.failure is Failure.OVERLOADED
    for call in calls[:2]:
        node.coordinator.failed(call.call_id, "lost", NOW, sent=True)
    assert len(node.begin(*KINDS[1])) == 2, "one has ended"
    node.surveys.poll(at(1 + TIMEOUT_S))
    assert len(node.coordinator.end_turn(NOW)) >= QUERIES_MAX // 2


@pytest.mark.parametrize("kind", KINDS)
def test_an_answer_of_another_form_counts_as_no_answer(kind):
    def result(payload) -> object:
        node = Asking()
        first, second = node.begin(*kind)
        assert node.coordinator.failed(first.call_id, "lost", NOW, sent=True) == []
        [completed] = node.coordinator.replied(second.call_id, Status.OK, payload, NOW)
        return completed.result

    other = Asking()
    call = other.begin(*kind)[0]
    _, good = other.coordinator.serve(call.operation, call.arguments, call.ring_version, NOW)
    assert result(good) != result(())
    for index in range(len(good)):
        assert result((*good[:index], None, *good[index + 1 :])) == result(()), index


def test_a_page_stops_waiting_for_a_member_that_is_declared_dead():
    node, dead = Asking(), set()
    coordinator = node.coordinator
    node.surveys.begin(scan(coordinator.context, KINDS[0][1], lambda item: item not in dead, NOW), NOW)
    dead.add(sends(coordinator.end_turn(NOW))[-1].node_id)
    node.surveys.poll(NOW)
    [call] = sends(coordinator.end_turn(NOW))
    _, reply = Asking().coordinator.serve(call.operation, call.arguments, call.ring_version, NOW)
    [ended] = coordinator.replied(call.call_id, Status.OK, reply, NOW)
    assert call.node_id not in dead
    assert ended.result.failure is None


def test_a_scan_fails_without_a_quorum_of_owners():
    node = Asking()
    calls = sends(node.begin(*KINDS[0]))
    [ended] = [effect for call in calls for effect in node.coordinator.failed(call.call_id, "lost", NOW, sent=True)]
    assert ended.result.failure is Failure.UNAVAILABLE
