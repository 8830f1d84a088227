"""Rebalancing: machines of one cluster, joined in memory."""

import random
import struct

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from msgpack import unpackb
from msgspec import ValidationError

from tests.support.contexts import node_context
from tests.support.replication.replicas import UNIX_MS, StoreNode, at, majority, ring
from zephyr.config import SLOTS, Settings
from zephyr.gossip.codec import decode_message
from zephyr.membership.progress import ProgressReport
from zephyr.node import Node
from zephyr.protocol.events import (
    DatagramReceived,
    PeerAnswered,
    PeerConnected,
    SendDatagram,
    SendPeer,
    SetPeers,
    Started,
    TimerFired,
)
from zephyr.protocol.gossip import Ack, Alive, Packet, Ping
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX, PAGE_RANGES_MAX, TRANSFER_BYTES_PER_S
from zephyr.protocol.model import CLUSTER_VERSION_MAX, RING_VERSION_BYTES, Instant, Member
from zephyr.protocol.operations.repair import PullRanges, RangePage
from zephyr.protocol.pages import GHOST, SlotPart, pack_page, unpack_page
from zephyr.protocol.peer import Operation, Status
from zephyr.replication import pacing
from zephyr.replication.repair.rebalancing import SCAN_SLOTS, Rebalancing
from zephyr.replication.repair.transfer import TransferContext
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.record import Place, ReplicationConfig, first_record
from zephyr.ring.ring import Ring
from zephyr.ring.slots import key_slot
from zephyr.ring.transition import AnyRing, SurvivingRing
from zephyr.store.pages import GHOSTS_PER_ENTRY
from zephyr.store.record import HybridLogicalClock, pack_record

RINGS: dict[tuple, int] = {}


def use(rebalancing: Rebalancing, ring: Ring, now: Instant, before: AnyRing | None = None) -> None:
    """Change the ring; equal rings have equal versions, and rings that are used later have newer ones."""
    number = RINGS.setdefault((ring.members, ring.replicas), len(RINGS))
    rebalancing.ring_changed(ring, number.to_bytes(RING_VERSION_BYTES, "big"), now, before)


class Cluster:
    """Sides with one ring, whose pages travel at once."""

    def __init__(self, *ids: str, replicas: int = 3):
        self.replicas = replicas
        self.sides = {node_id: StoreNode(node_id) for node_id in ids}
        self.dead: dict[str, bool] = {}
        self.second = 1.0
        self.pages: list[SendPeer] = []
        self.ring = self.following = ring(*ids, replicas=replicas)
        for side in self.sides.values():
            use(side.rebalancing, self.ring, at(1))
        self.settle()

    def living(self) -> dict[str, bool]:
        return {node_id: True for node_id in self.sides if node_id not in self.dead}

    def change(self, *ids: str) -> None:
        """Begin to use another ring everywhere. `settle` ends the change."""
        for node_id in ids:
            self.sides.setdefault(node_id, StoreNode(node_id))
        self.following = ring(*ids, replicas=self.replicas)
        before = SurvivingRing(self.ring, tuple(self.dead), self.following)
        for node_id in self.living():
            rebalancing = self.sides[node_id].rebalancing
            while not rebalancing.is_ready_for(self.following):
                rebalancing._scan(at(self.second))
            use(rebalancing, self.following, at(self.second), before)

    def step(self, duration_s: float = 0.01) -> None:
        """Let every living node ask once, and take in the answers."""
        self.second += duration_s
        for node_id in self.living():
            side = self.sides[node_id]
            for call in side.poll(self.living(), at(self.second)):
                self.pages.append(call)
                if call.node_id not in self.dead:
                    status, payload = self.sides[call.node_id].serve(call, at(self.second))
                    side.transfers.calls.on_answered(PeerAnswered(call.call_id, status, payload), at(self.second))

    def settle(self, steps: int = 400) -> None:
        for _ in range(steps):
            if all(self.sides[node_id].rebalancing.is_done for node_id in self.living()):
                self.ring = self.following
                for side in self.sides.values():
                    side.store.check_invariants()  # A store that breaks stays broken, and this looks at every entry.
                return
            self.step()
        pytest.fail(f"not in sync: { {node_id: side.rebalancing.pending for node_id, side in self.sides.items()} }")

    def owners(self, key: bytes) -> tuple[str, ...]:
        return ring(*self.living(), replicas=self.replicas).owners(key_slot(key))

    def write(self, key: bytes, value: bytes | None) -> None:
        owners = self.owners(key)
        record = self.sides[owners[0]].put(key, value, self.second)
        for node_id in owners[1:]:
            self.sides[node_id].take(key, record)


