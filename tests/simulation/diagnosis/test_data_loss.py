"""The cluster reports the data that it has lost, and nothing else."""

from dataclasses import replace

import pytest

from zephyr.chaos.sim.clients.full_cache import ROOM, VALUE, full_settings
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.operations.play import Play
from zephyr.chaos.sim.operations.steps import parse_sequence
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case
from zephyr.chaos.sim.scenarios.loss_scenarios import LossCluster, LossRun, run_case
from zephyr.protocol.events import SilentEvictionRequested
from zephyr.protocol.loss_report import RETENTION_MS, slot_share
from zephyr.protocol.model import FlushRequest, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.redis.requests import request_for
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.replication.loss import audit
from zephyr.replication.repair.cleanup import SlotCleanup
from zephyr.ring.slots import key_slot
from zephyr.store.state_file import StateReader


def started(count, settings=SETTINGS, **changes):
    cluster = LossCluster(1, count, replace(settings, **changes))
    cluster.heal()
    cluster.write_to_majorities()
    return cluster


def restart(cluster, *node_ids):
    cluster.kill(node_ids)
    cluster.heal()


def remove(cluster, *node_ids):
    cluster.kill(node_ids)
    cluster.until(cluster.is_healed)


def status(cluster, later_ms=0):
    now = cluster.simulation.instant()
    return cluster.nodes()[0].status(type(now)(now.monotonic_s, now.unix_ms + later_ms)).data_loss


def drop_calls(cluster, monkeypatch, *operations):
    passes = cluster.simulation._passes
    monkeypatch.setattr(cluster.simulation, "_passes", lambda a, b, op=0: op not in operations and passes(a, b, op))


@pytest.mark.parametrize("fault", [remove, restart])
@pytest.mark.parametrize("etcd", [SETTINGS.etcd, pytest.param((), marks=pytest.mark.nightly)], ids=["etcd", "no-etcd"])
def test_three_of_five_lose_the_slots_that_only_they_had_and_each_node_logs_it_once(fault, etcd):
    cluster, victims = started(5, etcd=etcd), ("n3", "n4", "n5")
    assert cluster.reports() == ()
    lost, affected = cluster.slots_with(victims, 3), cluster.slots_with(victims, 2)
    fault(cluster, *victims)
    [report] = cluster.reports()
    assert (report.nodes, report.lost, report.affected) == (victims, lost, affected)
    assert {report.state_of(key_slot(key)) for key in cluster.take_lost()} == {"lost", "at-risk"}
    cluster.wait(3)
    for node in cluster.nodes():
        assert [entry.detail for entry in node.timeline if entry.kind == "data-lost"] == [report.summary()]
    assert status(cluster, RETENTION_MS - 60_000).reports == (report,)
    assert status(cluster, RETENTION_MS).reports == ()


def test_one_loss_after_another_is_no_loss_down_to_the_last_node():
    cluster = started(3)
    for node_id in ("n3", "n2"):
        cluster.kill([node_id])
        assert not status(cluster).is_assessed
        cluster.until(cluster.is_healed)
    assert (cluster.reports(), cluster.take_lost()) == ((), set())


def test_the_survivor_of_three_may_have_lost_writes_although_it_fetches_nothing():
    cluster = started(3)
    remove(cluster, "n2", "n3")
    [report] = cluster.reports()
    assert (report.nodes, report.lost, slot_share(report.at_risk)) == (("n2", "n3"), 0, 1)
    assert cluster.take_lost()


@pytest.mark.parametrize(
    ("old", "new"),
    [("n1", "n1"), ("n1 n2 n3", "n1 n2 n3"), ("n1 n2", "n3 n4")],
)
def test_a_crash_of_all_nodes_loses_everything_even_in_the_first_ring(old, new):
    cluster = started(len(old.split()))
    assert cluster.nodes()[0].record.number == 1
    cluster.ids = new.split()
    cluster.kill(old.split())
    if old != new:  # Nobody has seen the exits, so the new nodes are outvoted.
        cluster.start_all()
        reconciler = cluster.nodes()[0].reconciler
        cluster.until(lambda: reconciler.announced_outvoted and not reconciler.any_eviction_refusal_reason())
        cluster.simulation.order(cluster.ids[0], SilentEvictionRequested())
    cluster.heal()
    [report] = cluster.reports()
    assert (report.nodes, slot_share(report.lost)) == (tuple(old.split()), 1)


