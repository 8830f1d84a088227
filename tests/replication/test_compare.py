"""Anti-entropy between two owners, joined in memory."""

import itertools

import pytest
from msgspec import ValidationError

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.operations.repair import CompareTree
from zephyr.protocol.peer import Operation, Status
from zephyr.replication import pacing
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.replication.repair.anti_entropy import SPARE_ENTRIES, AntiEntropy
from zephyr.replication.repair.merkle import DIVIDED_MAX, FULL_PAGE_PAUSE_S, PAUSE_S, ROOT
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_version
from zephyr.store.tree import LEAF_ENTRIES_MAX

KEYS = [b"key-%d" % number for number in range(500)]


class Pair:
    """Two members of a ring of three, each of which owns every slot."""

    def __init__(self, keys=KEYS) -> None:
        self.ring = ring("n1", "n2", "n3")
        self.sides = {node_id: StoreNode(node_id) for node_id in ("n1", "n2")}
        self.machines = {
            node_id: AntiEntropy(node_id, side.transfers, side.rebalancing, at(0))
            for node_id, side in self.sides.items()
        }
        for side in self.sides.values():
            side.rebalancing.ring = side.rebalancing.holding_ring = self.ring  # As if everything had been fetched.
            side.rebalancing.rings = (self.ring,)
        self.write(keys)
        self.calls: list[tuple[float, str, Operation]] = []
        self.rounds = 0

    def write(self, keys, value=b"value", second: float = 0.0) -> None:
        for key in keys:
            self.sides["n2"].take(key, self.sides["n1"].put(key, value, second))

    def evict(self, node_id: str, keys) -> None:
        for key in keys:
            self.sides[node_id].store.memory._drop(key)

    def fill(self) -> None:
        """Make both stores nearly full."""
        for side in self.sides.values():
            side.store.memory.limit_bytes = int(side.store.bytes_used * 1.05)

    def round(self) -> int:
        """Run the next round, and return the number of slots that it listed."""
        self.rounds, self.calls = self.rounds + 1, []
        before = sum(machine.counts["different"] for machine in self.machines.values())
        self.run(self.rounds * (INTERVAL_MAX_S + 1), self.rounds * (INTERVAL_MAX_S + 1) + INTERVAL_MAX_S - 1)
        return sum(machine.counts["different"] for machine in self.machines.values()) - before

    def run(self, begin_s: float, end_s: float) -> None:
        """Let both of them work, and answer each other at once."""
        second = begin_s
        while second < end_s:
            for node_id, machine in self.machines.items():
                for call in machine.poll({"n1": True, "n2": True}, at(second)):
                    self.calls.append((second, call.node_id, call.operation))
                    status, payload = self.serve(call, at(second))
                    machine._rebalancing.transfers.calls.on_answered(
                        PeerAnswered(call.call_id, status, payload), at(second)
                    )
                    assert node_id != call.node_id
            second += 0.05

    def serve(self, call, now):
        if call.operation == Operation.COMPARE_TREE:
            return Status.OK, self.machines[call.node_id].serve_tree(CompareTree.decode(call.arguments), now).encode()
        return self.sides[call.node_id].serve(call, now)

    def digests(self) -> list[int]:
        """Return the digests of all slots of both."""
        slots = sorted({key_slot(key) for key in KEYS})
        return [[side.store.digest(slot) for slot in slots] for side in self.sides.values()]


def test_each_owner_gets_what_it_lacks_within_a_round():
    pair = Pair()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    pair.sides["n2"].put(KEYS[1], None, second=5)
    pair.run(0, INTERVAL_MAX_S - 1)
    assert pair.calls == [], "the first round has time"
    pair.run(INTERVAL_MAX_S, 2 * INTERVAL_MAX_S - 1)
    one, other = pair.digests()
    assert one == other
    assert pair.sides["n2"].value(KEYS[0]) == b"newer"
    assert pair.sides["n1"].value(KEYS[1]) is None


def test_the_steps_of_a_comparison_are_paced():
    pair = Pair()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    pair.round()
    moments = [second for second, node_id, kind in pair.calls if (node_id, kind) == ("n2", Operation.COMPARE_TREE)]
    assert min(later - earlier for earlier, later in itertools.pairwise(moments)) >= PAUSE_S - 0.01