def asked(side: StoreNode, living: dict[str, bool]) -> list[SendPeer]:
    """Have a node look at all of its slots; return its calls."""
    calls = side.rebalancing.poll(living, at(2))
    while side.rebalancing.pending and side.rebalancing.deadline() == float("-inf"):
        calls += side.rebalancing.poll(living, at(2))
    return calls


RANGE = struct.Struct(">QQI")
"""A range in a request, with the digest and the number of the caller's entries."""


def pull(source: StoreNode, slots, cursor: bytes = b"") -> RangePage:
    """Ask for a page of slots, as a node without entries does."""
    ranges = b"".join(RANGE.pack(slot, 0, 0) for slot in slots)
    return source.rebalancing.serve_ranges(PullRanges(ranges, cursor, has_room=True, lists_all=False), at(1))


def ghost_count(page: RangePage) -> int:
    return sum(len(part.ghosts) for part in unpack_page(page.parts)) // GHOST.size


def empty_page(call: SendPeer, version: bytes) -> PeerAnswered:
    """Answer that all slots of a call are empty."""
    page = RangePage(pack_page([]), len(call.arguments[0]) // RANGE.size, version)
    return PeerAnswered(call.call_id, Status.OK, page.encode())


KEYS = [b"key-%d" % number for number in range(600)]


def filled(*ids: str, replicas: int = 3) -> Cluster:
    cluster = Cluster(*ids, replicas=replicas)
    for key in KEYS:
        cluster.write(key, b"value of " + key)
    return cluster


def assert_complete(cluster: Cluster) -> None:
    for key in KEYS:
        for node_id in cluster.owners(key):
            assert cluster.sides[node_id].value(key) == b"value of " + key, (node_id, key)


def test_an_empty_cluster_is_in_sync_within_a_few_pages():
    cluster = Cluster("n1", "n2", "n3", "n4", "n5")
    assert len(cluster.pages) < 200
    assert {call.operation for call in cluster.pages} == {Operation.PULL_RANGES}


def test_a_lone_node_is_in_sync_at_once():
    cluster = Cluster("n1")
    assert cluster.pages == []


def test_a_node_that_replaces_a_dead_member_fetches_its_keys():
    cluster = filled("n1", "n2", "n3", "n4", "n5")
    cluster.dead["n2"] = True
    cluster.change("n1", "n3", "n4", "n5")
    assert not all(cluster.sides[node_id].rebalancing.is_done for node_id in cluster.living())
    cluster.settle()
    assert_complete(cluster)


def test_a_restarted_node_has_everything_again():
    cluster = filled("n1", "n2", "n3", "n4", "n5")
    cluster.sides["n2"] = StoreNode("n2")
    use(cluster.sides["n2"].rebalancing, ring("n1", "n2", "n3", "n4", "n5"), at(1))
    cluster.settle()
    assert_complete(cluster)


def test_one_after_the_other_may_die_and_nothing_is_lost():
    cluster = filled("n1", "n2", "n3", "n4", "n5", "n6")
    for victim, rest in (("n1", "23456"), ("n4", "2356"), ("n6", "235")):
        cluster.dead[victim] = True
        cluster.change(*(f"n{number}" for number in rest))
        cluster.settle()
        assert_complete(cluster)


def test_a_newcomer_fetches_its_share():
    cluster = filled("n1", "n2", "n3", "n4")
    cluster.change("n1", "n2", "n3", "n4", "n5")
    cluster.settle()
    assert_complete(cluster)


def test_newcomers_copy_from_the_owners_before_also_what_only_newcomers_own_now():
    old, new = ring("n1", "n2", "n3"), ring("n1", "n2", "n3", "n4", "n5", "n6")
    cluster = filled("n1", "n2", "n3")
    newcomers = [StoreNode(node_id) for node_id in ("n4", "n5", "n6")]
    for side in newcomers:
        cluster.sides[side.id] = side
        side.rebalancing.ring_changed(new, bytes(16), at(1), old)
    cluster.settle()
    gained = [key for key in KEYS if {"n4", "n5", "n6"} == {*new.owners(key_slot(key))}]
    assert gained
    assert [key for key in gained for side in newcomers if side.value(key) is None] == []


def test_the_next_step_of_a_change_leaves_every_slot_in_sync():
    cluster = filled("n1", "n2", "n3")
    rebalancing = cluster.sides["n1"].rebalancing
    rebalancing.ring_changed(ring("n1", "n2", "n3"), b"\xff" * 16, at(2), ring("n1", "n2"))
    assert rebalancing.is_done
    assert rebalancing.deadline() == float("inf")


def test_a_member_that_leaves_goes_on_copying_what_it_owned_until_the_change_is_settled():
    old, new = ring("n1", "n2", "n3"), ring("n1", "n2", "n4")
    leaver = StoreNode("n3")
    leaver.rebalancing.ring_changed(old, bytes(16), at(1))
    asked(leaver, {"n1": True, "n2": True})
    assert leaver.rebalancing.pending == SLOTS
    leaver.rebalancing.ring_changed(new, bytes(16), at(2), old)
    asked(leaver, {"n1": True, "n2": True})
    assert leaver.rebalancing.pending == SLOTS


def test_a_slot_is_in_sync_when_all_other_owners_have_answered_and_not_before():
    cluster = filled("n1", "n2", "n3")
    newcomer = cluster.sides["n2"] = StoreNode("n2")
    use(newcomer.rebalancing, ring("n1", "n2", "n3"), at(1))
    slot = key_slot(KEYS[0])
    assert not newcomer.rebalancing.is_in_sync(slot), "not before the node has looked at it"
    calls = asked(newcomer, cluster.living())
    assert not newcomer.rebalancing.is_in_sync(slot)
    assert {call.node_id for call in calls} == {"n1", "n3"}
    cluster.settle()
    assert newcomer.rebalancing.is_in_sync(slot)


def test_the_time_left_follows_from_the_pace_until_now():
    cluster = filled("n1", "n2", "n3")
    newcomer = cluster.sides["n2"] = StoreNode("n2")
    use(newcomer.rebalancing, ring("n1", "n2", "n3"), at(cluster.second))
    began_s = cluster.second
    while newcomer.rebalancing.seconds_left(at(cluster.second)) is None:
        cluster.step()
    done = SLOTS - newcomer.rebalancing.pending
    left_s = newcomer.rebalancing.seconds_left(at(cluster.second))
    assert left_s == pytest.approx((cluster.second - began_s) * newcomer.rebalancing.pending / done)
    cluster.settle()
    assert newcomer.rebalancing.seconds_left(at(cluster.second)) == 0


def test_a_slot_that_an_owner_keeps_over_a_change_of_the_ring_stays_in_sync():
    cluster = filled("n1", "n2", "n3", "n4", "n5")
    cluster.change("n1", "n2", "n3", "n4")
    kept = ring("n1", "n2", "n3", "n4", "n5")
    rebalancing = cluster.sides["n1"].rebalancing
    assert all(rebalancing.is_in_sync(slot) for slot in range(SLOTS) if "n1" in kept.owners(slot))


def test_deletions_travel_and_newer_values_stay():
    cluster = filled("n1", "n2", "n3")
    cluster.write(KEYS[0], None)
    newcomer = cluster.sides["n2"] = StoreNode("n2")
    newcomer.put(KEYS[1], b"written meanwhile", second=30.0)
    newcomer.take(KEYS[0], pack_record(HybridLogicalClock("n9").stamp(UNIX_MS - 1000), b"long ago"))
    use(newcomer.rebalancing, ring("n1", "n2", "n3"), at(1))
    cluster.settle()
    assert newcomer.value(KEYS[0]) is None
    assert newcomer.value(KEYS[1]) == b"written meanwhile"


def expiring(cluster: Cluster, key: bytes, second: float, *, missed_by: str) -> None:
    """Have a value of a key replaced by one that expires a second later, everywhere but at one owner."""
    cluster.write(key, b"old")
    owners = cluster.owners(key)
    writer = cluster.sides[owners[0]]
    unix_ms = at(second).unix_ms
    record = pack_record(writer.clock.stamp(unix_ms), b"short", expires_unix_ms=unix_ms + 1000)
    for node_id in owners:
        if node_id != missed_by:
            cluster.sides[node_id].store.apply(key_slot(key), key, record, unix_ms)


@pytest.mark.parametrize("is_expired", [True, False])
def test_a_value_that_expired_does_not_come_back_from_an_owner_that_missed_it(is_expired):
    cluster = Cluster("n1", "n2", "n3", "n4")
    keys = [key for key in KEYS if cluster.owners(key)[0] != "n1"]
    for key in keys:
        expiring(cluster, key, 5, missed_by=cluster.owners(key)[2])
    if is_expired:
        for side in cluster.sides.values():
            side.store.expire(at(7).unix_ms, 10_000)
    cluster.second = 8.0
    cluster.dead["n1"] = True
    cluster.change("n2", "n3", "n4")
    cluster.settle()
    newcomers = 0
    for key in keys:
        before = ring("n1", "n2", "n3", "n4").owners(key_slot(key))
        for node_id in cluster.owners(key):
            if node_id not in before and before[2] != "n1":
                newcomers += 1
                assert cluster.sides[node_id].value(key) is None, key
    assert newcomers > 50


def test_a_value_that_one_owner_evicted_is_fetched_from_another_in_any_order_of_answers():
    cluster = filled("n1", "n2", "n3", "n4", "n5")
    for key in KEYS:
        evictor, slot = cluster.sides[cluster.owners(key)[1]].store, key_slot(key)
        version = evictor.get(slot, key, UNIX_MS)[:16]
        evictor.drop_slot(slot)
        evictor.apply(slot, key, pack_record(version, b"", expires_unix_ms=UNIX_MS), UNIX_MS - 1, is_needed=True)
        evictor.expire(UNIX_MS + 1000, 1)
    cluster.dead["n5"] = True
    cluster.change("n1", "n2", "n3", "n4")
    cluster.settle()
    fetched = 0
    for key in KEYS:
        before = ring("n1", "n2", "n3", "n4", "n5").owners(key_slot(key))
        for node_id in cluster.owners(key):
            if node_id not in before:
                fetched += 1
                assert cluster.sides[node_id].value(key) == b"value of " + key
    assert fetched > 200


def test_a_new_owner_without_room_for_ghosts_takes_none_of_the_values_that_they_replace():
    cluster = filled("n1", "n2", "n3")
    newer = cluster.sides["n1"].clock.stamp(at(cluster.second + 0.1).unix_ms)
    for key in KEYS[:300]:
        cluster.sides["n1"].store.discard(key_slot(key), key, newer)
    joiner = cluster.sides["n4"] = StoreNode("n4", ghosts=100)
    cluster.change("n1", "n2", "n3", "n4")
    cluster.settle()
    assert [key for key in KEYS[:300] if joiner.value(key)] == []
    assert [key for key in KEYS[300:] if "n4" in cluster.owners(key) and not joiner.value(key)] == []


def test_ghosts_fill_pages_of_their_own_and_a_slot_is_done_with_the_last_of_them():
    source, slots = StoreNode("n1", ghosts=100_000), tuple(range(40))
    use(source.rebalancing, ring("n1"), at(1))
    version = source.clock.stamp(UNIX_MS)
    for slot in slots:
        source.store.remember_ghosts(slot, dict.fromkeys(range(slot * 20), version))
    source.put(KEYS[0], b"x" * PAGE_BYTES_MAX)
    slots = (key_slot(KEYS[0]), *slots)
    cursor, counts = b"", []
    while slots:
        page = pull(source, slots, cursor)
        assert page.done or page.cursor != cursor, "every page goes on"
        slots, cursor = slots[page.done :], page.cursor
        counts.append(ghost_count(page))
    assert sum(counts) == sum(slot * 20 for slot in range(40))
    assert counts[0] == 0, "the large value has filled the first page"
    assert max(counts) <= GHOSTS_PER_ENTRY * PAGE_KEYS_MAX
    assert len(counts) < 2 * sum(counts) / (GHOSTS_PER_ENTRY * PAGE_KEYS_MAX)


def test_a_node_sends_no_ghosts_of_a_slot_that_it_neither_holds_nor_owns():
    source = StoreNode("n1")
    version = source.clock.stamp(UNIX_MS)
    first, second = key_slot(KEYS[0]), key_slot(KEYS[1])
    source.store.remember_ghosts(first, {1: version})
    source.put(KEYS[1], b"value")
    page = pull(source, [first, second])
    assert [key for part in unpack_page(page.parts) for key in part.entries] == [KEYS[1]]
    assert ghost_count(page) == 0
    use(source.rebalancing, ring("n1"), at(1))
    use(source.rebalancing, ring("n2"), at(2), ring("n1"))
    assert ghost_count(pull(source, [first, second])) == 1


def test_a_ghost_from_a_clock_far_ahead_is_refused():
    side = StoreNode("n1")
    use(side.rebalancing, ring("n1", "n2"), at(1))
    [call] = asked(side, {"n2": True})[-1:]
    slot, _, _ = RANGE.unpack_from(call.arguments[0])
    ghosts = b"".join(
        GHOST.pack(number, HybridLogicalClock("n2").stamp(at(2).unix_ms + ahead_ms))
        for number, ahead_ms in enumerate((0, 10_000))
    )
    page = RangePage(pack_page([SlotPart(slot, {}, [], ghosts)]), 1, b"")
    side.transfers.calls.on_answered(PeerAnswered(call.call_id, Status.OK, page.encode()), at(2))
    assert list(side.store.slot_ghosts(slot)) == [0]


def test_pages_are_bounded_by_keys_and_by_bytes():
    cluster = Cluster("n1", "n2", replicas=2)
    tag = b"{one slot}"
    for number in range(PAGE_KEYS_MAX + 100):
        cluster.write(tag + b"%d" % number, b"x")
    for number in range(20):
        cluster.write(tag + b"large-%d" % number, b"y" * 30_000)
    cluster.sides["n2"] = StoreNode("n2")
    use(cluster.sides["n2"].rebalancing, ring("n1", "n2", replicas=2), at(1))
    sizes = []
    serve = cluster.sides["n1"].serve

    def measured(call, now):
        status, payload = serve(call, now)
        pairs = [pair for part in unpack_page(payload[0]) for pair in part.entries.items()]
        sizes.append((len(pairs), sum(len(key) + len(record) for key, record in pairs)))
        return status, payload

    cluster.sides["n1"].serve = measured
    cluster.settle()
    assert cluster.sides["n2"].store.items == PAGE_KEYS_MAX + 120
    assert max(count for count, _ in sizes) <= PAGE_KEYS_MAX
    assert max(size for _, size in sizes) <= PAGE_BYTES_MAX


def test_a_record_larger_than_a_page_travels_alone():
    cluster = Cluster("n1", "n2", replicas=2)
    cluster.write(b"large", b"z" * (4 * PAGE_BYTES_MAX))
    cluster.sides["n2"] = StoreNode("n2")
    use(cluster.sides["n2"].rebalancing, ring("n1", "n2", replicas=2), at(1))
    cluster.settle()
    assert len(cluster.sides["n2"].value(b"large")) == 4 * PAGE_BYTES_MAX


def test_a_page_has_time_for_the_largest_value():
    store = StoreNode("n1").store
    transfers = TransferContext(node_context(Settings(id="n1")), store)
    rebalancing = Rebalancing("n1", ring(), transfers, value_max=4 * TRANSFER_BYTES_PER_S, write_quorum=majority)
    use(rebalancing, ring("n1", "n2"), at(1))
    calls: list[SendPeer] = []
    while not calls:
        calls = rebalancing.poll({"n2": True}, at(1))
    assert calls[0].deadline_s == 1 + pacing.REBALANCING.timeout_s + 4
    assert rebalancing.poll({"n2": True}, at(0.9 + pacing.REBALANCING.timeout_s + 4)) == []


def test_fetching_evicts_nothing():
    cluster = Cluster("n1", "n2", replicas=2)
    for number in range(300):
        cluster.write(b"key-%d" % number, b"v" * 1000)
    small = cluster.sides["n2"] = StoreNode("n2", memory=100_000)
    small.put(b"own", b"value", second=5.0)
    use(small.rebalancing, ring("n1", "n2", replicas=2), at(1))
    cluster.settle()
    assert small.store.evictions == 0
    assert small.value(b"own") == b"value"


def test_a_source_that_fails_is_asked_again_and_one_that_dies_is_waited_for_until_it_is_out_of_the_ring():
    cluster = filled("n1", "n2", "n3")
    newcomer = cluster.sides["n2"] = StoreNode("n2")
    use(newcomer.rebalancing, ring("n1", "n2", "n3"), at(1))
    calls = asked(newcomer, cluster.living())
    for call in calls:
        newcomer.transfers.calls.on_answered(PeerAnswered(call.call_id), at(2))
    assert newcomer.rebalancing.poll(cluster.living(), at(2 + pacing.REBALANCING.retry_s / 2)) == []
    again = newcomer.rebalancing.poll(cluster.living(), at(2 + pacing.REBALANCING.retry_s))
    assert {call.node_id for call in again} == {"n1", "n3"}
    silent = newcomer.rebalancing.poll(
        cluster.living(), at(2 + pacing.REBALANCING.retry_s + pacing.REBALANCING.timeout_s)
    )
    assert {call.node_id for call in silent} == {"n1", "n3"}, "silence ends too"
    assert newcomer.rebalancing.poll({"n2": True}, at(10)) == []
    assert not newcomer.rebalancing.is_done, "those that are called dead may only be cut off"
    assert newcomer.rebalancing.deadline() > 10
    use(newcomer.rebalancing, ring("n2"), at(1))
    while newcomer.rebalancing.deadline() == float("-inf"):
        newcomer.poll({"n2": True}, at(20))
    assert newcomer.rebalancing.is_done


def test_the_answer_of_a_source_with_an_older_ring_does_not_count():
    before, after = ring("n1", "n2", "n3", replicas=2), ring("n2", "n3", replicas=2)
    key = next(key for key in KEYS if "n2" not in before.owners(key_slot(key)))
    cluster = Cluster("n1", "n2", "n3", replicas=2)
    cluster.dead["n1"] = True
    use(cluster.sides["n2"].rebalancing, after, at(2))
    for _ in range(100):
        cluster.step(0.05)
        assert not cluster.sides["n2"].rebalancing.is_done, "it may still take a write as an owner of before"
    cluster.sides["n3"].put(key, b"late")
    use(cluster.sides["n3"].rebalancing, after, at(cluster.second))
    cluster.settle()
    assert cluster.sides["n2"].value(key) == b"late"


def test_after_it_dropped_all_a_node_fetches_all_again():
    cluster = filled("n1", "n2", "n3")
    side = cluster.sides["n2"]
    for slot in side.store.occupied_slots():
        side.store.drop_slot(slot)
    side.rebalancing.refetch(at(1))
    assert not side.rebalancing.is_in_sync(key_slot(KEYS[0]))
    cluster.settle()
    assert_complete(cluster)


def test_a_node_that_restarts_during_a_ring_change_also_fetches_its_slots_of_before():
    cluster = filled("n1", "n2", "n3", "n4", replicas=2)
    cluster.change("n1", "n2", "n3", "n4", "n5", "n6")
    before = cluster.ring
    again = cluster.sides["n2"] = StoreNode("n2")
    use(again.rebalancing, cluster.following, at(cluster.second), before)
    owned = [key for key in KEYS if "n2" in before.owners(key_slot(key))]
    assert not any(again.rebalancing.is_in_sync(key_slot(key)) for key in owned), "not before the node has looked at it"
    cluster.settle()
    assert [key for key in owned if again.value(key) is None] == []


def test_slots_that_only_newcomers_own_are_fetched_from_earlier_owners_after_any_refetch():
    old = ("n1", "n2", "n3", "n4", "n5", "n6")
    cluster = filled(*old, replicas=2)
    cluster.change(*old, "n7", "n8")
    cluster.change(*old, "n7", "n8", "n9")
    for node_id in ("n7", "n8"):
        cluster.sides[node_id].rebalancing.refetch(at(1))
    cluster.settle()
    keys = [key for key in KEYS if set(cluster.following.owners(key_slot(key))) == {"n7", "n8"}]
    assert keys
    assert [key for key in keys if cluster.sides["n8"].value(key) is None] == []


def test_a_page_that_broke_off_in_a_slot_that_was_lost_meanwhile_skips_nothing_of_the_next():
    cluster = filled("n1", "n2", replicas=1)
    cluster.change("n1", "n2", "n3")
    newcomer = cluster.sides["n3"]
    [call] = [item for item in asked(newcomer, cluster.living()) if item.node_id == "n1"]
    wanted = [key_slot(key) for key in KEYS if ring("n1", "n2", "n3", replicas=1).owners(key_slot(key)) == ("n3",)]
    broken_off = next(iter(newcomer.rebalancing._sources.members["n1"].slots))
    newcomer.rebalancing._sources.members["n1"].slots.pop(broken_off)
    answer = PeerAnswered(call.call_id, Status.OK, RangePage(pack_page([]), 0, bytes(16), b"mark").encode())
    newcomer.transfers.calls.on_answered(answer, at(2))
    assert newcomer.rebalancing._sources.members["n1"].request(b"").cursor == b""
    cluster.settle()
    kept = [key for key in KEYS if key_slot(key) in wanted and key_slot(key) != broken_off]
    assert [key for key in kept if newcomer.value(key) is None] == []


def test_an_owner_of_before_that_never_answers_is_waited_for_until_it_is_removed():
    before, after = ring("n1", "n2", replicas=1), ring("n2", "n3", replicas=1)
    side = StoreNode("n3")
    rebalancing = side.rebalancing
    use(rebalancing, after, at(1), before)
    for second in range(2, 60):
        for call in rebalancing.poll({"n1": True, "n2": True}, at(second)):
            if call.node_id == "n2":
                rebalancing.transfers.calls.on_answered(empty_page(call, b"\xff" * RING_VERSION_BYTES), at(second))
    assert not rebalancing.is_done
    use(rebalancing, after, at(60), SurvivingRing(before, ("n1",), after))
    side.poll({"n2": True}, at(60))
    assert rebalancing.is_done


def test_members_that_left_the_ring_are_given_up_as_soon_as_all_slots_were_examined():
    side = StoreNode("n1")
    rebalancing = side.rebalancing
    use(rebalancing, ring("n1", "n2", "n3"), at(1))
    while rebalancing._cursor < SLOTS:
        rebalancing.poll({}, at(1))
    assert rebalancing.pending == SLOTS
    use(rebalancing, ring("n1"), at(2))
    for _ in range(SLOTS // SCAN_SLOTS):
        assert not rebalancing.is_done
        assert rebalancing.deadline() == float("-inf")
        side.poll({}, at(3))
    assert rebalancing.is_done
    assert rebalancing.pending == 0


class Loner:
    """A node without etcd that knows no other member; the members that it asks have nothing."""

    def __init__(self) -> None:
        self.members = {node_id: Member(node_id, "h:1", "h:2", "h:3", epoch=1) for node_id in ("n1", *"abcde")}
        settings = Settings(id="n1", etcd=(), memory=1 << 24)
        self.node = Node(settings, self.members["n1"], random.Random(1), at(1), MemoryLedger(settings))
        self.second = 1.0
        self.node.handle(Started(), at(1))
        self.settle(1)

    def handle(self, event) -> int:
        """Return how many pages were asked for."""
        pages = 0
        for effect in self.node.handle(event, at(self.second)):
            if isinstance(effect, SetPeers):
                pages += sum(self.handle(PeerConnected(member)) for member in effect.members)
            if isinstance(effect, SendPeer) and effect.operation == Operation.PULL_RANGES:
                pages += 1 + self.handle(empty_page(effect, self.node.rebalancing.version))
            if isinstance(effect, SendDatagram):
                pages += sum(self.answer(decode_message(unpackb(item, use_list=False))) for item in effect.messages)
        return pages

    def answer(self, message) -> int:
        if not isinstance(message, Ping):
            return 0
        ack = Ack(message.sequence, ProgressReport().encode(), 0)
        return self.handle(DatagramReceived("h:3", Packet(message.target, 1, (ack,))))

    def settle(self, members: int) -> int:
        pages, until = 0, self.second + 5
        while len(self.node.ring.members) != members or not self.node.rebalancing.is_done:
            self.second += 0.01
            assert self.second < until
            pages += self.handle(TimerFired())
        return pages

    def hears_of(self, *ids: str) -> None:
        """Wait until the ring has these members and every slot is in sync; return how many pages were asked for."""
        members = len(self.node.ring.members) + len(ids)
        alive = tuple(Alive(self.members[node_id], 0) for node_id in ids)
        pages = self.handle(DatagramReceived("h:3", Packet(ids[0], 1, alive)))
        return pages + self.settle(members)


PAGES = SLOTS // PAGE_RANGES_MAX
"""From each source, where this node owns every slot."""


def test_without_etcd_a_node_that_was_alone_fetches_what_an_older_cluster_has():
    node = Loner()
    assert node.hears_of("a", "b") == 0, "they joined its ring"
    places = [Place(node_id, 1.0, "", 0) for node_id in ("n1", "a", "b")]
    older = first_record(
        UNIX_MS - 1, places, ReplicationConfig(3, 64), "a", "an older cluster", cluster_version=CLUSTER_VERSION_MAX
    )
    node.node.serve_peer(Operation.RING, (older.text,), older.version, at(node.second))
    pages = 0
    while node.node.view.version != older.version or not node.node.rebalancing.is_done:
        node.second += 0.01
        pages += node.handle(TimerFired())
    assert pages >= 2 * PAGES


def test_without_etcd_a_member_that_comes_to_a_ring_is_asked_for_nothing():
    node = Loner()
    node.hears_of("a", "b", "c")
    assert node.hears_of("d", "e") == 0


def test_no_event_looks_at_more_than_a_slice_though_the_ring_changes_again_at_once(monkeypatch):
    looked_at = []
    scan = Rebalancing._scan

    def counted(self, now):
        start = self._cursor
        scan(self, now)
        looked_at.extend(range(start, self._cursor))

    monkeypatch.setattr(Rebalancing, "_scan", counted)
    node = Loner()
    for node_id in "abcde":
        alive = (Alive(node.members[node_id], 0),)
        for event in (DatagramReceived("h:3", Packet(node_id, 1, alive)), TimerFired(), TimerFired()):
            looked_at.clear()
            node.handle(event)
            assert len(looked_at) <= SCAN_SLOTS
    node.settle(6)


def test_a_node_refuses_questions_of_another_form():
    node = Loner().node
    for operation in (
        Operation.PULL_RANGES,
        Operation.FETCH,
        Operation.COMPARE_TREE,
        Operation.LIST,
        Operation.EXPLAIN,
    ):
        assert node.serve_peer(operation, ("text", 1), bytes(RING_VERSION_BYTES), at(1))[0] == Status.BAD_REQUEST


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        (Operation.KEEP, ("a", "a2V5", pack_record(HybridLogicalClock("n1").stamp(UNIX_MS), b"value"))),
        (Operation.FETCH, ("a2V5",)),
        (Operation.EXPLAIN, ("a2V5",)),
        (Operation.LIST, (0, "", 1, b"", 1)),
    ],
)
def test_a_text_is_not_taken_for_a_key(operation, arguments):
    loner = Loner()
    loner.hears_of("a", "b")
    status, payload = loner.node.serve_peer(operation, arguments, bytes(RING_VERSION_BYTES), at(loner.second))
    assert (status, "got `str`" in payload[0]) == (Status.BAD_REQUEST, True)


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=4).map(tuple),
    max_leaves=10,
)


