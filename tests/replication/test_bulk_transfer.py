"""Packed pages between two owners."""

import struct
from collections import Counter

import pytest
from msgspec import ValidationError

from tests.support.replication.replicas import UNIX_MS, StoreNode, at, ring
from zephyr.protocol.events import PeerAnswered, SendPeer
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX, PAGE_RANGES_MAX
from zephyr.protocol.model import FlushMark
from zephyr.protocol.operations.repair import PullRanges, RangePage
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.pages import GHOST, SlotPart, pack_page, unpack_page
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.repair.range_pages import serve_ranges
from zephyr.replication.repair.transfer import Transfer
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import hash_key
from zephyr.store.pages import check_parts, slot_parts
from zephyr.store.ranges import range_children
from zephyr.store.record import VERSION_BYTES, HybridLogicalClock, pack_record, record_is_tombstone, version_after

TAGGED = [b"{one slot}%d" % number for number in range(6000)]
SLOT = key_slot(TAGGED[0])
KEYS = [b"key-%d" % number for number in range(3000)]
NOW = at(9)


def holding(keys, value: bytes = b"v", node_id: str = "n1") -> StoreNode:
    source = StoreNode(node_id)
    for key in keys:
        source.put(key, value)
    return source


def count(traffic: Counter, operation: int, payload: tuple) -> None:
    traffic["pages"] += 1
    if operation == Operation.FETCH:
        traffic["records"] += len(payload[0])
        return
    found = [item for part in unpack_page(payload[0]) for item in part.entries.values()]
    assert len(found) <= PAGE_KEYS_MAX
    assert len(found) == 1 or sum(map(len, found)) <= PAGE_BYTES_MAX
    traffic.update("versions" if len(item) == VERSION_BYTES else "records" for item in found)


def fetch(receiver: StoreNode, source: StoreNode, ranges=None, between=lambda: None) -> Counter:
    """Fetch ranges or all occupied slots, and count what travels."""
    transfer = Transfer(receiver.transfers, lambda _slot: True, is_needed=True)
    transfer.slots.update(dict.fromkeys(ranges or source.store.occupied_slots()))
    traffic = Counter()
    while transfer.slots:
        operation, arguments = call_of(transfer.request(b""))
        between()
        status, payload = source.serve(SendPeer(source.id, 1, operation, arguments, 0))
        count(traffic, operation, payload)
        if transfer.take(PeerAnswered(1, status, payload), NOW):
            transfer.complete()
        assert traffic["pages"] < 1000
    receiver.store.check_invariants()
    return traffic


def everything(owner: StoreNode) -> dict:
    return {key: record for slot in owner.store.occupied_slots() for key, record in owner.store.entries(slot).items()}


@pytest.mark.parametrize(
    ("keys", "value"),
    [(KEYS, b"v"), (TAGGED, b"v"), (TAGGED[:40], bytes(50_000)), (TAGGED[:3], bytes(2 * PAGE_BYTES_MAX))],
    ids=["many slots", "one large slot", "large values", "values larger than a page"],
)
def test_each_record_travels_once_and_nothing_the_second_time(keys, value):
    source, receiver = holding([*keys, DatabaseKey(3, keys[0])], value), StoreNode("n2")
    source.put(keys[1], None)
    traffic = fetch(receiver, source)
    assert (traffic["records"], traffic["versions"]) == (len(keys) + 1, 0)
    assert everything(receiver) == everything(source)
    assert fetch(receiver, source) == {"pages": 1}


def test_in_a_large_slot_only_the_ranges_that_differ_are_listed():
    source, receiver = holding(TAGGED), StoreNode("n2")
    fetch(receiver, source)
    source.put(TAGGED[0], b"newer", second=1)
    source.put(TAGGED[1], None, second=1)
    traffic = fetch(receiver, source)
    assert traffic["records"] == 2
    assert 0 < traffic["versions"] < len(TAGGED) / 5
    assert everything(receiver) == everything(source)


def test_a_range_that_never_becomes_equal_is_asked_for_once():
    source, receiver = holding(TAGGED), StoreNode("n2")
    fetch(receiver, source)
    traffic = fetch(receiver, source, between=lambda: [source.put(key, b"w", second=1) for key in TAGGED[:100]])
    assert traffic["versions"] == len(TAGGED)


def test_a_part_of_a_slot_can_be_fetched_alone():
    source, receiver = holding(TAGGED), StoreNode("n2")
    wanted = range_children(SLOT)[3]
    fetch(receiver, source, [wanted])
    assert everything(receiver) == source.store.entries(wanted) != {}


