"""Rounds of updates and unfit owners on whole nodes, and a mutant for each of their rules."""

import pytest

from tests.support.replication.peers import mark_unfit, unfit_peers
from tests.support.replication.replicas import at, build, sends
from tests.support.simulation.cluster import IDS
from tests.support.simulation.directed import hold_calls
from tests.support.simulation.replication import owners_of, stored_value
from tests.support.simulation.updates import KEY, KeyClient, increment, passed_over
from zephyr.chaos.sim.clients.update_client import UpdateClient, _Increment
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.world.network import Path, Uniform
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import LoopWorked
from zephyr.protocol.model import UNANSWERED, Condition, Failure, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.protocol.peer import Operation, Status
from zephyr.replication import writes
from zephyr.replication.paxos import dispatch, outliers, states
from zephyr.replication.paxos.dispatch import Update
from zephyr.replication.paxos.outliers import PASSES_MIN, PROBE_S, OutlierDetector
from zephyr.replication.paxos.promises import Promises
from zephyr.replication.paxos.proposal import Proposal
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record, record_value
from zephyr.updates import updater
from zephyr.updates.codec import encode_outcome


def test_waiting_updates_share_a_round_and_only_the_last_etag_matches():
    client = KeyClient()
    outcomes = client.together(client.first, *[increment()] * 20)
    assert [int(record_value(outcome.record)) for outcome in outcomes] == [*range(1, 21)]
    assert client.updates(client.first).proposer.round_count == 1
    swaps = [increment(conditions=(Condition(True, (outcome.version,)),)) for outcome in outcomes]
    failures = [outcome.failure for outcome in client.together(client.first, *swaps, swaps[-1])]
    assert failures == [Failure.PRECONDITION] * 19 + [None, Failure.PRECONDITION]


def test_a_round_needs_its_strictest_quorum_and_then_fails_for_all():
    client = KeyClient()
    client.cluster.tcp_stalled[client.third] = True
    unmet = increment(conditions=(Condition(False, ()),))
    outcomes = client.together(client.first, increment(), increment(quorum="all"), unmet, wait_s=2.1)
    assert [outcome.failure for outcome in outcomes] == [Failure.UNKNOWN] * 3


def test_an_impossible_quorum_or_a_missed_deadline_fails_only_its_own_update():
    client = KeyClient()
    in_long_round = increment(4, quorum="quorum")  # A short one would have sent all before that deadline.
    outcomes = client.together(client.first, increment(1, quorum="4"), increment(2, timeout_s=0.0001), in_long_round)
    assert [outcome.failure for outcome in outcomes] == [Failure.UNAVAILABLE, Failure.UNAVAILABLE, None]
    assert client.value() == 4


@pytest.mark.nightly
def test_a_patch_succeeds_amid_puts():
    client = KeyClient()
    cluster = client.cluster
    client.keep_sending(IDS, WriteRequest(KEY, b"1"), 0.002)
    cluster.wait(0.05)
    patch = UpdateRequest(KEY, "expire", ttl_ms=60_000)
    for node_id in IDS * 4:
        assert cluster.ask(node_id, patch).failure is None


@pytest.mark.nightly
def test_a_put_outlasts_many_rounds():
    client = KeyClient()
    cluster = client.cluster

    def promise():
        for owner in map(cluster.node, owners_of(cluster, KEY)):
            ahead = owner.clock.stamp_update(cluster.instant().unix_ms + 200)
            owner.coordinator.replica._promises.add(KEY, ahead)

    for step in range(300):
        cluster.at(cluster.now_s + step * 0.0002, promise)
    assert cluster.ask(client.outsider, WriteRequest(KEY, b"1")).failure is None
    assert [stored_value(cluster, owner, KEY) for owner in owners_of(cluster, KEY)].count(b"1") >= 2


@pytest.mark.nightly
def test_owners_that_disagree_neither_lose_nor_repeat_an_increment():
    client = KeyClient()
    for node_id in IDS:
        mark_unfit(client.updates(node_id), *{*IDS} - {node_id})
    bursts, now_s = UpdateClient(client.cluster), client.cluster.now_s
    for number in range(300):
        bursts.start(now_s + number * 0.008, now_s + number * 0.008 + 0.001)
    client.cluster.wait(5)
    for verdict in bursts.verdicts(lambda *_: True):
        assert verdict.violations == []
        assert verdict.judged > 100


