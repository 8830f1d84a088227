"""Whole nodes under load while an owner fails, or only seems to."""

import pytest

from tests.support.simulation.updates import KEY, KeyClient, increment, keys_of
from zephyr.chaos.sim.scenarios.takeover_scenarios import CASES, TakeoverRun
from zephyr.chaos.sim.world.network import Path, Uniform
from zephyr.protocol.model import Failure, ReadRequest, UpdateRequest, WriteRequest
from zephyr.replication.jobs import OTHER_RING_PAUSE_S
from zephyr.replication.paxos import bypass

HANG_OF_FIRST_OWNER = 3


def takeovers(client):
    return dict(client.updates(client.outsider).forwards.takeovers)


def seconds_of(client, request):
    began_s = client.cluster.now_s
    assert client.cluster.ask(client.outsider, request).failure is None
    return client.cluster.now_s - began_s


def test_an_update_at_a_hung_owner_runs_once_at_the_next_and_later_ones_do_not_wait():
    client = KeyClient()
    client.cluster.stop(client.first)
    assert seconds_of(client, increment()) < 0.3
    assert seconds_of(client, increment()) < 0.05
    client.cluster.resume(client.first)
    client.cluster.wait(0.1)
    assert (client.value(), takeovers(client)) == (2, {"withdrawn": 1})


@pytest.mark.nightly
def test_with_five_owners_the_takeover_waits_for_a_failed_probe():
    client = KeyClient(replicas=5)
    client.cluster.stop(client.first)
    assert 0.75 < seconds_of(client, increment()) < 1.5
    assert client.value() == 1


@pytest.mark.nightly
@pytest.mark.parametrize("changes", [{"write_quorum": "1"}, {"read_quorum": "1"}], ids=str)
def test_there_is_no_takeover_without_majorities(changes):
    client = KeyClient(**changes)
    client.cluster.stop(client.first)
    assert (client.cluster.ask(client.outsider, increment()).failure, takeovers(client)) == (Failure.UNKNOWN, {})


@pytest.mark.nightly
def test_a_miss_of_an_expired_key_does_not_wait_long_for_a_hung_owner():
    client = KeyClient()
    client.cluster.ask(client.outsider, WriteRequest(KEY, b"1", ttl_ms=50), wait_s=0.2)
    client.cluster.stop(client.third)
    assert seconds_of(client, ReadRequest(KEY)) < 0.3


@pytest.mark.nightly
def test_a_coordinator_whose_clock_is_behind_the_start_of_the_witnesses_fails_no_update():
    client = KeyClient()
    client.cluster.clock_offsets_ms[client.outsider] = -3_600_000
    assert client.cluster.ask(client.outsider, increment()).failure is None
    client.cluster.clock_offsets_ms.clear()
    assert client.value() == 1


@pytest.mark.nightly(but=["n2"])
@pytest.mark.parametrize("slow", ["n1", "n2", "n3", "n4"])
def test_a_node_that_is_a_little_late_with_the_ring_delays_requests_by_about_as_little(slow):
    client = KeyClient()
    cluster, asked_s, slowest_s = client.cluster, {}, 0.0
    cluster.set_path(Path(Uniform(0.0001, 0.0005)))
    node, keys, waiting = cluster.node(slow), keys_of(client, "n5", 20), {}
    may_install = node._rings.may_install
    node._rings.may_install = lambda *given: (
        may_install(*given) and cluster.now_s > asked_s.setdefault(node.reconciler.record.number, cluster.now_s) + 0.03
    )
    cluster.crash("n5")
    cluster.until(lambda: asked_s, 20, poll_s=0.001)
    for number in range(500):
        key = cluster.rng.choice(keys)
        requests = ReadRequest(key), WriteRequest(key + b"!", b"1"), UpdateRequest(key, "increment", step=1)
        waiting[number] = cluster.submit(f"n{number % 4 + 1}", requests[number % 3]), cluster.now_s
        cluster._fire(cluster.nodes[slow])
        cluster.wait(0.002)
        waiting = {at: (ticket, began_s) for at, (ticket, began_s) in waiting.items() if not cluster.has_ended(ticket)}
        slowest_s = max([slowest_s, *(cluster.now_s - began_s for _, began_s in waiting.values())])
    assert node.record.step == "settled"
    assert [outcome.detail for outcome in cluster.outcomes.values() if outcome.failure] == []
    assert slowest_s < OTHER_RING_PAUSE_S / 2


@pytest.mark.nightly
def test_the_workload_feels_a_hung_owner_only_without_takeovers(monkeypatch):
    figures = TakeoverRun(HANG_OF_FIRST_OWNER, 3).run()
    assert (figures["failed requests"], figures["takeovers"] > 10) == (0, True)
    monkeypatch.setattr(bypass, "witnesses_of", lambda *_: ())
    with pytest.raises(AssertionError, match="requests fail"):
        TakeoverRun(HANG_OF_FIRST_OWNER, 3).run()


@pytest.mark.nightly
@pytest.mark.parametrize("other", range(4))
def test_lasting_rival_rounds_over_a_broken_link_fail_no_update(other):
    run = TakeoverRun(other * CASES, 5)

    def cut_one_link(first_owner):
        run.simulation.cut(first_owner, [node_id for node_id in run.ids if node_id != first_owner][other])
        run.send_for(3, 0.004)

    run.play(cut_one_link)
    assert run.failures.keys() <= {"reset"}