class Asking:
    """A node that has a page under way, again and again."""

    def __init__(self) -> None:
        self.side = StoreNode("n1")
        use(self.side.rebalancing, ring("n1", "n2"), at(1))
        asked(self.side, {"n2": True})
        self.second = 10.0

    def call(self) -> SendPeer:
        self.second += pacing.REBALANCING.timeout_s
        [call] = self.side.rebalancing.poll({"n2": True}, at(self.second))
        return call


ASKING = Asking()


@given(payload=st.lists(VALUES, max_size=6).map(tuple), status=st.sampled_from(list(Status)))
def test_an_answer_of_another_form_is_none(payload, status):
    assume(len(payload) < 3 or type(payload[1]) is not int)
    rebalancing = ASKING.side.rebalancing
    rebalancing.transfers.calls.on_answered(PeerAnswered(ASKING.call().call_id, status, payload), at(ASKING.second))
    assert ASKING.side.store.items == 0
    assert rebalancing.pending == SLOTS


@given(arguments=st.lists(VALUES, max_size=5).map(tuple))
def test_a_question_of_another_form_is_refused(arguments):
    with pytest.raises(ValidationError):
        ASKING.side.rebalancing.serve_ranges(PullRanges.decode(arguments), at(1))


def resumed_beside_an_absent_owner():
    """Return a cluster whose n1 has resumed all slots from its file, while n3 is away."""
    cluster = Cluster("n1", "n2", "n3")
    rebalancing = cluster.sides["n1"].rebalancing
    rebalancing.refetch(at(cluster.second))
    rebalancing.resume(range(SLOTS))
    cluster.dead["n3"] = True
    while rebalancing.is_scanning or rebalancing.pending:
        cluster.step()
    cluster.step()
    assert rebalancing.pending == 0
    return cluster, rebalancing