class Duel(KeyClient):
    """The first two owners both run rounds, and read the third. The checks of the random runs judge them."""

    def __init__(self):
        super().__init__()
        mark_unfit(self.updates(self.first), self.second)
        mark_unfit(self.updates(self.second), self.first)
        self.checks = UpdateClient(self.cluster)

    def hold_writes(self, caller, *owners):
        return hold_calls(
            self.cluster, caller, lambda call: call.operation == Operation.WRITE and call.node_id in owners
        )

    def count(self, node_id, quorum="quorum"):
        [counter] = self.checks._counters
        request = increment(4 ** len(counter), quorum=quorum)
        counter.append(_Increment(request.step, self.cluster.now_s, self.cluster.submit(node_id, request), None))
        self.cluster.wait(0.05)

    def judge_after(self, *releases):
        for release in releases:
            release()
            self.cluster.wait(0.1)
        self.count(self.first)
        assert {verdict.colour for verdict in self.checks.verdicts(lambda *_: True)} == {"green"}


def test_of_two_rounds_that_have_read_the_same_record_only_one_builds_on_it():
    duel = Duel()
    releases = [duel.hold_writes(owner, *IDS) for owner in (duel.first, duel.second)]
    duel.count(duel.first)
    duel.count(duel.second)
    duel.judge_after(*releases)


def test_a_round_that_a_rival_has_built_on_is_neither_repeated_nor_refused():
    duel = Duel()
    release = duel.hold_writes(duel.first, duel.second)
    duel.count(duel.first, "all")
    duel.count(duel.second)
    duel.judge_after(release)


def test_a_round_that_a_put_overtakes_succeeds_without_a_retry():
    client = KeyClient()
    cluster = client.cluster
    release = hold_calls(
        cluster, client.first, lambda call: call.operation == Operation.WRITE and call.node_id == client.second
    )
    counted = cluster.submit(client.first, increment(quorum="all"))
    cluster.wait(0.05)
    assert cluster.ask(client.outsider, WriteRequest(KEY, b"7", quorum="all")).failure is None
    release()
    assert (cluster.finish(counted).failure, client.value()) == (None, 7)
    assert client.updates(client.first).proposer.retry_count == 0


def test_an_owner_that_restarts_between_the_phases_lets_no_two_rounds_build_on_one_record():
    client = KeyClient()
    cluster = client.cluster
    slow, restarted, rival = client.first, client.second, client.third
    cluster.ask(slow, increment(quorum="all"), wait_s=0.3)
    cluster.cut(slow, rival)
    mark_unfit(client.updates(rival), slow, restarted)
    rounds, other_bytes = client.updates(slow).proposer, 1 << 40
    rounds.waits.reserve(other_bytes)  # The round waits for room after its first phase.
    late = cluster.submit(slow, increment())
    cluster.wait(0.2)
    counts = [cluster.ask(rival, increment())]
    cluster.crash(restarted)
    cluster.copy_s = 1.0
    cluster.wait(0.3)
    cluster.start(restarted)
    cluster.wait(0.7)
    assert late not in cluster.outcomes
    rounds.waits.release(other_bytes)
    cluster.submit(slow, ReadRequest(b"another key"))  # It ends the turn.
    cluster.wait(2)
    counts = [record_value(outcome.record) for outcome in (*counts, cluster.outcome(late)) if outcome.failure is None]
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
    replica = simulation.node("n1").coordinator.replica
    assert replica.write(key_slot(KEY), KEY, record, simulation.instant("n1")).applied is is_stored


@pytest.mark.nightly
@pytest.mark.parametrize(("quorum", "failure"), [("all", Failure.UNKNOWN), (None, None)], ids=["alone", "witnessed"])
def test_an_update_whose_answer_is_lost_is_not_offered_again(quorum, failure):
    client = KeyClient()
    cluster = client.cluster
    result = cluster.submit(client.outsider, increment(quorum=quorum))
    cluster.until(lambda: stored_value(cluster, client.second, KEY) == b"1")
    for call_id in [*cluster.node(client.outsider).calls._open]:
        cluster._return(cluster.nodes[client.outsider], call_id, (UNANSWERED, ("connection reset",)))
    cluster.wait(0.5)
    assert (cluster.outcome(result).failure, client.value()) == (failure, 1)


