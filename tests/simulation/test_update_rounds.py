"""Rounds of updates and unfit owners on whole nodes, and a mutant for each of their rules."""

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.simulation.synced_cluster import IDS
from tests.support.simulation.update_scene import KEY, Scene, increment, passed_over
from zephyr.chaos.sim.faults import SETTINGS
from zephyr.chaos.sim.simulator import Simulation
from zephyr.chaos.sim.update_client import UpdateClient
from zephyr.protocol.events import LoopWorked
from zephyr.protocol.model import UNANSWERED, Condition, Failure, ReadRequest, UpdateRequest, WriteRequest
from zephyr.replication import writes
from zephyr.replication.paxos import dispatch, outliers, states
from zephyr.replication.paxos.dispatch import Update
from zephyr.replication.paxos.outliers import PASSES_MIN, PROBE_S, OutlierDetector
from zephyr.replication.paxos.promises import Promises
from zephyr.replication.paxos.proposal import Proposal
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record, record_value
from zephyr.updates import updater


@pytest.mark.thorough
def test_waiting_updates_share_a_round_and_only_the_last_etag_matches():
    scene = Scene()
    outcomes = scene.together(scene.first, *[increment()] * 20)
    assert [int(record_value(outcome.record)) for outcome in outcomes] == [*range(1, 21)]
    assert scene.updates(scene.first).proposer.round_count == 1
    swaps = [increment(conditions=(Condition(True, (outcome.version,)),)) for outcome in outcomes]
    failures = [outcome.failure for outcome in scene.together(scene.first, *swaps, swaps[-1])]
    assert failures == [Failure.PRECONDITION] * 19 + [None, Failure.PRECONDITION]


@pytest.mark.slow
def test_a_round_needs_its_strictest_quorum_and_then_fails_for_all():
    scene = Scene()
    scene.simulation.tcp_stalled[scene.third] = True
    unmet = increment(conditions=(Condition(False, ()),))
    outcomes = scene.together(scene.first, increment(), increment(quorum="all"), unmet, wait_s=2.1)
    assert [outcome.failure for outcome in outcomes] == [Failure.UNKNOWN] * 3


@pytest.mark.slow
def test_an_impossible_quorum_or_a_missed_deadline_fails_only_its_own_update():
    scene = Scene()
    in_long_round = increment(4, quorum="quorum")  # A short one would have sent all before that deadline.
    outcomes = scene.together(scene.first, increment(1, quorum="4"), increment(2, timeout_s=0.0001), in_long_round)
    assert [outcome.failure for outcome in outcomes] == [Failure.UNAVAILABLE, Failure.UNAVAILABLE, None]
    assert scene.value() == 4


@pytest.mark.thorough
@pytest.mark.parametrize("cluster_version", [2, 3])
def test_a_patch_succeeds_amid_puts(cluster_version):
    scene = Scene()
    for node_id in IDS:
        pin_cluster_version(scene.node(node_id), cluster_version)
    scene.keep_sending(IDS, WriteRequest(KEY, b"1"), 0.002)
    scene.wait(0.05)
    patch = UpdateRequest(KEY, "expire", ttl_ms=60_000)
    for node_id in IDS * 4:
        assert scene.finish(node_id, patch).failure is None


@pytest.mark.thorough
def test_a_put_outlasts_many_rounds():
    scene = Scene()

    def promise():
        for owner in map(scene.node, scene.owners(KEY)):
            ahead = owner.clock.stamp_update(scene.simulation.instant().unix_ms + 200)
            owner.coordinator.replica._promises.add(KEY, ahead)

    for step in range(300):
        scene.simulation.at(scene.simulation.now_s + step * 0.0002, promise)
    assert scene.finish(scene.outsider, WriteRequest(KEY, b"1")).failure is None
    assert [scene.held(owner, KEY) for owner in scene.owners(KEY)].count(b"1") >= 2


@pytest.mark.thorough
def test_owners_that_disagree_neither_lose_nor_repeat_an_increment():
    scene = Scene()
    for node_id in IDS:
        scene.updates(node_id).outliers.unfit.update({*IDS} - {node_id})
    client, now_s = UpdateClient(scene.simulation), scene.simulation.now_s
    for number in range(300):
        client.start(now_s + number * 0.008, now_s + number * 0.008 + 0.001)
    scene.wait(5)
    for verdict in client.verdicts(lambda *_: True):
        assert verdict.violations == []
        assert verdict.judged > 100


