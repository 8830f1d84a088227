"""Writes that reach their rounds after their deadlines, on whole nodes."""

import itertools
from math import inf

import pytest

from tests.support.simulation.large_hash import block, hset
from tests.support.simulation.slow_slices import MORE, SlicedHashClient
from tests.support.simulation.updates import KEY
from zephyr.chaos.sim.scenarios.late_scenarios import ABANDONED, BEFORE, LATER, LateCluster, LateRun
from zephyr.protocol.model import Failure, FlushRequest, WriteRequest
from zephyr.replication.paxos import late_writes, promises
from zephyr.ring.slots import key_slot

OWN = b"mine"


class Calm(LateCluster):
    def __init__(self, node_count, **changes):
        super().__init__(1, node_count, **changes)
        self.heal()
        self.wait(2)

    def do(self, *clients):
        results = {}

        def noting(place, client):
            results[place] = yield from client

        for place, client in enumerate(clients):
            self.spawn(noting(place, client))
        self.finish()
        return [results[place] for place in range(len(clients))]

    def node_in_role(self, key, rank):
        owners = self.nodes()[0].ring.owners(key_slot(key))
        return [*owners, *(node_id for node_id in self.ids if node_id not in owners)][rank]

    def pass_a_deadline(self):
        sent_s = self.simulation.now_s
        self.wait(self.simulation.settings.request_timeout + 0.01)
        return sent_s


def play_all_cases(later):
    cluster = Calm(4)
    cases = {
        f"case:{before}:{command}:{rank}".encode(): (BEFORE[before], ABANDONED[command], rank)
        for before, command, rank in itertools.product(BEFORE, ABANDONED, range(4))
    }
    cluster.do(*(cluster.call("n1", key, before) for key, (before, _, _) in cases.items()))
    sent_s = cluster.pass_a_deadline()
    cluster.do(*(cluster.operate(key, later) for key in ([b"case:"] if later == "flush" else cases)))
    for key in cases if later == "flush" else ():
        cluster.expect(key, LATER[later])
    cluster.wait(1.5)
    cluster.do(
        *(cluster.call(cluster.node_in_role(key, rank), key, text, sent_s) for key, (_, text, rank) in cases.items())
    )
    cluster.check()
    assert cluster.counts["checked"] >= len(cases) // 2  # The other keys have the wrong type for the operation.


@pytest.mark.nightly(but=["write", "update", "deletion", "flush"])
@pytest.mark.parametrize("later", LATER)
def test_a_later_operation_stands_whatever_the_key_the_write_and_its_coordinator(later):
    play_all_cases(later)


@pytest.mark.nightly
@pytest.mark.parametrize("later", ["removal of nothing", "addition of nothing"])
def test_that_holds_when_the_owners_forget_their_promises_and_fails_if_they_are_not_asked(monkeypatch, later):
    monkeypatch.setattr(promises, "UNFULFILLED_KEYS_MAX", 4)
    play_all_cases(later)
    monkeypatch.setattr(late_writes, "needs_inquiry", lambda *_: False)
    with pytest.raises(AssertionError, match="was undone"):
        play_all_cases(later)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(1, 9))
def test_clients_give_up_amid_faults(seed):
    figures = LateRun(seed, 3 + seed % 3).run()
    assert figures["refused"] > 10
    assert figures["checked"] > 100


def test_the_checker_rejects_a_node_that_applies_late_writes_while_their_connections_are_open(monkeypatch):
    def give_up_and_write_again(key):
        sent_s = cluster.pass_a_deadline()
        cluster.do(cluster.operate(key, "write"))
        cluster.do(cluster.call("n1", key, ABANDONED["SET"], sent_s))
        cluster.check()

    cluster = Calm(3)
    give_up_and_write_again(b"refused")
    monkeypatch.setattr(LateCluster, "deadline_s", lambda *_: inf)
    with pytest.raises(AssertionError, match="was undone"):
        give_up_and_write_again(b"applied")


