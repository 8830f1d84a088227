"""Slots that get fewer owners: the remaining ones fetch what only a former owner has."""

import pytest

from tests.support.replication.replicas import StoreNode, at, ring
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.peer import Status
from zephyr.replication import pacing
from zephyr.ring.slots import key_slot

IDS = ("n1", "n2", "n3")
BEFORE, AFTER = ring(*IDS), ring("n1", "n2")
KEYS = [b"key-%d" % number for number in range(100)]


class Shrinking:
    """n1, while n3 leaves a ring of three."""

    def __init__(self) -> None:
        self.sides = {node_id: StoreNode(node_id) for node_id in IDS}
        for key in KEYS:
            record = self.sides["n1"].put(key, b"value")
            self.sides["n2"].take(key, record)
            self.sides["n3"].take(key, record)
        for side in self.sides.values():
            side.rebalancing.ring, side.rebalancing.rings = BEFORE, (BEFORE,)  # As if everything had been fetched.
            side.rebalancing.ring_changed(AFTER, bytes(16), at(1), BEFORE)
        self.node = self.sides["n1"].rebalancing
        self.second = 1.0

    def run(self, seconds: float, living=IDS, refusal=None, refusing="n3") -> None:
        """Let n1 work. `refusal` is the status with which one member replies to everything."""
        for _ in range(int(seconds * 10)):
            self.second += 0.1
            for call in self.sides["n1"].poll(living, at(self.second)):
                is_refused = refusal is not None and call.node_id == refusing
                reply = (refusal, ()) if is_refused else self.sides[call.node_id].serve(call, at(self.second))
                self.node.transfers.calls.on_answered(PeerAnswered(call.call_id, *reply), at(self.second))
            assert self.node.is_in_sync(key_slot(KEYS[0]))


def test_a_remaining_owner_fetches_what_it_missed_or_evicted_and_stays_in_sync():
    cluster = Shrinking()
    cluster.sides["n3"].put(KEYS[0], b"only at the leaver", second=1)
    cluster.sides["n2"].put(KEYS[1], None, second=1)
    cluster.sides["n1"].store.memory._drop(KEYS[2])
    cluster.run(6)
    assert not cluster.node.is_copying
    assert [cluster.sides["n1"].value(key) for key in KEYS[:3]] == [b"only at the leaver", None, b"value"]


def test_it_goes_on_after_calls_have_failed():
    cluster = Shrinking()
    cluster.sides["n3"].put(KEYS[0], b"only at the leaver", second=1)
    cluster.run(pacing.REBALANCING.tries_max / 2, refusal=Status.OVERLOADED)
    assert cluster.node.is_done
    assert cluster.node.is_copying
    cluster.run(2)
    assert not cluster.node.is_copying
    assert cluster.sides["n1"].value(KEYS[0]) == b"only at the leaver"


@pytest.mark.parametrize("member", ["n2", "n3"], ids=["it stays", "it departs"])
@pytest.mark.parametrize("refusal", [None, Status.UNREACHABLE, Status.UNCONFIRMED], ids=["dead", "unreachable", "busy"])
def test_it_waits_for_a_silent_member_only_if_that_one_departs_and_always_for_a_busy_one(member, refusal):
    cluster = Shrinking()
    living = {*IDS} - {member} if refusal is None else IDS
    cluster.run(pacing.REBALANCING.tries_max, living, refusal, member)
    assert cluster.node.is_copying is (member == "n3" or refusal == Status.UNCONFIRMED)


def test_a_slot_that_already_waits_for_a_silent_owner_is_not_judged_again():
    """Each verdict "too few owners" asks to wait. If that called for another verdict, the node would never rest."""
    cluster = Shrinking()
    cluster.run(1, living={"n1", "n2"})
    cluster.node._await(["n3"], [key_slot(KEYS[0])])
    cluster.node._source_counts = judged_with = (1, 0)
    cluster.node._await(["n3"], [key_slot(KEYS[0])])
    assert cluster.node._source_counts == judged_with
