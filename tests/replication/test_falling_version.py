"""A node that joins an older cluster returns to cluster version 1, with work that it queued at a later one."""

import pytest

from tests.support.replication.replicas import RING_ONE, StoreNode, at, build, key_owned_by, ring, sends
from zephyr.compat.wire.slot_pages import pack_slots
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.model import UpdateRequest
from zephyr.protocol.operations import OK, Fetch, MissingKeys, Pull, ReadRecord
from zephyr.protocol.pages import SlotPart
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.retention.use_reports import UseReports
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, ValueType, pack_compressed, pack_record, type_extension

VERSION = HybridLogicalClock("n1").stamp(at(0).unix_ms)
ENTRIES = {
    b"{a}string": pack_record(VERSION, b"value"),
    b"{a}hash": pack_record(VERSION, b"\x80", extensions=type_extension(ValueType.HASH)),
    DatabaseKey(1, b"{a}string"): pack_record(VERSION, b"value"),
    DatabaseKey(1, b"{a}deleted"): pack_record(VERSION, b"", tombstone=True),
}
at_both_versions = pytest.mark.parametrize(("version", "sent"), [(1, [b"{a}string"]), (2, list(ENTRIES))])


def test_updates_that_were_to_share_a_call_go_one_by_one():
    coordinator = build("n1", "n2", cluster_version=2)
    key = key_owned_by(coordinator, lambda owners: owners[0] == "n2")
    for _ in range(2):
        coordinator.submit(UpdateRequest(key, "increment", step=1), at(1))
    coordinator.context.cluster_version.change_to(1)
    assert [call.operation for call in sends(coordinator.end_turn(at(1)))] == [Operation.UPDATE] * 2


@pytest.mark.parametrize("is_answered", [True, False])
def test_waiting_use_reports_are_dropped(is_answered):
    side = StoreNode("n1")
    side.rebalancing.ring_changed(ring("n1", "n2"), RING_ONE, at(0), None)
    reports, calls, sent = UseReports(side.transfers, side.rebalancing), side.transfers.calls, []
    side.transfers.cluster_version.change_to(2)
    for second, key in enumerate([b"sent", b"waiting"]):
        side.put(key, b"value")
        side.value(key)
        sent += reports.poll({"n2"}, at(1.6 * second))
    [call] = sent
    side.transfers.cluster_version.change_to(1)
    if is_answered:
        assert not calls.on_answered(PeerAnswered(call.call_id, OK, MissingKeys((b"sent",)).encode()), at(1.6))
    assert not reports.poll({"n2"}, at(60))


@at_both_versions
@pytest.mark.parametrize("asked", ["records", "versions", "keys"])
def test_pages_hold_only_entries_that_the_cluster_version_has(version, sent, asked):
    source, receiver, slot = StoreNode("n1"), StoreNode("n2"), key_slot(b"a")
    for key, record in ENTRIES.items():
        source.take(key, record)
    source.transfers.cluster_version.change_to(version)
    if asked == "keys":
        page = source.transfers.pairs.serve_fetch(Fetch(tuple(ENTRIES)))
    else:
        page = source.rebalancing.serve(Pull(pack_slots([slot]), bytes([asked == "versions"]), b""))
    assert [key for key, _ in page.pairs] == sent
    for key in sent:
        receiver.take(key, ENTRIES[key])
    assert source.store.digest(slot) == receiver.store.digest(slot), "anti-entropy would never end"
    source.store.check_invariants()


@at_both_versions
def test_hints_hold_only_entries_that_the_cluster_version_has(version, sent):
    coordinator = build("n1", "n2", cluster_version=2)
    for key, record in ENTRIES.items():
        coordinator.hints.keep("n2", key, record, 0)
    coordinator.context.cluster_version.change_to(version)
    [call] = coordinator.hints.poll(ring("n1", "n2"), {"n2"}, at(1))
    assert [key for _, (key, _) in call.arguments] == sent
    coordinator.check_invariants()


@pytest.mark.parametrize("version", [1, 2, 3])
@pytest.mark.parametrize("way", ["page", "hint", "read"])
@pytest.mark.parametrize(
    "fields", [{"value": b"v", "expires_unix_ms": 1 << 42, "content_type": b"t"}, {"value": b"", "tombstone": True}]
)
def test_an_updated_string_survives_and_loses_only_its_origin_at_version_1(version, way, fields):
    """Discarding it would bring back the value that it replaced in the older cluster."""
    key, updated = b"key", HybridLogicalClock("n1").stamp_update(at(1).unix_ms)
    record = pack_record(updated, **fields, origin=VERSION)
    if way == "page":
        source = StoreNode("n1")
        source.take(key, record)
        source.transfers.cluster_version.change_to(version)
        [(_, sent)] = source.transfers.pairs.serve_fetch(Fetch((key,))).pairs
    else:
        coordinator = build("n1", "n2", cluster_version=version)
        if way == "hint":
            coordinator.hints.keep("n2", key, record, 0)
            [call] = coordinator.hints.poll(ring("n1", "n2"), {"n2"}, at(1))
            [(_, (_, sent, *_))] = call.arguments
        else:
            coordinator.replica.repair(key, record, at(1))
            sent, *_ = coordinator.replica.serve_read(ReadRecord(key), RING_ONE, at(1)).encode()
    assert sent == (pack_record(updated, **fields) if version == 1 else record)


@pytest.mark.parametrize(("versions", "is_kept"), [([5], True), ([5, 6], True), ([6, 5], False), ([6, 5, 6], True)])
def test_a_compressed_record_on_its_way_is_refused_only_after_a_fall_below_version_6(versions, is_kept):
    side, record = StoreNode("n1"), pack_compressed(VERSION, bytes(1000), 0, b"")
    for version in versions:
        side.store.allow_compressed(is_allowed=version == 6)
    while side.store.sweep(0, 1):
        pass
    side.take(b"copied", record)
    side.store.apply(key_slot(b"written"), b"written", record, 0)
    side.transfers.take_page([SlotPart(key_slot(b"paged"), {b"paged": record}, [])], at(5))
    assert side.store.items == 3 * is_kept