def test_pending_slots_are_not_counted_again_while_an_absent_owner_is_awaited(monkeypatch):
    cluster, rebalancing = resumed_beside_an_absent_owner()
    monkeypatch.setattr(rebalancing, "is_in_sync", lambda _slot: pytest.fail("counted again"))
    cluster.step(10)
    assert (rebalancing.pending, rebalancing.lacking(), rebalancing.is_done) == (0, set(), False)


def test_the_count_of_pending_slots_follows_the_resumed_ones():
    _, rebalancing = resumed_beside_an_absent_owner()
    rebalancing.resumed.difference_update([1, 2])
    assert rebalancing.pending == 2
    rebalancing.resumed.remove(3)
    rebalancing.resume([SLOTS])  # No source has this one, so only the size of the set is as before.
    assert rebalancing.pending == 3


def test_the_count_of_pending_slots_follows_pages_absences_and_rings():
    cluster = Cluster("n1", "n2", "n3")
    rebalancing = cluster.sides["n1"].rebalancing
    rebalancing.refetch(at(cluster.second))
    rebalancing.resume(range(0, SLOTS, 2))

    def check(steps):
        for _ in range(steps):
            cluster.step()
            assert rebalancing.pending == len(rebalancing.pending_slots())

    cluster.dead.update(n2=True, n3=True)
    check(SLOTS // SCAN_SLOTS + 1)
    cluster.dead.pop("n2")
    cluster.step(60)
    check(10)
    cluster.change("n1", "n2")
    check(SLOTS // SCAN_SLOTS + 12)
    assert rebalancing.pending == 0


def test_the_count_of_pending_slots_falls_when_their_last_source_dies():
    cluster = Cluster("n1", "n2", "n3")
    rebalancing = cluster.sides["n1"].rebalancing
    rebalancing.refetch(at(cluster.second))
    rebalancing.resume(range(SLOTS))
    while rebalancing.is_scanning or rebalancing.unsent > SLOTS:
        cluster.second += 0.1
        for call in rebalancing.poll(cluster.living(), at(cluster.second)):
            if call.node_id == "n2":
                answer = PeerAnswered(call.call_id, *cluster.sides["n2"].serve(call))
                rebalancing.transfers.calls.on_answered(answer, at(cluster.second))
    assert rebalancing.pending == SLOTS
    cluster.dead["n3"] = True
    cluster.step()
    assert rebalancing.pending == 0