@pytest.mark.parametrize("node_count", [1, 3, 4])
def test_a_patient_pipeline_succeeds_however_long_it_was_held_up(node_count):
    cluster = Calm(node_count)
    for node_id, tenths, is_hash in itertools.product(cluster.ids, (*range(0, 24, 3), 50), (False, True)):
        cluster.spawn(cluster.patient(node_id, f"{node_id}:{tenths}:{is_hash}".encode(), tenths / 10, is_hash=is_hash))
    cluster.check()
    assert cluster.counts["errors of the patient"] == 0


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_served_pipeline_shares_its_key_and_after_a_gap_knows_its_own_versions(is_shared):
    cluster = Calm(4)
    for rank in range(4):
        key = b"%d" % rank
        cluster.spawn(cluster.served(cluster.node_in_role(key, rank), key, is_shared=is_shared))
    cluster.check()
    assert (cluster.counts["errors of the patient"], cluster.counts["checked"]) == (0, 4)


@pytest.mark.parametrize("signature", [OWN, b"else"])
def test_forgotten_versions_refuse_a_late_write_unless_they_are_its_own(signature):
    cluster, keys = Calm(3), [b"%d" % number for number in range(20)]
    for node in cluster.nodes():
        node.store._ghosts._count_max = 4
    sent_s = cluster.pass_a_deadline()
    for key in keys:
        assert cluster.do(cluster.call("n1", key, "set k new px 1", sent_s, signature)) == [["OK"]]
    cluster.wait(3)
    key = next(key for key in keys if not any(node.store.ghost(key_slot(key), key) for node in cluster.nodes()))
    [result] = cluster.do(cluster.call("n2", key, "set k old", sent_s, OWN))
    assert result == (["OK"] if signature == OWN else Failure.LATE)


def test_a_flush_removes_a_late_write_that_lands_before_its_mark():
    cluster = Calm(3)
    sent_s = cluster.pass_a_deadline()
    cluster.spawn(cluster.operate(b"case:", "flush"))
    for number in range(40):
        cluster.spawn(cluster.call("n1", b"case:%d" % number, "set k old", sent_s), number / 2000)
        cluster.expect(b"case:%d" % number, LATER["flush"])
    cluster.check()
    assert 0 < cluster.counts["refused"] < 40


def dated(client, request):
    request.late_s, request.signature = client.cluster.now_s + 2, OWN
    return request


@pytest.mark.nightly(but=["write-outsider"])
@pytest.mark.parametrize("role", ["first", "outsider"])
@pytest.mark.parametrize("later", ["write", "deletion", "flush"])
def test_a_long_command_and_those_behind_it_do_not_undo_what_has_passed_their_queue(monkeypatch, role, later):
    client = SlicedHashClient(monkeypatch, slice_s=0.15)
    cluster = client.cluster
    node_id = getattr(client, role)
    held = [cluster.submit(node_id, dated(client, block(hset(MORE))))]
    cluster.wait(0.7)
    commands = ([b"del", KEY], [b"hset", KEY, b"f", b"old"], [b"expire", KEY, b"99"])
    held += [cluster.submit(node_id, dated(client, block(words))) for words in commands]
    cluster.wait(2.1)
    assert not any(result in cluster.outcomes for result in held)
    written = cluster.ask(
        client.second, WriteRequest(b"-" if later == "flush" else KEY, b"new" if later == "write" else None)
    )
    if later == "flush":
        assert cluster.ask(client.second, FlushRequest(b"", written.version, 5)).failure is None
    assert [*map(client.end_of, held)] == [Failure.LATE] * len(held)
    assert client.run(client.third, [b"get", KEY]) == [b"new" if later == "write" else None]


@pytest.mark.nightly
@pytest.mark.parametrize("role", ["first", "outsider"])
def test_a_pipeline_goes_on_after_its_own_long_command(monkeypatch, role):
    client = SlicedHashClient(monkeypatch, slice_s=0.1)
    cluster = client.cluster
    long, behind = dated(client, block(hset(MORE))), dated(client, block([b"expire", KEY, b"99"]))
    assert client.end_of(cluster.submit(getattr(client, role), long)) == [len(MORE)]
    assert cluster.now_s > behind.late_s
    assert client.end_of(cluster.submit(getattr(client, role), behind)) == [1]
