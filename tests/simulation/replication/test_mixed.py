"""Every kind of request on the same keys keeps the guarantees."""

import pytest

from tests.support.simulation.mixed_runs import as_if_no_owner_held_the_old_key, assert_green
from zephyr.chaos.checks.calls import Call
from zephyr.chaos.mixed import workload
from zephyr.chaos.sim.scenarios import mixed_scenarios
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest
from zephyr.chaos.sim.scenarios.mixed_scenarios import MixedRun
from zephyr.redis.moves import KeyMove
from zephyr.replication.paxos.states import Accepting
from zephyr.store.large.head import is_head


@pytest.mark.nightly
def test_a_healthy_full_cache_answers_every_request_as_the_model_does():
    run = MixedRun(9)
    assert assert_green(run).verdict("values").unknown == 0
    assert run.evicted > 10
    assert run.tally.answered > 100


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [14, 2])
def test_so_does_a_cache_with_room_also_under_faults_and_with_clocks_that_differ(seed):
    assert_green(MixedRun(seed))


@pytest.mark.nightly
def test_a_seed_with_faults_in_a_full_cache_is_green_and_plays_the_same_again():
    first, second = MixedRun(13), MixedRun(13)
    assert assert_green(first) == second.run()
    assert log_digest(first.simulation.log) == log_digest(second.simulation.log)


def renamenx_run(monkeypatch, seed):
    """Return a run in which most bursts move a key, and whose only faults are stops and crashes."""
    monkeypatch.setattr(workload, "RENAMENX_ONE_IN", 1)
    monkeypatch.setattr(workload, "MOVE_SHARE", 0.9)
    run = MixedRun(seed)
    run.kinds, run.kills = ["leave"], True
    return run


@pytest.mark.nightly
def test_renamenx_does_what_it_replies_while_nodes_stop_and_the_ring_changes(monkeypatch):
    run, rename, steps = renamenx_run(monkeypatch, 4), KeyMove.rename_if_absent, set()

    def watched(move):
        yield from rename(move)
        steps.update(item.node.record.step for item in run.simulation.nodes.values() if item.node.record and move.reply)

    monkeypatch.setattr(KeyMove, "rename_if_absent", watched)
    assert_green(run)
    assert {"copy", "settled"} <= steps


def violations(run):
    return [violation.text for violation in run.run().verdict("values").violations]


@pytest.mark.nightly
def test_a_copy_whose_node_dies_before_any_owner_has_the_body_may_empty_its_target(monkeypatch):
    as_if_no_owner_held_the_old_key(monkeypatch)
    monkeypatch.setattr(mixed_scenarios, "BURSTS", 0)
    run, write, ended = MixedRun(4), Accepting.begin, []
    simulation = run.simulation

    def write_and_die(state, now):
        write(state, now)
        if state.round.queue.key == b"big/moved/set" and is_head(state.proposal.record):
            simulation.at(simulation.now_s + 0.0001, lambda: simulation.crash(state.read.context.id))

    def client():
        yield Call(-1, "redis", "n1", "big/set", (("sfill", "0", "600", "0"),))
        yield Call(-2, "redis", "n1", "big/moved/set", (("set", "old"),))
        ended.append((yield Call(-3, "redis", "n1", "big/set", (("copyover", "big/moved/set"),))))

    monkeypatch.setattr(Accepting, "begin", write_and_die)
    run.kinds, run.kills, run._big_burst = [], False, id
    run._stall_and_move = lambda: run._clients.start(client())
    assert violations(run) == []
    last = [call for call in simulation.history.calls if call.key == "big/moved/set"][-1]
    assert (ended[0].outcome, last.replies) == ("info", ("",))