@pytest.mark.thorough
def test_an_owner_that_restarts_between_the_phases_lets_no_two_rounds_build_on_one_record():
    scene = Scene()
    simulation, slow, restarted, rival = scene.simulation, scene.first, scene.second, scene.third
    scene.ask(slow, increment(quorum="all"))
    simulation.cuts[slow, rival] = simulation.cuts[rival, slow] = True
    scene.updates(rival).outliers.unfit.update((slow, restarted))
    rounds, other_bytes = scene.updates(slow).proposer, 1 << 40
    rounds.waits.reserve(other_bytes)  # The round waits for room after its first phase.
    late = scene.begin(slow, increment())
    scene.wait(0.2)
    counts = [scene.finish(rival, increment())]
    simulation.crash(restarted)
    simulation.copy_s = 1.0
    scene.wait(0.3)
    simulation.start(restarted)
    scene.wait(0.7)
    assert late not in simulation.outcomes
    rounds.waits.release(other_bytes)
    scene.begin(slow, ReadRequest(b"another key"))  # It ends the turn.
    scene.wait(2)
    counts = [record_value(outcome.record) for outcome in (*counts, scene.ended(late)) if outcome.failure is None]
    assert counts in ([b"2"], [b"2", b"3"])


@pytest.mark.parametrize(
    ("ahead_ms", "after_s", "is_stored"), [(0, 0, False), (3_600_000, 0, False), (3_600_000, 2, True)]
)
def test_a_new_process_refuses_writes_from_before_its_start_but_only_for_one_deadline(ahead_ms, after_s, is_stored):
    simulation = Simulation(1, settings=SETTINGS)
    record = pack_record(HybridLogicalClock("n2").stamp(simulation.instant().unix_ms - 10), b"early")
    simulation.clock_offsets_ms["n1"] = ahead_ms
    simulation.start("n1")
    simulation.run_until(after_s)
    replica = simulation.nodes["n1"].node.coordinator.replica
    assert replica.write(key_slot(KEY), KEY, record, simulation.instant("n1")).applied is is_stored


@pytest.mark.thorough
def test_an_update_whose_answer_is_lost_is_not_offered_again():
    scene = Scene()
    result = scene.begin(scene.outsider, increment())
    scene.until(lambda: scene.held(scene.second, KEY) == b"1")
    for call_id in [*scene.node(scene.outsider).calls._open]:
        scene.simulation._return(scene.simulation.nodes[scene.outsider], call_id, (UNANSWERED, ("connection reset",)))
    scene.wait(0.5)
    assert (scene.ended(result).failure, scene.value()) == (Failure.UNKNOWN, 1)


@pytest.mark.thorough
@pytest.mark.parametrize("offset_ms", [-2000, 2000])
def test_an_owner_with_a_wrong_clock_fails_no_update(offset_ms):
    scene = Scene()
    scene.simulation.clock_offsets_ms[scene.first] = offset_ms
    for number in range(30):
        assert scene.ask((scene.outsider, scene.third)[number % 2], increment(), 0.5).failure is None
        assert number < 10 or scene.unfit() == [scene.first]
    assert scene.value() == 30


@pytest.mark.thorough
def test_a_silent_owner_is_passed_over_until_it_has_proved_fit_for_a_while():
    scene = Scene()
    for passes in (PASSES_MIN, 2 * PASSES_MIN, 4 * PASSES_MIN):
        scene.simulation.tcp_stalled[scene.first] = True
        assert scene.ask(scene.outsider, increment(), 2.1).failure is Failure.UNKNOWN
        assert scene.ask(scene.outsider, increment(), 2.1).failure is None
        scene.simulation.tcp_stalled.clear()
        scene.wait((PASSES_MIN - 1) * PROBE_S)
        assert scene.unfit() == [scene.first]
        scene.wait(2 * PROBE_S)
        assert scene.unfit() == []
        assert scene.updates(scene.outsider).outliers._recoveries[scene.first].passes == passes
    assert scene.value() == 3
    assert scene.updates(scene.second).proposer.update_count == 4  # Its first read was slow, which caused a probe.


@pytest.mark.slow
def test_an_update_ends_when_its_owner_is_declared_dead():
    scene = Scene()
    scene.simulation.stop(scene.first)
    result = scene.begin(scene.outsider, increment(timeout_s=60))
    while scene.first not in scene.node(scene.outsider).coordinator.routes.unreachable:
        scene.wait(0.1)
    scene.wait(0.3)
    assert scene.ended(result).failure is Failure.UNKNOWN
    assert "is dead" in scene.ended(result).detail


def count_during_stalls(scene, stalls, stall_s, period_s):
    """Count every 25 ms while the first owner stalls. Return for each increment whether it ended within that time."""
    simulation, results, prompt = scene.simulation, [], []
    for number in range(stalls):
        simulation.at(simulation.now_s + number * period_s, lambda: simulation.pause(scene.first, stall_s))
    for number in range(round(stalls * period_s / 0.025)):
        scene.begin(scene.outsider, WriteRequest(b"other-%d" % number, b""))
        results.append(scene.begin(scene.outsider, increment()))
        scene.wait(0.025)
        prompt.append(results[-1] in simulation.outcomes)
    return prompt


@pytest.mark.thorough
@pytest.mark.parametrize("period_s", [0.25, 0.29])
def test_an_owner_that_gets_the_cpu_in_short_bursts_is_passed_over(period_s):
    scene = Scene()
    prompt = count_during_stalls(scene, 36, period_s - 0.02, period_s)
    assert not any(prompt[:5])
    assert all(prompt[200:])
    scene.wait((PASSES_MIN + 2) * PROBE_S)
    assert scene.unfit() == []


