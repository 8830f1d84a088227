"""Every kind of request on the same keys keeps the guarantees, and breaks them without one of its safeguards."""

import pytest

from tests.support.simulation.mixed_runs import assert_green
from zephyr.chaos.checks.calls import Call
from zephyr.chaos.mixed import workload
from zephyr.chaos.sim import mixed_scenarios
from zephyr.chaos.sim.cluster_scenarios import log_digest
from zephyr.chaos.sim.mixed_scenarios import MixedRun
from zephyr.chaos.sim.move_client import EVICTED_ONE_IN
from zephyr.protocol.model import UpdateRequest
from zephyr.redis import moves
from zephyr.redis.moves import KeyMove
from zephyr.redis.requests import watch_condition
from zephyr.replication import write_states
from zephyr.replication.paxos.states import Accepting
from zephyr.replication.reads import QuorumRead
from zephyr.replication.replica import Replica
from zephyr.replication.routes import Routes
from zephyr.replication.write_states import OwnerState, WriteStep, owners_in
from zephyr.store.large.bodies import Bodies
from zephyr.store.large.head import NO_REVISION, base_of, changes_in, is_head, revision_of
from zephyr.store.memory import StoreMemory
from zephyr.store.removals import DELETED
from zephyr.updates.updater import Updater

APPLY, APPLY_STEP, OVERTAKEN_STEP = Updater.apply, Bodies.apply, write_states._overtaken_step


@pytest.mark.thorough
def test_a_healthy_full_cache_answers_every_request_as_the_model_does():
    run = MixedRun(9)
    assert assert_green(run).verdict("values").unknown == 0
    assert run.evicted > 10
    assert run.tally.answered > 100


@pytest.mark.slow
@pytest.mark.parametrize("seed", [14, pytest.param(2, marks=pytest.mark.thorough)])
def test_so_does_a_cache_with_room_also_under_faults_and_with_clocks_that_differ(seed):
    assert_green(MixedRun(seed))


@pytest.mark.thorough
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


@pytest.mark.thorough
def test_renamenx_does_what_it_replies_while_nodes_stop_and_the_ring_changes(monkeypatch):
    run, rename, steps = renamenx_run(monkeypatch, 4), KeyMove.rename_if_absent, set()

    def watched(move):
        yield from rename(move)
        steps.update(item.node.record.step for item in run.simulation.nodes.values() if item.node.record and move.reply)

    monkeypatch.setattr(KeyMove, "rename_if_absent", watched)
    assert_green(run)
    assert {"copy", "settled"} <= steps


# --- mutants ------------------------------------------------------------------------------------------


def writes_no_tombstone_for_a_miss(updater, base, *arguments):
    decision = APPLY(updater, base, *arguments)
    if not base.record and not any(outcome.version for outcome in decision.outcomes):
        decision.record = b""
    return decision


def gives_an_update_its_own_origin(updater, base, requests, version, now_unix_ms):
    if not base.applied and not any(request.sent_version for request in requests):
        base.origin = version
    return APPLY(updater, base, requests, version, now_unix_ms)


def repeats_a_contested_write(states, placement, facts, counted):
    if placement.is_majority(owners_in(OwnerState.STORED, states)):
        return OVERTAKEN_STEP(states, placement, facts, counted)
    return WriteStep.RESTAMP_BLINDLY


def applies_a_change_to_the_latest_body(bodies, key, step, snapshot=None):
    holding = bodies.holdings[key]
    if holding.body is None or base_of(step) == NO_REVISION:
        return APPLY_STEP(bodies, key, step, snapshot)
    try:
        changes = changes_in(step)
    except ValueError:  # Long steps and cuts stay right.
        return APPLY_STEP(bodies, key, step, snapshot)
    bodies.install(key, revision_of(step), holding.body.changed(changes))
    return None


def asks_no_third_owner(_read, _now):
    return False


MUTANTS = {
    "a removal that finds nothing writes nothing": [
        (Updater, "apply", writes_no_tombstone_for_a_miss),
        (QuorumRead, "_searches", asks_no_third_owner),
    ],
    "a flush spares what was updated since it began": [(Updater, "apply", gives_an_update_its_own_origin)],
    "a write is repeated although a round took it": [(write_states, "_overtaken_step", repeats_a_contested_write)],
}
HEALTHY_SEEDS = [seed for seed in range(1, 50) if seed % 8 < 2]
"""Each with a full cache shows the first bug. Most show the second, and about half of them the third."""


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_a_healthy_run_turns_red(monkeypatch, name):
    for change in MUTANTS[name]:
        monkeypatch.setattr(*change)
    assert any(MixedRun(seed).run().verdict("values").colour == "red" for seed in HEALTHY_SEEDS)