@pytest.mark.parametrize("keys", [TAGGED[:10], TAGGED], ids=["small", "large"])
def test_the_ghosts_of_an_equal_slot_keep_an_older_value_out(keys):
    source, receiver, stale = holding(keys[1:]), StoreNode("n2"), StoreNode("n3")
    fetch(receiver, source)
    stale.put(keys[0], b"old")
    newer = source.put(keys[0], b"newer", second=1)
    source.store.discard(SLOT, keys[0], newer[:VERSION_BYTES])
    assert source.store.digest(SLOT) == receiver.store.digest(SLOT)
    fetch(receiver, source)
    fetch(receiver, stale)
    assert receiver.value(keys[0]) is None
    assert receiver.store.items == len(keys) - 1


def test_a_page_obeys_all_that_the_receiver_knows_of_its_keys():
    source, receiver = holding([*TAGGED[:100], b"{one slot}flushed"]), StoreNode("n2")
    receiver.put(TAGGED[0], b"newer", second=5)
    receiver.put(TAGGED[1], None, second=5)
    receiver.store.remember_ghosts(SLOT, {hash_key(TAGGED[2]): version_after(UNIX_MS + 5000)})
    receiver.take(TAGGED[3], pack_record(version_after(UNIX_MS - 5000), b"", tombstone=True))
    receiver.store.flush((FlushMark(b"{one slot}fl", version_after(UNIX_MS + 1000), UNIX_MS + 10**7),))
    ahead = pack_record(HybridLogicalClock("n9").stamp(NOW.unix_ms + 10_000), b"from a wrong clock")
    source.take(TAGGED[4], ahead)
    fetch(receiver, source)
    assert [receiver.value(key) for key in TAGGED[:6]] == [b"newer", None, None, b"v", None, b"v"]
    assert record_is_tombstone(receiver.store.stored(SLOT, TAGGED[1]))
    assert receiver.value(b"{one slot}flushed") is None
    assert receiver.clock.latest_unix_ms(0) < NOW.unix_ms


def test_only_the_latest_copies_count_as_accepted_writes():
    source, receiver, noted = holding(KEYS[:100]), StoreNode("n2"), []
    source.put(KEYS[0], b"just now", second=8.9)
    receiver.transfers.history.note_copy = lambda key, _record, _now: noted.append(key)
    fetch(receiver, source)
    assert noted == [KEYS[0]]


def test_copies_are_evicted_in_the_order_that_they_had_at_their_source():
    source, receiver = StoreNode("n1"), StoreNode("n2", memory=4 << 20)
    for number, key in enumerate(KEYS):
        source.put(key, bytes(300), second=number / 1000)
    for key in KEYS[:100]:
        source.store.get(key_slot(key), key, at(5).unix_ms)
    fetch(receiver, source)
    for key in KEYS[100:2000:2]:
        receiver.store.discard(key_slot(key), key, version_after(NOW.unix_ms))
    number = 0
    while receiver.store.stored(key_slot(KEYS[2500]), KEYS[2500]):
        number += 1
        receiver.put(b"later-%d" % number, bytes(300), second=10)
    held = [key for key in KEYS if receiver.store.stored(key_slot(key), key)]
    assert held[:100] == KEYS[:100]
    assert held[100:] == KEYS[-len(held[100:]) :]
    assert 495 < len(held[100:]) < 500
    receiver.store.check_invariants()


def test_a_page_does_not_overfill_the_store():
    source, receiver = holding(KEYS, bytes(300)), StoreNode("n2", memory=300_000)
    fetch(receiver, source)
    assert 0.8 * 300_000 < receiver.store.bytes_used <= 300_000


def test_the_parts_of_a_slot_fill_another_store():
    source, receiver = holding(TAGGED, bytes(2000)), StoreNode("n2")
    source.store.discard(SLOT, TAGGED[0], version_after(UNIX_MS + 1))
    for part in slot_parts(source.store, SLOT):
        parts = unpack_page(pack_page([part]))
        check_parts(parts, key_slot)
        receiver.transfers.take_page(parts, NOW)
    assert everything(receiver) == everything(source)
    assert receiver.store.ghost(SLOT, TAGGED[0])
    assert receiver.transfers.records_taken == 0