def test_without_etcd_restarted_owners_are_empty_although_they_founded_a_ring_of_their_own():
    cluster = started(3, etcd=())
    cluster.simulation.pause("n1", 3)
    cluster.kill(["n2", "n3"])
    cluster.start_all()
    cluster.wait(2.9)
    assert [node.record.ids for node in cluster.nodes()] == [("n2", "n3")] * 2
    cluster.wait(1)
    cluster.heal()
    assert [report.nodes for report in cluster.reports()] == [("n2", "n3")]


def test_no_node_rules_out_a_loss_on_the_word_of_a_process_that_has_died():
    cluster = started(5)
    assert cluster.reports() == ()
    cluster.simulation.copy_s = 1.0
    cluster.kill(["n4", "n5"])
    cluster.start_all()
    for _ in range(60):
        cluster.wait(0.05)
        assert all(node.status(cluster.simulation.instant()).data_loss[:2] != ((), True) for node in cluster.nodes())


def test_a_stop_of_all_nodes_without_state_folders_loses_everything():
    cluster = started(3)
    cluster.stop(cluster.ids)
    cluster.heal()
    assert [slot_share(report.lost) for report in cluster.reports()] == [1]


def test_a_report_needs_no_etcd_and_outlasts_a_full_stop_and_the_processes_that_made_it():
    cluster = started(3, state_dir="state")
    cluster.switch_etcd(is_up=False)
    restart(cluster, "n2", "n3")
    [report] = cluster.reports()
    cluster.stop(cluster.ids)
    cluster.switch_etcd(is_up=True)
    cluster.heal()
    for node_id in cluster.ids:
        restart(cluster, node_id)
    assert cluster.reports() == (report,)


def test_a_finding_survives_with_the_copies_that_were_made_after_it(monkeypatch):
    cluster = started(3)
    drop_calls(cluster, monkeypatch, Operation.LOSSES)
    restart(cluster, "n2", "n3")
    for node_id in ("n2", "n3", "n2"):
        restart(cluster, node_id)
    monkeypatch.undo()
    cluster.wait(3)
    assert [slot_share(report.at_risk) for report in cluster.reports()] == [1]


def after_a_full_stop_without_the_files_of(*node_ids):
    cluster = started(3, state_dir="state")
    cluster.stop(cluster.ids)
    for node_id in node_ids:
        del cluster.simulation.files[node_id]
    cluster.heal()
    return cluster


def test_one_file_that_is_missing_after_a_full_stop_loses_nothing():
    cluster = after_a_full_stop_without_the_files_of("n3")
    assert (cluster.reports(), cluster.take_lost()) == ((), set())


def test_two_missing_files_lose_the_writes_that_only_they_had():
    cluster = after_a_full_stop_without_the_files_of("n2", "n3")
    [report] = cluster.reports()
    assert report.nodes == ("n2", "n3")
    assert {report.state_of(key_slot(key)) for key in cluster.take_lost()} == {"at-risk"}


def test_a_full_stop_that_cuts_a_hand_over_short_loses_no_write_of_the_dead_owner():
    cluster = started(3, state_dir="state")
    cluster.simulation.copy_s = 30.0
    cluster.kill([cluster.ids.pop()])
    cluster.until(lambda: cluster.nodes()[0].record.step == "copy")
    cluster.stop(cluster.ids)
    reader = StateReader(lambda *_: True, lambda *_: None)
    reader.feed(cluster.simulation.files["n1"])
    assert reader.departure.completeness
    cluster.simulation.copy_s = 0.0
    cluster.heal()
    assert (cluster.reports(), cluster.take_lost()) == ((), set())


@pytest.mark.parametrize("replicas", [1, 2])
def test_owners_that_were_only_cut_off_turn_lost_into_may_have_only_with_one_replica(replicas):
    cluster = started(5, replicas=replicas)
    cluster.split(["n4", "n5"])
    cluster.until(lambda: status(cluster).is_assessed and status(cluster).reports)
    [before] = status(cluster).reports
    cluster.split([])
    cluster.heal()
    [after] = cluster.reports()
    assert before.lost
    assert (after.lost, after.affected) == (0 if replicas == 1 else before.lost, before.affected)