def test_a_member_that_was_out_of_reach_is_compared_with_at_once():
    pair = Pair()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    pair.machines["n2"].hurry(["n1"], at(7))
    pair.run(7, 9)
    assert pair.sides["n2"].value(KEYS[0]) == b"newer"


def test_nothing_is_compared_while_a_node_fetches_its_slots():
    pair = Pair()
    pair.sides["n2"].rebalancing.ring_changed(ring("n1", "n2"), bytes(16), at(1))
    assert pair.machines["n2"].serve_tree(CompareTree("n1", (ROOT,)), at(0)).status == Status.UNCONFIRMED
    assert pair.machines["n2"].deadline() == float("inf")


@pytest.mark.parametrize("has_failed", [True, False])
def test_a_member_that_gives_no_answer_is_left_for_the_next_round(has_failed):
    pair = Pair()
    machine, living = pair.machines["n1"], {"n2": True}
    [call] = machine.poll(living, at(INTERVAL_MAX_S))
    if has_failed:
        machine._rebalancing.transfers.calls.on_answered(PeerAnswered(call.call_id), at(INTERVAL_MAX_S + 1))
    assert machine.poll(living, at(INTERVAL_MAX_S + pacing.ANTI_ENTROPY.timeout_s)) == []
    assert machine.deadline() == 2 * INTERVAL_MAX_S
    assert len(machine.poll(living, at(2 * INTERVAL_MAX_S))) == 1


@pytest.mark.parametrize("arguments", [(), ("n1",), ("n1", ROOT), (b"n1", (ROOT,))])
def test_a_question_of_another_form_is_refused(arguments):
    with pytest.raises(ValidationError):
        Pair([]).machines["n2"].serve_tree(CompareTree.decode(arguments), at(0))


# --- the Merkle tree ----------------------------------------------------------------------------------

TAGGED = [b"{tag}%d" % number for number in range(3 * LEAF_ENTRIES_MAX)]


def test_equal_owners_ask_only_for_the_root():
    pair = Pair(KEYS + TAGGED)
    assert pair.round() == 0
    assert [operation for _, _, operation in pair.calls] == 2 * [Operation.COMPARE_TREE]
    assert pair.machines["n1"].counts == {"same": 16384, "different": 0}


def test_one_difference_in_a_large_slot_costs_one_small_listing(monkeypatch):
    pair, listed = Pair(TAGGED), []
    pair.sides["n1"].put(TAGGED[7], None, second=5)
    serve = pair.serve
    monkeypatch.setattr(pair, "serve", lambda *call: listed.append(reply := serve(*call)) or reply)
    pair.round()
    assert pair.sides["n2"].value(TAGGED[7]) is None
    assert len(repr(listed)) < 20 * len(TAGGED), "less than the versions of the slot"
    assert [operation for _, _, operation in pair.calls].count(Operation.PULL_RANGES) <= 2


@pytest.mark.parametrize("keys", [KEYS, TAGGED], ids=["spread", "tagged"])
def test_full_owners_that_evict_other_keys_list_only_what_one_has_missed(keys):
    pair = Pair(keys)
    pair.evict("n1", keys[0::3])
    pair.evict("n2", keys[1::3])
    pair.write(keys[:30], b"again", second=1)
    pair.fill()
    assert pair.round() == 0
    missed = keys[302]
    pair.sides["n1"].put(missed, None, second=70)
    assert pair.sides["n2"].value(missed)
    assert pair.round() in (1, 2)
    assert pair.sides["n2"].value(missed) is None


def test_a_gap_that_stays_is_examined_once():
    pair = Pair()
    for key in KEYS[:20]:
        pair.sides["n1"].put(key, b"newer", second=1)
    pair.evict("n1", KEYS[:20])
    pair.write([b"{%b}other" % key for key in KEYS[:20]], second=1)
    pair.evict("n2", [b"{%b}other" % key for key in KEYS[:20]])
    pair.fill()
    pair.sides["n2"].store.memory.limit_bytes //= 2
    assert pair.round() >= 20
    assert not any(pair.sides["n2"].value(key) for key in KEYS[:20])
    assert pair.round() <= 40, "dropping the values has changed the gaps once more"
    assert pair.round() == 0
    assert len(pair.calls) == 2