def test_a_new_owner_takes_each_slot_from_one_source_and_spreads_them():
    owners = {"n1": holding(KEYS), "n2": StoreNode("n2")}
    fetch(owners["n2"], owners["n1"])
    new, traffic = StoreNode("n3"), {node_id: Counter() for node_id in owners}
    new.rebalancing.ring_changed(ring("n1", "n2", "n3"), bytes(16), NOW)
    for owner in owners.values():
        owner.rebalancing.rings = new.rebalancing.rings  # As if everything had been fetched.
    for step in range(100):
        for call in new.poll(owners, at(9 + step / 10)):
            status, payload = owners[call.node_id].serve(call, at(9 + step / 10))
            count(traffic[call.node_id], call.operation, payload)
            new.transfers.calls.on_answered(PeerAnswered(call.call_id, status, payload), at(9 + step / 10))
    assert new.rebalancing.is_done
    assert everything(new) == everything(owners["n1"])
    assert traffic["n1"]["records"] + traffic["n2"]["records"] == len(KEYS)
    assert all(item["records"] > len(KEYS) / 3 and not item["versions"] for item in traffic.values())


@pytest.mark.parametrize("living", [("n1",), ("n1", "n2")], ids=["dead", "silent"])
def test_a_source_that_does_not_reply_delays_no_copy_from_the_others(living):
    source, new = holding(KEYS), StoreNode("n3")
    for owner in (source, new):
        owner.rebalancing.ring_changed(ring("n1", "n2", "n3"), bytes(16), NOW)
    for step in range(60):
        for call in new.rebalancing.poll(living, at(9 + step / 10)):
            if call.node_id == "n1":
                new.transfers.calls.on_answered(PeerAnswered(call.call_id, *source.serve(call)), at(9 + step / 10))
    assert everything(new) == everything(source)
    assert not new.rebalancing.is_in_sync(key_slot(KEYS[0]))


RECORD = pack_record(version_after(UNIX_MS), b"v")


@pytest.mark.parametrize(
    "page",
    [
        RangePage(b"", 1, bytes(16)),
        RangePage(b"\xdd\xff\xff\xff\xff", 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {TAGGED[0]: RECORD})])[:-3], 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {"text": RECORD})]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {TAGGED[0]: b"short"})]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {TAGGED[0]: RECORD[:16] + b"\x02"})]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {b"of another slot": RECORD})]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {TAGGED[0]: RECORD}, [1, 2])]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {TAGGED[0]: RECORD}, [-1])]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, {}, [], GHOST.pack(1, bytes(16))[1:])]), 1, bytes(16)),
        RangePage(pack_page([SlotPart(SLOT, dict.fromkeys(TAGGED, RECORD))]), 1, bytes(16)),
        RangePage(pack_page([]), 2, bytes(16)),
        RangePage(pack_page([]), 1, bytes(16), must_split=True),
    ],
)
def test_a_malformed_page_changes_nothing(page):
    receiver = StoreNode("n1")
    transfer = Transfer(receiver.transfers, lambda _slot: True, is_needed=True)
    transfer.slots[SLOT] = None
    transfer.request(b"")
    with pytest.raises(ValidationError):
        transfer.take(PeerAnswered(1, Status.OK, page.encode()), NOW)
    assert (receiver.store.items, transfer.complete()) == (0, [])


@pytest.mark.parametrize(
    "ranges", [b"", bytes(19), struct.pack(">QQI", 1 << 63, 0, 0), bytes(20 * (PAGE_RANGES_MAX + 1))], ids=len
)
def test_a_malformed_request_is_refused(ranges):
    with pytest.raises(ValidationError):
        StoreNode("n1").rebalancing.serve_ranges(PullRanges(ranges, b"", has_room=True, lists_all=False), at(1))


def first_page(receiver: StoreNode, source: StoreNode, ranges) -> tuple[PullRanges, RangePage]:
    transfer = Transfer(receiver.transfers, lambda _slot: True, is_needed=True)
    transfer.slots = dict.fromkeys(ranges)
    request = transfer.request(b"", wants_completeness=True)
    return request, serve_ranges(source.store, request, b"", lambda _slot: True)


@pytest.mark.parametrize(
    "ranges",
    [[7], range(PAGE_RANGES_MAX + 1), [5, *range_children(7), *range_children(8), *range_children(9)]],
    ids=len,
)
def test_unused_stores_exchange_the_same_page_as_those_with_entries_in_other_slots(ranges):
    key = next(key for key in KEYS if key_slot(key) > PAGE_RANGES_MAX)
    assert first_page(StoreNode("n1"), StoreNode("n2"), ranges) == first_page(holding([key]), holding([key]), ranges)


def test_a_store_that_has_only_ever_had_a_ghost_sends_it():
    source = StoreNode("n2")
    source.store.remember_version(SLOT, TAGGED[0], source.clock.stamp(UNIX_MS))
    _, page = first_page(StoreNode("n1"), source, [SLOT])
    assert [len(part.ghosts) for part in unpack_page(page.parts)] == [GHOST.size]