@pytest.mark.parametrize("end", [LossCluster.kill, LossCluster.stop])
def test_a_removed_node_that_takes_over_a_deserted_ring_empties_its_slots(end):
    cluster = started(3)
    cluster.split(["n3"])
    cluster.until(lambda: (cluster.nodes()[0].record.ids, cluster.nodes()[0].record.step) == (("n1", "n2"), "settled"))
    cluster.write_to_majorities()
    end(cluster, ["n1", "n2"])
    cluster.split([])
    cluster.until(cluster.is_healed)
    assert cluster.take_lost()
    assert [(it.nodes, slot_share(it.lost)) for it in cluster.reports()] == [(("n1", "n2"), 1)]


@pytest.mark.smoke
def test_a_sole_owner_that_wakes_in_a_deserted_ring_lacks_the_writes_to_its_own_slots_too():
    cluster = started(2, replicas=1)
    cluster.simulation.pause("n2", 20)
    cluster.until(lambda: (cluster.nodes()[0].record.ids, cluster.nodes()[0].record.step) == (("n1",), "settled"))
    cluster.write_to_majorities()
    cluster.stop(["n1"])
    cluster.until(lambda: cluster.nodes() and cluster.is_healed())
    [report] = cluster.reports()
    assert {report.state_of(key_slot(key)) for key in cluster.take_lost()} == {"lost", "at-risk"}


def test_an_owner_for_which_a_hand_over_did_not_wait_is_no_reason_to_report_the_next_death():
    cluster = started(3)
    cluster.simulation.copy_s = 0.2  # The comparison at the restart of n3 comes too early.
    cluster.kill(["n1"])
    cluster.wait(3)
    cluster.simulation.pause("n3", 60)
    cluster.until(lambda: cluster.nodes()[0].record.ids == ("n2", "n3"))
    cluster.wait(1)
    cluster.kill(["n3"])
    cluster.simulation.start("n3")
    cluster.until(cluster.is_healed)
    cluster.wait(1)
    cluster.heal()
    reports = cluster.reports()
    remove(cluster, "n1")
    assert cluster.reports() == reports


@pytest.mark.parametrize("victims", [("n3",), ("n2", "n3")])
def test_draining_nodes_that_take_over_count_as_the_owners_that_they_were(victims):
    cluster = started(3)
    cluster.simulation.copy_s = 1.0
    for node_id in ("n1", "n2"):
        cluster.simulation.drain(node_id, "n1", is_drained=True)
    cluster.until(lambda: cluster.nodes()[0].record.ids == ("n3",))
    cluster.kill(victims)
    cluster.simulation.copy_s = 0.0
    cluster.until(lambda: "n1" in cluster.nodes()[0].record.ids)
    assert [(it.nodes, slot_share(it.at_risk)) for it in cluster.reports()] == [(victims, 1)] * (len(victims) - 1)
    assert len(victims) > 1 or not cluster.take_lost()


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_slot_that_returns_to_a_former_owner_is_lost_only_if_that_has_dropped_it(is_dropped, monkeypatch):
    cluster = started(1, replicas=1)
    keys = cluster.acknowledged()
    if not is_dropped:
        monkeypatch.setattr(SlotCleanup, "ring_changed", lambda *_, **__: None)  # As if the ring never rested.
    cluster.ids.append("n2")
    cluster.heal()
    moved = {key for key in keys if cluster.nodes()[0].ring.owners(key_slot(key)) == ("n2",)}
    remove(cluster, "n2")
    [report] = cluster.reports()
    assert {report.state_of(key_slot(key)) for key in moved} == {"lost" if is_dropped else "at-risk"}
    assert cluster.take_lost() & keys == (moved if is_dropped else set())


@pytest.mark.parametrize(("quorum", "victims", "count"), [("1", ["n3"], 1), ("all", ["n2", "n3"], 0)])
def test_the_write_quorum_of_the_cluster_decides_how_many_owners_it_can_lose(quorum, victims, count):
    cluster = started(3, write_quorum=quorum)
    restart(cluster, *victims)
    assert len(cluster.reports()) == count