@pytest.mark.thorough
def test_an_owner_that_is_late_because_it_is_busy_is_not_passed_over():
    scene = Scene()
    scene.node(scene.first).handle(LoopWorked(0.9), scene.simulation.instant())
    count_during_stalls(scene, 30, 0.18, 0.2)
    assert passed_over(scene) == []
    scene.node(scene.first).handle(LoopWorked(0.1), scene.simulation.instant())
    count_during_stalls(scene, 30, 0.18, 0.2)
    assert scene.unfit() == [scene.first]


@pytest.mark.thorough
@pytest.mark.parametrize("turn_s", [0.08, 0.2])
def test_no_owner_is_passed_over_when_a_load_slows_all_nodes(turn_s):
    scene, results = Scene(), []
    simulation, rng = scene.simulation, scene.simulation.rng

    def turn(node_id):
        stall_s = rng.expovariate(2 / turn_s) % turn_s + turn_s / 2
        simulation.pause(node_id, stall_s)
        simulation.at(simulation.now_s + stall_s + 0.0001, lambda: turn(node_id))

    for node_id in IDS:
        turn(node_id)
    for _ in range(100):
        for node_id in IDS * 3:
            request = UpdateRequest(b"%d" % rng.randrange(20), "increment", step=1, timeout_s=10)
            results.append(scene.begin(node_id, request))
        scene.wait(0.08)
    scene.wait(4)
    assert passed_over(scene) == []
    assert {scene.ended(result).failure for result in results} == {None}


@pytest.mark.thorough
def test_an_owner_is_not_passed_over_for_rare_stalls():
    scene = Scene()
    count_during_stalls(scene, 4, 0.3, 2)
    assert passed_over(scene) == []


@pytest.mark.slow
def test_an_owner_is_not_blamed_for_a_quorum_that_another_one_delays():
    scene = Scene()
    scene.simulation.tcp_stalled[scene.third] = True
    assert scene.ask(scene.outsider, increment(quorum="all"), 2.1).failure is Failure.UNKNOWN
    assert scene.unfit() == []


# --- mutants ------------------------------------------------------------------------------------------

CHOOSE_OWNER, RETRY = Update.choose_owner, states._retry


def forward_back(update):
    update.offered_by_ring = b""
    return CHOOSE_OWNER(update)


def forget_and_retry(round_, *arguments):
    round_.set_in_doubt(None)
    RETRY(round_, *arguments)


DUEL = test_owners_that_disagree_neither_lose_nor_repeat_an_increment
SILENT_OWNER = test_a_silent_owner_is_passed_over_until_it_has_proved_fit_for_a_while
MUTANTS = {
    "every change gets the stored ETag": (
        updater, "unstored_version", lambda version, _: version,
        test_waiting_updates_share_a_round_and_only_the_last_etag_matches,
    ),
    "a round takes the default quorum": (
        states, "_strictest_quorum", lambda *_: None,
        test_a_round_needs_its_strictest_quorum_and_then_fails_for_all,
    ),
    "a written round reports a refusal": (Update, "fail", Update.end, DUEL),
    "a retry decides again": (states, "_retry", forget_and_retry, DUEL),
    "a recovering round overwrites anything": (Proposal, "follows", lambda *_: True, DUEL),
    "replicas promise nothing": (Promises, "add", lambda *_: None, DUEL),
    "a newer round counts as an overwrite": (writes, "version_is_of_update", lambda _: False, DUEL),
    "a newer put is a conflict": (
        writes, "version_is_of_update", lambda _: True, lambda: test_a_patch_succeeds_amid_puts(2),
    ),
    "a put gives in to updates": (writes, "version_is_of_update", lambda _: False, test_a_put_outlasts_many_rounds),
    "an unknown update is offered again": (
        dispatch, "DECLINED", (Failure.UNKNOWN,), test_an_update_whose_answer_is_lost_is_not_offered_again,
    ),
    "a declined update fails": (
        dispatch, "DECLINED", (), lambda: test_an_owner_with_a_wrong_clock_fails_no_update(2000),
    ),
    "no owner is doubted": (OutlierDetector, "doubt", lambda *_: None, SILENT_OWNER),
    "one good probe is enough": (outliers, "PASSES_MIN", 1, SILENT_OWNER),
    "load explains no delay": (
        outliers, "LATE_LOADED_ROUND_TRIPS", 1, lambda: test_no_owner_is_passed_over_when_a_load_slows_all_nodes(0.08),
    ),
    "load extends no deadline": (
        outliers, "PROBE_LOADED_S", PROBE_S, lambda: test_no_owner_is_passed_over_when_a_load_slows_all_nodes(0.2),
    ),
    "owners forward back": (Update, "choose_owner", forward_back, SILENT_OWNER),
}  # fmt: skip


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch):
    *change, scenario = MUTANTS[name]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError):
        scenario()
