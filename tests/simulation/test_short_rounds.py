"""When an update takes one round trip, and what becomes of a wrong guess. The explorer plays all orders."""

import pytest

from tests.support.simulation.update_scene import KEY, Scene, increment
from zephyr.protocol.model import Condition, Failure, WriteRequest
from zephyr.protocol.operations import BATCHED
from zephyr.protocol.peer import Operation
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record, record_value
from zephyr.updates.updater import Updater

thorough = pytest.mark.thorough
SLOT = key_slot(KEY)
SHORT = [Operation.WRITE_GUESS] * 2


class Watched(Scene):
    """It notes the calls on the key."""

    def __init__(self, **changes):
        super().__init__(**changes)
        self.calls, send = [], self.simulation._send

        def watch(caller, effect):
            if effect.operation in BATCHED and effect.arguments[0] == KEY:
                self.calls.append(effect.operation)
            send(caller, effect)

        self.simulation._send = watch

    def count(self, **more):
        self.calls.clear()
        outcome = self.ask(self.first, increment(**more), 2.1)
        return outcome.failure or int(record_value(outcome.record))

    def put(self, value, *node_ids, **more):
        """Give a write to all owners, or only to these."""
        if not node_ids:
            assert self.ask(self.outsider, WriteRequest(KEY, value, quorum="all", **more)).failure is None
        now = self.simulation.instant()
        record = pack_record(self.node(self.outsider).clock.stamp(now.unix_ms), value)
        for node_id in node_ids:
            self.node(node_id).coordinator.replica.write(SLOT, KEY, record, now)
        self.wait(0.01)


@pytest.mark.slow
def test_an_update_takes_one_round_trip_on_a_key_that_is_absent_present_deleted_or_expired():
    scene = Watched()
    assert [(scene.count(), [*scene.calls]) for _ in range(2)] == [(1, SHORT), (2, SHORT)]
    scene.put(b"7")
    assert (scene.count(), scene.calls) == (8, SHORT)
    scene.ask(scene.outsider, WriteRequest(KEY, None))
    assert (scene.count(), scene.calls) == (1, SHORT)
    scene.put(b"7", ttl_ms=100)
    scene.wait(2)
    assert scene.node(scene.first).store.ghost(SLOT, KEY)
    assert (scene.count(), scene.calls) == (1, SHORT)


@thorough
def test_peers_that_are_behind_confirm_a_guess():
    scene = Watched()
    scene.put(b"7", scene.first)
    assert (scene.count(), scene.calls) == (8, SHORT)


@thorough
def test_an_owner_that_has_missed_a_write_decides_anew():
    scene = Watched()
    scene.put(b"1")
    scene.put(b"7", scene.second, scene.third)
    assert scene.count() == 8
    assert scene.calls[:2] == SHORT


@thorough
@pytest.mark.parametrize("late", ["second", "third"])
def test_the_last_peer_gets_a_confirmed_record_although_it_disagrees(late):
    scene = Watched()
    scene.put(b"1")
    scene.put(b"7", scene.second)
    scene.simulation.pause(getattr(scene, late), 0.05)
    assert scene.count() == 2
    assert [scene.held(owner, KEY) for owner in scene.owners(KEY)] == [b"2"] * 3
    assert scene.hints("queued") == 0


@thorough
def test_an_update_finds_the_last_copy_of_an_evicted_key():
    scene = Watched()
    scene.put(b"7")
    for owner in scene.first, scene.second:
        scene.node(owner).store.lose(SLOT, KEY)
    assert scene.count() == 8


@thorough
def test_an_update_that_changes_nothing_reads_a_quorum_and_is_decided_once(monkeypatch):
    scene, decisions, apply = Watched(), [], Updater.apply
    scene.put(b"1")
    monkeypatch.setattr(Updater, "apply", lambda *arguments: decisions.append(1) or apply(*arguments))
    if_absent = (Condition(False, ()),)
    assert (scene.count(conditions=if_absent), scene.calls) == (Failure.PRECONDITION, [Operation.DIGEST])
    assert len(decisions) == 1
    now = scene.simulation.instant()
    tombstone = pack_record(scene.node(scene.outsider).clock.stamp(now.unix_ms), b"", tombstone=True)
    for owner in scene.second, scene.third:
        scene.node(owner).coordinator.replica.write(SLOT, KEY, tombstone, now)
    scene.wait(0.01)
    assert scene.count(conditions=if_absent) == 1


@thorough
def test_a_peer_that_is_only_late_causes_no_unknown_outcome():
    scene = Watched()
    scene.put(b"1")
    scene.put(b"7", scene.second, scene.third)
    scene.simulation.pause(scene.third, 0.3)
    assert scene.count() == 8


@thorough
def test_a_guess_that_a_silent_peer_may_have_is_never_decided_anew_and_holds_up_no_later_update():
    scene = Watched()
    scene.put(b"1")
    scene.put(b"7", scene.second)
    scene.simulation.pause(scene.third, 30)
    first = scene.begin(scene.first, increment(timeout_s=20))
    scene.wait(0.1)
    second = scene.begin(scene.first, increment(timeout_s=20))
    scene.wait(5)
    assert scene.ended(first).failure is Failure.UNKNOWN
    assert record_value(scene.ended(second).record) == b"8"


@thorough
def test_a_peer_that_gossips_but_answers_no_call_costs_one_guess_and_no_more():
    scene = Watched()
    scene.put(b"1")
    scene.put(b"7", scene.second)
    scene.simulation.tcp_stalled[scene.third] = True
    assert [scene.count() for _ in range(3)] == [Failure.UNKNOWN, 8, 9]
    scene.simulation.tcp_stalled.clear()
    assert [scene.count(), scene.count(), scene.calls] == [10, 11, SHORT]


@thorough
@pytest.mark.parametrize(
    ("changes", "is_short"),
    [
        ({"replicas": 2}, True), ({"write_quorum": "all"}, True), ({"replicas": 4, "read_quorum": "2"}, True),
        ({"version_max": 3}, False), ({"replicas": 5}, False), ({"read_quorum": "1"}, False),
        ({"write_quorum": "1"}, False),
    ],
    ids=str,
)  # fmt: skip
def test_rounds_are_short_if_two_owners_are_a_read_quorum_and_no_owner_a_write_quorum(changes, is_short):
    scene = Watched(**changes)
    assert [scene.count(), scene.count()] == [1, 2]
    assert ({*scene.calls} == {Operation.WRITE_GUESS}) == is_short