@pytest.mark.nightly
@pytest.mark.parametrize("offset_ms", [-2000, 2000])
def test_an_owner_with_a_wrong_clock_fails_no_update(offset_ms):
    client = KeyClient()
    client.cluster.clock_offsets_ms[client.first] = offset_ms
    for number in range(30):
        assert client.cluster.ask((client.outsider, client.third)[number % 2], increment(), wait_s=0.5).failure is None
        assert number < 10 or client.unfit() == [client.first]
    assert client.value() == 30


def test_a_silent_owner_is_passed_over_until_it_has_proved_fit_for_a_while():
    client = KeyClient()
    cluster = client.cluster
    for passes in (PASSES_MIN, 2 * PASSES_MIN, 4 * PASSES_MIN):
        cluster.tcp_stalled[client.first] = True
        without_witnesses = increment(quorum="1")  # No takeover hides the silence.
        assert cluster.ask(client.outsider, without_witnesses, wait_s=2.1).failure is Failure.UNKNOWN
        assert cluster.ask(client.outsider, increment(), wait_s=2.1).failure is None
        cluster.tcp_stalled.clear()
        cluster.wait((PASSES_MIN - 1) * PROBE_S)
        assert client.unfit() == [client.first]
        cluster.wait(2 * PROBE_S)
        assert client.unfit() == []
        assert client.updates(client.outsider).context.peers.of(client.first).probes.passes == passes
    assert client.value() == 3
    assert client.updates(client.second).proposer.update_count == 3


def test_an_update_without_witnesses_ends_when_its_owner_is_declared_dead():
    client = KeyClient()
    cluster = client.cluster
    cluster.stop(client.first)
    result = cluster.submit(client.outsider, increment(timeout_s=60, quorum="1"))
    cluster.until(lambda: client.updates(client.outsider).context.peers.of(client.first).is_unreachable, 60, poll_s=0.1)
    cluster.wait(0.3)
    assert cluster.outcome(result).failure is Failure.UNKNOWN
    assert "is dead" in cluster.outcome(result).detail


def count_during_stalls(client, stalls, stall_s, period_s):
    """Count every 25 ms while the first owner stalls. Return for each increment whether it ended within that time."""
    cluster = client.cluster
    results, prompt = [], []
    for number in range(stalls):
        cluster.at(cluster.now_s + number * period_s, lambda: cluster.pause(client.first, stall_s))
    for number in range(round(stalls * period_s / 0.025)):
        cluster.submit(client.outsider, WriteRequest(b"other-%d" % number, b""))
        results.append(cluster.submit(client.outsider, increment()))
        cluster.wait(0.025)
        prompt.append(results[-1] in cluster.outcomes)
    return prompt


@pytest.mark.nightly
@pytest.mark.parametrize("period_s", [0.25, 0.29])
def test_an_owner_that_gets_the_cpu_in_short_bursts_is_passed_over(period_s):
    client = KeyClient()
    client.cluster.set_path(Path(Uniform(0.0002, 0.004)))  # The next owner has no fast path, and needs six hops.
    prompt = count_during_stalls(client, 36, period_s - 0.02, period_s)
    assert not any(prompt[:5])
    assert all(prompt[200:])
    client.cluster.wait((PASSES_MIN + 2) * PROBE_S)
    assert client.unfit() == []


@pytest.mark.nightly
def test_an_owner_that_is_late_because_it_is_busy_is_not_passed_over():
    client = KeyClient()
    cluster = client.cluster
    cluster.node(client.first).handle(LoopWorked(0.9), cluster.instant())
    count_during_stalls(client, 30, 0.18, 0.2)
    assert passed_over(client) == []
    cluster.node(client.first).handle(LoopWorked(0.1), cluster.instant())
    count_during_stalls(client, 30, 0.18, 0.2)
    assert client.unfit() == [client.first]


@pytest.mark.nightly
@pytest.mark.parametrize("turn_s", [0.08, 0.2])
def test_no_owner_is_passed_over_when_a_load_slows_all_nodes(turn_s):
    client, results = KeyClient(), []
    cluster = client.cluster
    rng = cluster.rng

    def turn(node_id):
        stall_s = rng.expovariate(2 / turn_s) % turn_s + turn_s / 2
        cluster.pause(node_id, stall_s)
        cluster.at(cluster.now_s + stall_s + 0.0001, lambda: turn(node_id))

    for node_id in IDS:
        turn(node_id)
    for _ in range(100):
        for node_id in IDS * 3:
            request = UpdateRequest(b"%d" % rng.randrange(20), "increment", step=1, timeout_s=10)
            results.append(cluster.submit(node_id, request))
        cluster.wait(0.08)
    cluster.wait(4)
    assert passed_over(client) == []
    assert {cluster.outcome(result).failure for result in results} == {None}


