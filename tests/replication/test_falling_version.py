"""A node that joins an older cluster returns to cluster version 1, with work that it queued at version 2."""

import pytest
from sides import RING_ONE, Side, at, build, key_owned_by, ring, sends

from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import UpdateRequest
from zephyr.protocol.operations import OK, MissingKeys
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.use_reports import UseReports


def test_updates_that_were_to_share_a_call_go_one_by_one():
    coordinator = build("n1", "n2", cluster_version=2)
    key = key_owned_by(coordinator, lambda owners: owners[0] == "n2")
    for _ in range(2):
        coordinator.submit(UpdateRequest(key, "increment", step=1), at(1))
    coordinator.context.calls.cluster_version = lambda: 1
    assert [call.operation for call in sends(coordinator.end_turn(at(1)))] == [Operation.UPDATE] * 2


@pytest.mark.parametrize("is_answered", [True, False])
def test_waiting_use_reports_are_dropped(is_answered):
    side = Side("n1")
    side.catch_up.ring_changed(ring("n1", "n2"), RING_ONE, at(0), None)
    reports, calls, sent = UseReports(side.catch_up), side.transfers.calls, []
    calls.cluster_version = lambda: 2
    for second, key in enumerate([b"sent", b"waiting"]):
        side.put(key, b"value")
        side.value(key)
        sent += reports.poll({"n2"}, at(second))
    [call] = sent
    calls.cluster_version = lambda: 1
    if is_answered:
        assert not calls.on_answered(PeerAnswered(call.call_id, OK, MissingKeys((b"sent",)).encode()), at(1))
    assert not reports.poll({"n2"}, at(60))