def test_a_slot_is_not_safe_before_the_members_of_its_large_collections_have_arrived(monkeypatch):
    cluster, words = started(3), [b"%d" % number for number in range(2000)]
    for fields in (words, [b"the head has", b"only the last change"]):
        cluster.simulation.submit("n1", request_for(b"large", [[b"hset", b"large", *fields]], SETTINGS.value_max))
        cluster.wait(1)
    drop_calls(cluster, monkeypatch, Operation.PULL_BODY, Operation.PULL_SNAPSHOT)
    for node_id in ("n2", "n3"):
        cluster.kill([node_id])
        cluster.start_all()
        cluster.wait(1.5)
    monkeypatch.undo()
    assert [report.affected for report in cluster.reports()] == [1 << key_slot(b"large")]


@pytest.mark.nightly(but=["remove-", "restart-room"])
@pytest.mark.parametrize(("fault", "relief"), [(restart, ""), (remove, ""), (restart, "room"), (restart, "turnover")])
def test_one_death_may_lose_data_while_copies_are_left_out(fault, relief):
    cluster = started(5, full_settings(SETTINGS))

    def fill(prefix):
        for number in range(6 * ROOM):
            cluster.simulation.submit("n1", WriteRequest(b"%s-%d" % (prefix, number), VALUE))
            cluster.wait(0.002)

    fill(b"filler")
    remove(cluster, cluster.ids.pop())
    assert any(node.rebalancing.transfers.left_out for node in cluster.nodes())
    assert cluster.reports() == ()
    if relief == "turnover":
        fill(b"later")
    elif relief == "room":
        version = cluster.nodes()[0].clock.stamp(cluster.simulation.instant().unix_ms)
        cluster.simulation.submit("n1", FlushRequest(b"filler", version, 5))
        cluster.wait(2 * INTERVAL_MAX_S)
    fault(cluster, "n4")
    assert [(it.nodes, it.lost) for it in cluster.reports()] == ([] if relief else [(("n4",), 0)])


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [*range(1, 7), pytest.param(100, id="a-source-dies-within-a-page")])
def test_the_reports_of_a_random_run_match_its_losses(seed):
    assert run_case(Case("losses", seed=seed, nodes=3 + seed % 3)).failure == ""


class KillEpisode(LossRun):
    """The episode of a random run in which nodes die at once, for chosen ones of three."""

    def __init__(self, victims):
        LossCluster.__init__(self, 1, 3)
        self._has_etcd, self._owners = True, 3
        self._some = lambda _at_most: self.ids[:victims]
        self._wait_a_gap = lambda: None

    def run(self):
        self.heal()
        self.write_to_majorities()
        self._kill_at_once()


@pytest.mark.nightly(but=["2-at-risk-intact"])
@pytest.mark.parametrize(
    ("victims", "verdict", "wrong"), [(2, "at-risk", "intact"), (3, "lost", "at-risk"), (1, "intact", "at-risk")]
)
def test_the_checks_of_random_runs_catch_a_wrong_verdict(victims, verdict, wrong, monkeypatch):
    def mutant(*arguments, judge=audit.judge, **options):
        found = judge(*arguments, **options)
        return wrong if found == verdict else found

    KillEpisode(victims).run()
    monkeypatch.setattr(audit, "judge", mutant)
    monkeypatch.setattr(audit.LossAudit, "note_emptied", lambda *_, **__: None)  # It would correct a verdict too.
    with pytest.raises(AssertionError, match=r"lost other slots|hurt others"):
        KillEpisode(victims).run()


def test_the_loss_of_a_cluster_that_a_stranger_has_founded_is_not_reported_in_the_real_one():
    sequence = parse_sequence("4-no-etcd stop add kill:n5 start-all")
    play = Play(sequence.cluster)
    settings = play.world.settings
    play.play(sequence.steps[:1])
    play.world.settings = replace(settings, join=())  # With its seeds, the stranger would wait for them.
    play.play(sequence.steps[1:3])
    play.reach("settled")
    play.world.settings = settings
    play.act(sequence.steps[3])
    play.reach("settled")
    play.finish()
    assert any("n5 note data-lost" in line for line in play.world.log)
    assert [node.rebalancing.audit.log.reports for node in play.world.running().values()] == [()] * 5