@pytest.mark.parametrize("took_s", [0.5, 1.2], ids=["late", "beyond the usual deadline"])
def test_slow_probes_pass_while_the_other_peers_are_slow_too(took_s):
    coordinator = build("n1", "n2", "n3")
    coordinator.latencies.usual_s = lambda **_: 0.1
    coordinator.latencies.farthest_s = lambda: 0.005
    detector = coordinator.updates.outliers
    for second in range(0, 3 * outliers.LATE_MAX, 3):
        detector.poll(at(second))
        detector.mark_degraded("n2", at(second))
        [probe, _ask_busy] = sends(coordinator.end_turn(at(second)))
        detector.poll(at(second + took_s))
        coordinator.replied(probe.call_id, Status.OK, encode_outcome(Outcome()).encode(), at(second + took_s))
        assert not unfit_peers(coordinator)


@pytest.mark.nightly
def test_an_owner_is_not_passed_over_for_rare_stalls():
    client = KeyClient()
    count_during_stalls(client, 4, 0.3, 2)
    assert passed_over(client) == []


def test_an_owner_is_not_blamed_for_a_quorum_that_another_one_delays():
    client = KeyClient()
    client.cluster.tcp_stalled[client.third] = True
    assert client.cluster.ask(client.outsider, increment(quorum="all"), wait_s=2.1).failure is Failure.UNKNOWN
    assert client.unfit() == []


# --- mutants ------------------------------------------------------------------------------------------

CHOOSE_OWNER, RETRY = Update.choose_owner, states._retry


def forward_back(update, now):
    update.forwarded_by_ring = b""
    return CHOOSE_OWNER(update, now)


def forget_and_retry(round_, *arguments):
    round_.set_in_doubt(None)
    RETRY(round_, *arguments)


SAME_BASE = test_of_two_rounds_that_have_read_the_same_record_only_one_builds_on_it
BUILT_ON = test_a_round_that_a_rival_has_built_on_is_neither_repeated_nor_refused
SLOW_PROBES = test_slow_probes_pass_while_the_other_peers_are_slow_too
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
    "a written round reports a refusal": (Update, "fail", Update.end, BUILT_ON),
    "a retry decides again": (states, "_retry", forget_and_retry, BUILT_ON),
    "a recovering round overwrites anything": (Proposal, "follows", lambda *_: True, BUILT_ON),
    "replicas promise nothing": (Promises, "add", lambda *_: None, SAME_BASE),
    "a newer round counts as an overwrite": (writes, "version_is_of_update", lambda _: False, SAME_BASE),
    "a newer put is a conflict": (
        writes, "version_is_of_update", lambda _: True,
        test_a_round_that_a_put_overtakes_succeeds_without_a_retry,
    ),
    "a put gives in to updates": (writes, "version_is_of_update", lambda _: False, test_a_put_outlasts_many_rounds),
    "an unknown update is offered again": (
        Update, "lose_forward", lambda update, _owner, _unknown, now: update.start(now),
        lambda: test_an_update_whose_answer_is_lost_is_not_offered_again(None, None),
    ),
    "a declined update fails": (
        dispatch, "DECLINED", (), lambda: test_an_owner_with_a_wrong_clock_fails_no_update(2000),
    ),
    "no owner is degraded": (OutlierDetector, "mark_degraded", lambda *_: None, SILENT_OWNER),
    "one good probe is enough": (outliers, "PASSES_MIN", 1, SILENT_OWNER),
    "load explains no delay": (outliers, "LATE_LOADED_ROUND_TRIPS", 1, lambda: SLOW_PROBES(0.5)),
    "load extends no deadline": (outliers, "PROBE_LOADED_S", PROBE_S, lambda: SLOW_PROBES(1.2)),
    "owners forward back": (Update, "choose_owner", forward_back, SILENT_OWNER),
}  # fmt: skip


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch):
    *change, scenario = MUTANTS[name]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError):
        scenario()