def test_full_pages_that_bring_nothing_are_followed_by_long_pauses():
    pair = Pair(TAGGED)
    for key in TAGGED[:200]:
        pair.sides["n2"].put(key, b"newer", second=1)
    pair.machines["n1"] = AntiEntropy(
        "n1", pair.sides["n1"].transfers, pair.sides["n1"].rebalancing, at(10 * INTERVAL_MAX_S)
    )
    pair.round()
    moments = [second for second, _, operation in pair.calls if operation == Operation.PULL_RANGES]
    assert min(later - earlier for earlier, later in itertools.pairwise(moments)) > FULL_PAGE_PAUSE_S / 2


def test_a_value_that_a_ghost_has_removed_at_one_owner_goes_at_the_other():
    pair = Pair()
    pair.fill()
    store = pair.sides["n1"].store
    assert store.drop_outdated(key_slot(KEYS[0]), KEYS[0], record_version(StoreNode("n3").put(KEYS[0], b"newer", 5)))
    pair.round()
    assert pair.sides["n2"].value(KEYS[0]) is None


def test_a_record_from_a_clock_that_is_ahead_is_fetched_when_its_time_has_come():
    pair = Pair()
    pair.fill()
    pair.sides["n1"].put(KEYS[0], b"newer", second=2 * INTERVAL_MAX_S)
    pair.round()
    assert pair.sides["n2"].value(KEYS[0]) == b"value"
    pair.round()
    assert pair.sides["n2"].value(KEYS[0]) == b"newer"


def test_an_old_value_goes_if_the_newer_one_is_evicted_between_its_listing_and_its_fetch():
    pair = Pair()
    pair.fill()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    serve = pair.serve

    def evict_and_serve(call, now):
        if call.operation == Operation.FETCH:
            pair.evict("n1", KEYS[:1])
        return serve(call, now)

    pair.serve = evict_and_serve
    pair.round()
    assert pair.sides["n1"].value(KEYS[0]) is None
    pair.round()
    assert pair.sides["n2"].value(KEYS[0]) is None


def test_a_store_with_room_fetches_all_that_it_once_left_out(monkeypatch):
    monkeypatch.setattr("zephyr.replication.repair.anti_entropy.SPARE_ENTRIES", SPARE_ENTRIES // 10)
    pair = Pair()
    for key in KEYS:
        pair.sides["n2"].store.drop_slot(key_slot(key))
    pair.round()
    assert all(pair.sides["n2"].value(key) for key in KEYS)


def test_a_store_with_room_lists_little_in_vain_and_gives_each_slot_its_turn(monkeypatch):
    monkeypatch.setattr("zephyr.replication.repair.anti_entropy.SPARE_ENTRIES", SPARE_ENTRIES // 10)
    pair, last = Pair(), max(KEYS, key=key_slot)
    pair.evict("n2", [key for key in KEYS if key != last])
    pair.sides["n2"].store.drop_slot(key_slot(last))
    listed = [pair.round() for _ in range(8)]
    assert max(listed) < len(KEYS) / 2
    assert pair.sides["n2"].value(last) == b"value"


@pytest.mark.parametrize("nodes", [(), (-1,), (-3 * 16384,), (-(1 << 62),), (1 << 63,), (1 << 46,), ("1",), (0,) * 129])
def test_a_node_that_the_tree_does_not_have_is_refused(nodes):
    with pytest.raises(ValidationError):
        Pair([]).machines["n2"].serve_tree(CompareTree.decode(("n1", nodes)), at(0))


@pytest.mark.parametrize(("nodes", "count"), [((ROOT,) * 9, 1), ((5,) * 9, DIVIDED_MAX), ((-4,) * 9, 9)])
def test_a_reply_ends_after_a_slice_of_work(nodes, count):
    assert len(Pair([]).machines["n2"].serve_tree(CompareTree("n1", nodes), at(0)).children) == count


@pytest.mark.parametrize("payload", [(), ((),), ((b"x",),), ((b"", b""),)])
def test_a_malformed_reply_ends_the_comparison_until_the_next_round(payload):
    machine, living = Pair().machines["n1"], {"n2": True}
    [call] = machine.poll(living, at(INTERVAL_MAX_S))
    machine._rebalancing.transfers.calls.on_answered(PeerAnswered(call.call_id, Status.OK, payload), at(INTERVAL_MAX_S))
    assert machine.poll(living, at(INTERVAL_MAX_S + 1)) == []
    assert machine.counts == {"same": 0, "different": 0}
