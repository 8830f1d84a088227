"""When an update takes one round trip, and what becomes of a wrong guess. The explorer plays all orders."""

import pytest

from tests.support.simulation.replication import hint_count, owners_of, stored_value
from tests.support.simulation.updates import KEY, KeyClient, increment
from zephyr.protocol.model import Condition, Failure, WriteRequest
from zephyr.protocol.operations.table import BATCHED
from zephyr.protocol.peer import Operation
from zephyr.replication.paxos.abstention import CONTENDED_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record, record_value
from zephyr.updates.updater import Updater

SLOT = key_slot(KEY)
SHORT = [Operation.WRITE_GUESS] * 2


class CallWatchingClient(KeyClient):
    """It notes the calls on the key."""

    def __init__(self, **changes):
        super().__init__(**changes)
        self.calls, send = [], self.cluster._send

        def watch(caller, effect):
            if effect.operation in BATCHED and effect.arguments[0] == KEY:
                self.calls.append(effect.operation)
            send(caller, effect)

        self.cluster._send = watch

    def count(self, **more):
        self.calls.clear()
        outcome = self.cluster.ask(self.first, increment(**more), wait_s=2.1)
        return outcome.failure or int(record_value(outcome.record))

    def put(self, value, *node_ids, **more):
        """Give a write to all owners, or only to these."""
        if not node_ids:
            assert (
                self.cluster.ask(self.outsider, WriteRequest(KEY, value, quorum="all", **more), wait_s=0.3).failure
                is None
            )
        now = self.cluster.instant()
        record = pack_record(self.cluster.node(self.outsider).clock.stamp(now.unix_ms), value)
        for node_id in node_ids:
            self.cluster.node(node_id).coordinator.replica.write(SLOT, KEY, record, now)
        self.cluster.wait(0.01)


def test_an_update_takes_one_round_trip_on_a_key_that_is_absent_present_deleted_or_expired():
    client = CallWatchingClient()
    cluster = client.cluster
    assert [(client.count(), [*client.calls]) for _ in range(2)] == [(1, SHORT), (2, SHORT)]
    client.put(b"7")
    assert (client.count(), client.calls) == (8, SHORT)
    cluster.ask(client.outsider, WriteRequest(KEY, None), wait_s=0.3)
    assert (client.count(), client.calls) == (1, SHORT)
    client.put(b"7", ttl_ms=100)
    cluster.wait(2)
    assert cluster.node(client.first).store.ghost(SLOT, KEY)
    assert (client.count(), client.calls) == (1, SHORT)


@pytest.mark.nightly
def test_peers_that_are_behind_confirm_a_guess():
    client = CallWatchingClient()
    client.put(b"7", client.first)
    assert (client.count(), client.calls) == (8, SHORT)


@pytest.mark.nightly
def test_an_owner_that_has_missed_a_write_decides_anew():
    client = CallWatchingClient()
    client.put(b"1")
    client.put(b"7", client.second, client.third)
    assert client.count() == 8
    assert client.calls[:2] == SHORT


@pytest.mark.nightly
@pytest.mark.parametrize("late", ["second", "third"])
def test_the_last_peer_gets_a_confirmed_record_although_it_disagrees(late):
    client = CallWatchingClient()
    cluster = client.cluster
    client.put(b"1")
    client.put(b"7", client.second)
    cluster.pause(getattr(client, late), 0.05)
    assert client.count() == 2
    assert [stored_value(cluster, owner, KEY) for owner in owners_of(cluster, KEY)] == [b"2"] * 3
    assert hint_count(cluster, "queued") == 0


def test_an_update_finds_the_last_copy_of_an_evicted_key():
    client = CallWatchingClient()
    client.put(b"7")
    for owner in client.first, client.second:
        client.cluster.node(owner).store.lose(SLOT, KEY)
    assert client.count() == 8


@pytest.mark.nightly
def test_an_update_that_changes_nothing_reads_a_quorum_and_is_decided_once(monkeypatch):
    client, decisions, apply = CallWatchingClient(), [], Updater.apply
    cluster = client.cluster
    client.put(b"1")
    monkeypatch.setattr(Updater, "apply", lambda *arguments: decisions.append(1) or apply(*arguments))
    if_absent = (Condition(False, ()),)
    assert (client.count(conditions=if_absent), client.calls) == (Failure.PRECONDITION, [Operation.DIGEST])
    assert len(decisions) == 1
    now = cluster.instant()
    tombstone = pack_record(cluster.node(client.outsider).clock.stamp(now.unix_ms), b"", tombstone=True)
    for owner in client.second, client.third:
        cluster.node(owner).coordinator.replica.write(SLOT, KEY, tombstone, now)
    cluster.wait(0.01)
    assert client.count(conditions=if_absent) == 1


@pytest.mark.nightly
def test_a_peer_that_is_only_late_causes_no_unknown_outcome():
    client = CallWatchingClient()
    client.put(b"1")
    client.put(b"7", client.second, client.third)
    client.cluster.pause(client.third, 0.3)
    assert client.count() == 8


def test_a_guess_that_a_silent_peer_may_have_is_never_decided_anew_and_holds_up_no_later_update():
    client = CallWatchingClient()
    cluster = client.cluster
    client.put(b"1")
    client.put(b"7", client.second)
    cluster.pause(client.third, 30)
    first = cluster.submit(client.first, increment(timeout_s=20))
    cluster.wait(0.1)
    second = cluster.submit(client.first, increment(timeout_s=20))
    cluster.until(lambda: cluster.node(client.first).swim.status(client.third).state != "alive", 10, poll_s=0.1)
    cluster.wait(0.5)
    assert cluster.outcome(first).failure is Failure.UNKNOWN
    assert record_value(cluster.outcome(second).record) == b"8"


@pytest.mark.nightly
def test_a_peer_that_gossips_but_answers_no_call_costs_one_guess_and_no_more():
    client = CallWatchingClient()
    client.put(b"1")
    client.put(b"7", client.second)
    client.cluster.tcp_stalled[client.third] = True
    assert [client.count() for _ in range(3)] == [Failure.UNKNOWN, 8, 9]
    client.cluster.tcp_stalled.clear()
    client.cluster.wait(CONTENDED_S)
    assert [client.count(), client.count(), client.calls] == [10, 11, SHORT]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("changes", "is_short"),
    [
        ({"replicas": 2}, True), ({"write_quorum": "all"}, True), ({"replicas": 4, "read_quorum": "2"}, True),
        ({"replicas": 5}, False), ({"read_quorum": "1"}, False), ({"write_quorum": "1"}, False),
    ],
    ids=str,
)  # fmt: skip
def test_rounds_are_short_if_two_owners_are_a_read_quorum_and_no_owner_a_write_quorum(changes, is_short):
    client = CallWatchingClient(**changes)
    assert [client.count(), client.count()] == [1, 2]
    assert ({*client.calls} == {Operation.WRITE_GUESS}) == is_short
