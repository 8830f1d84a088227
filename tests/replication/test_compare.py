"""Anti-entropy between two owners, joined in memory."""

import itertools

import pytest
from msgspec import ValidationError
from sides import Side, at, ring

from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.operations import Compare, Refusal
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.repair.anti_entropy import (
    CALL_TIMEOUT_S,
    LARGE_KEYS,
    PAUSE_S,
    ROUND_S,
    STRETCH_SLOTS,
    TRIES_MAX,
    Comparisons,
)
from zephyr.ring.slots import key_slot

KEYS = [b"key-%d" % number for number in range(500)]


class Pair:
    """Two members of a ring of three, each of which owns every slot."""

    def __init__(self) -> None:
        self.ring = ring("n1", "n2", "n3")
        self.sides = {node_id: Side(node_id) for node_id in ("n1", "n2")}
        self.machines = {node_id: Comparisons(node_id, side.catch_up, at(0)) for node_id, side in self.sides.items()}
        for side in self.sides.values():
            side.catch_up.ring, side.catch_up.rings = self.ring, (self.ring,)  # As if everything had been fetched.
        for key in KEYS:
            self.sides["n2"].take(key, self.sides["n1"].put(key, b"value"))
        self.calls: list[tuple[float, str, Operation]] = []

    def run(self, begin_s: float, end_s: float) -> None:
        """Let both of them work, and answer each other at once."""
        second = begin_s
        while second < end_s:
            for node_id, machine in self.machines.items():
                for call in machine.poll({"n1": True, "n2": True}, at(second)):
                    self.calls.append((second, call.node_id, call.operation))
                    status, payload = self.serve(call, at(second))
                    machine.on_answered(PeerAnswered(call.call_id, status, payload), at(second))
                    assert node_id != call.node_id
            second += 0.05

    def serve(self, call, now):
        if call.operation == Operation.COMPARE:
            reply = self.machines[call.node_id].serve(Compare.decode(call.arguments), now)
            return reply if isinstance(reply, Refusal) else (Status.OK, reply.encode())
        return self.sides[call.node_id].serve(call)

    def digests(self) -> list[int]:
        """Return the digests of all slots of both."""
        slots = sorted({key_slot(key) for key in KEYS})
        return [[side.store.digest(slot) for slot in slots] for side in self.sides.values()]


def test_each_owner_gets_what_it_lacks_within_a_round():
    pair = Pair()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    pair.sides["n2"].put(KEYS[1], None, second=5)
    pair.run(0, ROUND_S - 1)
    assert pair.calls == [], "the first round has time"
    pair.run(ROUND_S, 2 * ROUND_S - 1)
    one, other = pair.digests()
    assert one == other
    assert pair.sides["n2"].value(KEYS[0]) == b"newer"
    assert pair.sides["n1"].value(KEYS[1]) is None


def test_equal_owners_send_digests_and_nothing_else():
    pair = Pair()
    pair.run(ROUND_S, 2 * ROUND_S - 1)
    assert {operation for _, _, operation in pair.calls} == {Operation.COMPARE}
    assert 2 * 8 <= len(pair.calls) <= 2 * 10, "n3 is not alive"
    moments = [second for second, node_id, _ in pair.calls if node_id == "n2"]
    assert min(later - earlier for earlier, later in itertools.pairwise(moments)) >= PAUSE_S - 0.01


def test_a_member_that_was_out_of_reach_is_compared_with_at_once():
    pair = Pair()
    pair.sides["n1"].put(KEYS[0], b"newer", second=5)
    pair.machines["n2"].hurry(["n1"], at(7))
    pair.run(7, 9)
    assert pair.sides["n2"].value(KEYS[0]) == b"newer"


def test_a_slot_too_large_for_a_digest_is_listed():
    pair = Pair()
    keys = [b"{large}%d" % number for number in range(LARGE_KEYS + 1)]
    for key in keys:
        pair.sides["n2"].take(key, pair.sides["n1"].put(key, b"value"))
    pair.sides["n1"].put(keys[-1], b"newer", second=5)
    pair.run(ROUND_S, 2 * ROUND_S - 1)
    assert pair.sides["n2"].value(keys[-1]) == b"newer"


def test_nothing_is_compared_while_a_node_fetches_its_slots():
    pair = Pair()
    pair.sides["n2"].catch_up.ring_changed(ring("n1", "n2"), bytes(16), at(1))
    status, _ = pair.machines["n2"].serve(Compare("n1", 0, STRETCH_SLOTS, b""), at(2))
    assert status == Status.UNCONFIRMED
    assert pair.machines["n2"].deadline() == float("inf")


def test_an_awaited_comparison_starts_again_until_it_is_complete():
    pair = Pair()
    machine = pair.machines["n1"]
    machine.wait_for(["n1", "n2"], at(5))
    for second in range(5, 4 + TRIES_MAX):
        [call] = machine.poll({"n2": True}, at(second))
        machine.on_answered(PeerAnswered(call.call_id), at(second))
        assert machine.is_awaited
    pair.run(15, 16)
    assert not machine.is_awaited


@pytest.mark.parametrize("is_busy", [True, False])
def test_an_awaited_comparison_ends_for_a_broken_connection_and_not_for_a_busy_member(is_busy):
    pair = Pair()
    machine = pair.machines["n1"]
    machine.wait_for(["n1", "n2"], at(5))
    for second in range(5, 5 + TRIES_MAX):
        [call] = machine.poll({"n2": True}, at(second))
        if is_busy:
            machine.on_answered(PeerAnswered(call.call_id, Status.UNCONFIRMED, ("still catching up",)), at(second))
        else:
            machine.on_answered(PeerAnswered(call.call_id), at(second))
    assert machine.is_awaited is is_busy


@pytest.mark.parametrize("has_failed", [True, False])
def test_a_member_that_gives_no_answer_is_left_for_the_next_round(has_failed):
    pair = Pair()
    machine, living = pair.machines["n1"], {"n2": True}
    [call] = machine.poll(living, at(ROUND_S))
    if has_failed:
        machine.on_answered(PeerAnswered(call.call_id), at(ROUND_S + 1))
    assert machine.poll(living, at(ROUND_S + CALL_TIMEOUT_S)) == []
    assert machine.deadline() == 2 * ROUND_S
    assert len(machine.poll(living, at(2 * ROUND_S))) == 1


@pytest.mark.parametrize(
    "arguments", [(), ("n1", 0, STRETCH_SLOTS + 1, b""), ("n1", 5, 5, b""), ("n1", 0, 9, b"x"), (b"n1", 0, 9, b"")]
)
def test_a_question_of_another_form_is_refused(arguments):
    pair = Pair()
    with pytest.raises(ValidationError):
        pair.machines["n2"].serve(Compare.decode(arguments), at(1))