def leaves_an_old_key_that_has_changed(move):
    yield UpdateRequest(move._old, "delete", (watch_condition(move._record or None),))


def violations(run):
    return [violation.text for violation in run.run().verdict("values").violations]


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [8, 16])
def test_a_rename_that_leaves_its_content_under_both_names_is_red(monkeypatch, seed):
    """About ten RENAMEs of each run meet an update of their old key."""
    monkeypatch.setattr(KeyMove, "_remove_old", leaves_an_old_key_that_has_changed)
    assert any(": take " in text for text in violations(MixedRun(seed)))


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["rename", "renamenx"])
def test_a_rename_that_takes_an_evicted_key_for_a_deleted_one_is_red(monkeypatch, name):
    def client():
        yield Call(-1, "redis", "n1", "big/set", (("set", "value"),))
        yield 0.1
        yield Call(-EVICTED_ONE_IN, "redis", "n1", "big/set", ((name, "big/moved/set"),))

    def played():
        run = MixedRun(1)
        run._big_burst, run._burst = id, lambda: run._clients.start(client())
        return violations(run)

    monkeypatch.setattr(mixed_scenarios, "BURSTS", 1)
    monkeypatch.setattr(mixed_scenarios, "FILLER", b"")
    assert played() == []
    monkeypatch.setattr(moves, "removal_cause", lambda _ending: DELETED)
    monkeypatch.setattr(KeyMove, "_was_evicted_unchanged", lambda *_: False)
    assert any("outlives" in text for text in played())


@pytest.mark.thorough
def test_a_renamenx_that_replaces_its_new_key_is_red(monkeypatch):
    def rename_anyway(move):
        return move._move((), move._remove_unchanged_old)

    monkeypatch.setattr(KeyMove, "rename_if_absent", rename_anyway)
    assert violations(renamenx_run(monkeypatch, 8))


def as_if_no_owner_held_the_old_key(monkeypatch):
    """An owner of both keys finds the body under the old one, and so needs no other node for it."""
    find = Bodies.find

    def find_under_own_key(bodies, key, state):
        link, holding = bodies._revisions.latest.get(state), bodies.holdings.get(key)
        is_foreign = link is not None and (holding is None or holding.latest is not link)
        return bodies.offered.get(state) if is_foreign else find(bodies, key, state)

    monkeypatch.setattr(Bodies, "find", find_under_own_key)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [4, 5])
def test_a_rename_whose_body_reaches_no_owner_is_red_whatever_the_size_of_the_cache(monkeypatch, seed):
    """Each run with faults has a RENAME through a node that is no owner and holds all owners unfit."""
    as_if_no_owner_held_the_old_key(monkeypatch)
    monkeypatch.setattr(Routes, "writer_of", lambda *_: "")
    monkeypatch.setattr(Replica, "lacks_body", lambda *_: False)
    monkeypatch.setattr(mixed_scenarios, "BURSTS", 0)
    monkeypatch.setattr(mixed_scenarios, "FILLER", b"")
    run = MixedRun(seed, nodes=5)
    run.kinds, run.kills, run._big_burst = [], False, id
    assert any(text.startswith("big/moved/") for text in violations(run))


@pytest.mark.thorough
def test_a_full_cache_excuses_no_miss_without_an_eviction_of_its_key(monkeypatch):
    monkeypatch.setattr(StoreMemory, "on_evicted", property(lambda _memory: id, lambda *_: None), raising=False)
    assert violations(MixedRun(9))


@pytest.mark.thorough
def test_a_change_that_is_applied_to_the_wrong_base_is_red(monkeypatch):
    monkeypatch.setattr(Bodies, "apply", applies_a_change_to_the_latest_body)
    with pytest.raises(AssertionError, match="the tally has"):
        [MixedRun(seed).run() for seed in (6, 5, 12, 13, 14, 15, 20, 21)]


@pytest.mark.thorough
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
