"""What a restarted node keeps of its state file. Mutants show that the main safeguards are needed."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.support.simulation.cluster import gossip_seeds
from tests.support.simulation.directed import colour_of
from tests.support.simulation.forgetting import reported
from tests.support.simulation.mutants import loses_the_page
from tests.support.simulation.restarts import (
    KEY,
    OTHER,
    forget_deletions,
    is_in_sync,
    read,
    restore_reports,
    saving_cluster,
    start_and_sync,
    state_losses,
    stop_all,
    stop_and_save,
    write,
    write_without,
)
from zephyr.chaos.sim.judges import ledger
from zephyr.chaos.sim.scenarios.cluster_scenarios import log_digest
from zephyr.chaos.sim.scenarios.restart_scenarios import RestartsRun
from zephyr.chaos.sim.world import simulator
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.chaos.values import incompressible
from zephyr.config import SLOTS
from zephyr.node.repair import BackgroundRepair
from zephyr.protocol.events import StopRequested
from zephyr.protocol.model import Failure, FlushRequest, ReadRequest, WriteRequest
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.replication.repair.restore import Restore
from zephyr.replication.repair.saved_pages import SavedPages
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_value
from zephyr.store.watermarks import Watermarks

# --- one node -----------------------------------------------------------------------------------------


def test_a_node_keeps_what_is_unchanged_with_its_time_of_use():
    cluster = saving_cluster()
    write(cluster, OTHER, b"used", quorum="all")
    used_ms = cluster.node("n3").store.uses.last_ms(OTHER)
    stop_and_save(cluster, "n3")
    write(cluster, KEY, b"new")
    start_and_sync(cluster, "n3")
    store = cluster.node("n3").store
    assert restore_reports(cluster) == ["2 values loaded"]
    assert [record_value(store.stored(key_slot(key), key)) for key in (KEY, OTHER)] == [b"new", b"used"]
    assert store.uses.last_ms(OTHER) == used_ms > 0
    assert store.memory.restored_bytes == 0


def deleted_and_forgotten_meanwhile():
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    forget_deletions(cluster, "n2")
    write(cluster, KEY, None, "n2")
    forget_deletions(cluster, "n2")
    start_and_sync(cluster, "n3")
    return read(cluster, KEY), read(cluster, OTHER)


def test_a_deletion_holds_that_the_others_have_forgotten():
    assert deleted_and_forgotten_meanwhile() == (None, b"old")


def test_it_would_not_if_owners_confirmed_what_they_have_forgotten(monkeypatch):
    monkeypatch.setattr(Watermarks, "forget", lambda *_: None)
    assert deleted_and_forgotten_meanwhile() == (b"old", b"old")


@pytest.mark.nightly
def test_no_hint_brings_back_what_was_written_deleted_and_forgotten_meanwhile():
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    write(cluster, KEY, b"new", "n1")
    forget_deletions(cluster, "n2")
    write(cluster, KEY, None, "n2")
    forget_deletions(cluster, "n2")
    start_and_sync(cluster, "n3")
    assert read(cluster, KEY) is None


@pytest.mark.nightly
def test_a_write_that_only_the_saved_node_has_survives():
    cluster = saving_cluster()
    record = write(cluster, b"elsewhere", b"new").version + b"\0new"
    cluster.leave("n3")
    cluster.node("n3").store.apply(key_slot(KEY), KEY, record, cluster.instant().unix_ms)
    stop_and_save(cluster, "n3")
    start_and_sync(cluster, "n3")
    assert read(cluster, KEY) == b"new"


def test_a_flush_holds_that_came_meanwhile():
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    assert cluster.ask("n1", FlushRequest(KEY, write(cluster, b"stamp", None).version, 10.0)).failure is None
    start_and_sync(cluster, "n3")
    assert cluster.node("n3").store.stored(key_slot(KEY), KEY) is None
    assert read(cluster, OTHER) == b"old"


@pytest.mark.nightly
def test_a_file_is_dropped_if_the_clock_of_its_node_was_set_back():
    cluster = saving_cluster(1)
    stop_all(cluster)
    cluster.clock_offsets_ms["n1"] = -30_000
    start_and_sync(cluster, "n1")
    assert read(cluster, KEY) is None
    assert "set back" in restore_reports(cluster)[0]


# --- all nodes ----------------------------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "replicas"), [(1, 3), (2, 2), (3, 1), (4, 3)])
def test_a_full_stop_loses_nothing_but_what_expires(count, replicas):
    cluster = saving_cluster(count, replicas=replicas)
    write(cluster, OTHER, b"brief", ttl_ms=3000)
    stop_all(cluster)
    cluster.wait(3)
    start_and_sync(cluster, *cluster.hosts)
    assert (read(cluster, KEY), read(cluster, OTHER)) == (b"old", None)
    assert not any(cluster.node(node_id).store.memory.restored_bytes for node_id in cluster.hosts)


@pytest.mark.nightly
@pytest.mark.parametrize(("lost", "at_risk"), [(["n1"], []), (["n1", "n2"], [KEY])])
def test_one_file_of_a_full_stop_keeps_a_value_and_its_slot_is_reported_without_a_second(lost, at_risk):
    cluster = saving_cluster()
    stop_all(cluster)
    for node_id in lost:
        del cluster.files[node_id]
    start_and_sync(cluster, *cluster.hosts)
    assert (read(cluster, KEY), reported(cluster, [KEY])) == (b"old", at_risk)


@pytest.mark.nightly
@pytest.mark.parametrize("value", [b"new", None])
def test_a_write_that_one_file_has_beats_the_older_value_of_the_majority(value):
    cluster = saving_cluster()
    write_without(cluster, ["n2", "n3"], value, quorum="1")
    stop_all(cluster)
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) == value


@pytest.mark.nightly
def test_a_deletion_holds_that_one_file_has_missed_and_the_others_have_forgotten():
    cluster = saving_cluster()
    write_without(cluster, ["n3"], None)
    forget_deletions(cluster)
    stop_all(cluster)
    start_and_sync(cluster, *cluster.hosts)
    assert (read(cluster, KEY), read(cluster, OTHER)) == (None, b"old")


def test_files_of_an_earlier_stop_do_not_count():
    cluster = saving_cluster()
    stop_all(cluster)
    earlier = dict(cluster.files)
    start_and_sync(cluster, *cluster.hosts)
    write(cluster, KEY, None, quorum="all")
    forget_deletions(cluster)
    stop_all(cluster)
    cluster.files.update(n1=earlier["n1"], n2=earlier["n2"])
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) is None


def deleted_and_forgotten_before_the_last_node_starts():
    cluster = saving_cluster()
    stop_all(cluster)
    cluster.start_nodes("n1", "n2")
    cluster.wait(3)
    write(cluster, KEY, None)
    forget_deletions(cluster)
    start_and_sync(cluster, "n3")
    return read(cluster, KEY), read(cluster, OTHER)


def test_a_deletion_holds_that_is_forgotten_before_the_files_are_checked():
    assert deleted_and_forgotten_before_the_last_node_starts() == (None, b"old")


def test_a_sole_owner_answers_no_read_before_it_has_stored_its_file(monkeypatch):
    cluster = saving_cluster(1)
    stop_all(cluster)
    monkeypatch.setattr(Restore, "poll", lambda *_: None)
    monkeypatch.setattr(BackgroundRepair, "has_slices", False)
    cluster.start("n1")
    cluster.until(lambda: cluster.node("n1").restore.is_loading)
    assert cluster.ask("n1", ReadRequest(KEY)).failure is Failure.UNAVAILABLE
    node = cluster.node("n1")
    assert node.readiness() == ("loading the state file: 1 pages are left",)
    assert node.status(cluster.instant()).repair.pending_slots == SLOTS
    monkeypatch.undo()
    assert read(cluster, KEY) == b"old"


def test_less_memory_costs_entries_and_is_never_exceeded():
    cluster = saving_cluster(1, memory=8 << 20)
    for number in range(60):
        write(cluster, b"large/%d" % number, incompressible(50_000))
    stop_all(cluster)
    cluster.settings = replace(cluster.settings, memory=2 << 20)
    cluster.start("n1")
    store = cluster.node("n1").store
    assert store.bytes_max // 2 < store.bytes_used <= store.bytes_max
    cluster.until(lambda: is_in_sync(cluster))
    store.check_invariants()
    assert 20 < store.items < 40


@pytest.mark.nightly(but=["none-all-3"])
@pytest.mark.parametrize("load_s", [3, 40])
@pytest.mark.parametrize("stopped", ["n1", "n3", "all", "all-unrecorded"])
@pytest.mark.parametrize("etcd", ["none", "up", "wiped"])
def test_files_that_load_slowly_are_kept(etcd, stopped, load_s):
    cluster = saving_cluster(**({"etcd": (), "join": gossip_seeds(3)} if etcd == "none" else {}))
    cluster_id = cluster.node("n1").record.cluster_id
    hosts = [stopped] if stopped in cluster.hosts else cluster.hosts
    cluster.switch_etcd(is_up=stopped != "all-unrecorded")
    stop_and_save(cluster, *hosts)
    cluster.switch_etcd(is_up=True)
    if etcd == "wiped":
        cluster.etcd.wipe()
    cluster.load_s = load_s
    start_and_sync(cluster, *hosts)
    assert restore_reports(cluster).count("2 values loaded") == len(hosts)
    assert (read(cluster, KEY), cluster.node(hosts[0]).record.cluster_id) == (b"old", cluster_id)


# --- random runs --------------------------------------------------------------------------------------


def red_texts(report):
    return [violation.text for verdict in report.red for violation in verdict.violations]


@pytest.mark.nightly
def test_a_random_run_is_green_and_plays_the_same_again():
    first, second = RestartsRun(3), RestartsRun(3)
    report = first.run()
    assert red_texts(report) == []
    assert {verdict.colour for verdict in report.verdicts} == {"green"}
    assert second.run() == report
    assert log_digest(first.simulation.log) == log_digest(second.simulation.log)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [2701030018, 2701030065], ids=["file-of-an-earlier-stop", "late-handoff"])
def test_the_cluster_reports_a_loss_that_the_ledger_excuses(seed):
    run = RestartsRun(seed)
    assert red_texts(run.run()) == []
    assert any("note data-lost" in line for line in run.simulation.log)


def ledger_after_a_restart(stopped):
    """Restart some of three nodes. If others keep running, they delete all keys meanwhile, and forget that."""
    run = RestartsRun(0, nodes=3)
    keys = ledger.Ledger(run.simulation, SimpleNamespace(choice=max), run._wait_until)  # It asks n3 if that runs.
    run.simulation.start_nodes(*run.ids)
    run.simulation.wait(4)
    keys.fill()
    run._stop(stopped)
    if stopped != run.ids:
        keys._write(dict.fromkeys(ledger.KEYS))
        keys.delete_many()
    run.simulation.restart(*stopped)
    run._wait_for_sync()
    keys.read_back()
    return keys.verdicts()


@pytest.mark.parametrize(
    ("mutant", "check", "stopped"),
    [
        ((Watermarks, "forget", lambda *_: None), "none-revived", ["n3"]),
        ((SavedPages, "take_next", loses_the_page), "none-lost", ["n1", "n2", "n3"]),
    ],
)
def test_the_ledger_is_red_if_files_are_served_unchecked_or_not_at_all(monkeypatch, mutant, check, stopped):
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)  # Hints would bring the deletions.
    assert colour_of(check, ledger_after_a_restart(stopped)) == "green"
    monkeypatch.setattr(*mutant)
    assert colour_of(check, ledger_after_a_restart(stopped)) == "red"


def test_a_node_acknowledges_no_write_while_its_file_is_on_the_disk(monkeypatch):
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    monkeypatch.setattr(simulator, "SPEND_S", 8.0)
    cluster.start("n3")
    cluster.wait(3)
    assert cluster.ask("n1", WriteRequest(KEY, None, quorum="all")).failure is not None
    assert "n3" in cluster.files
    cluster.until(lambda: "n3" not in cluster.files and is_in_sync(cluster))
    write(cluster, KEY, None, quorum="all")


# --- what a node says about its file ------------------------------------------------------------------


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda file: file, ""),
        (lambda file: file[:-1], "truncated"),
        (lambda file: file.replace(b"old", b"odd"), "damaged"),
        (lambda _file: b"something else", "not a state file"),
    ],
    ids=["whole", "short", "damaged", "foreign"],
)
def test_the_status_says_what_loading_has_lost(change, words):
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    cluster.files["n3"] = change(cluster.files["n3"])
    start_and_sync(cluster, "n3")
    assert [words in loss for loss in state_losses(cluster, "n3")] == [True] * bool(words)
    assert state_losses(cluster, "n1") == ()


def test_the_status_says_why_a_file_was_dropped():
    cluster = saving_cluster()
    stop_and_save(cluster, "n3")
    cluster.clock_offsets_ms["n3"] = -100_000
    cluster.start("n3")
    cluster.wait(1)
    [loss] = state_losses(cluster, "n3")
    assert "in the future" in loss


def test_the_timeline_counts_the_values_that_too_few_owners_confirm():
    cluster = saving_cluster(restart_grace=1.0, lease_ttl=3.0, evict_after=1.0)
    stop_and_save(cluster, "n3")
    cluster.until(lambda: cluster.is_serving(["n1", "n2"]))
    write(cluster, KEY, None)
    forget_deletions(cluster)
    start_and_sync(cluster, "n3")
    [line] = [line for line in cluster.log if " note values-dropped " in line]
    assert "n3 1 values were dropped, because too few owners confirm them" in line


@pytest.mark.nightly
def test_a_forced_stop_includes_a_member_without_a_state_folder(monkeypatch):
    settings_of = Simulation.settings_of

    def without_folder(simulation, node_id):
        return replace(settings_of(simulation, node_id), state_dir="" if node_id == "n2" else "state")

    monkeypatch.setattr(Simulation, "settings_of", without_folder)
    cluster = saving_cluster()
    assert cluster.node("n1").stop_refusal_reason()
    assert not cluster.node("n1").stop_refusal_reason(force=True)
    cluster.order("n1", StopRequested(force=True))
    cluster.until(lambda: not any(map(cluster.is_running, cluster.hosts)))
    for node_id in cluster.hosts:
        cluster.crash(node_id)
    assert sorted(cluster.files) == ["n1", "n3"]
    start_and_sync(cluster, *cluster.hosts)
    assert read(cluster, KEY) == b"old"


class OnlyFileOfN1(RestartsRun):
    """Each stop wipes etcd, and leaves no state file but that of n1, which returns after the others have served."""

    def _episode(self):
        simulation, (late, *early) = self.simulation, self.ids
        self._ledger.fill()
        self._stop(self.ids)
        simulation.fault("etcd", (), simulation.now_s, simulation.now_s, "wiped")
        self._wipe_etcd()
        for node_id in early:
            del simulation.files[node_id]
            self._note_lost_file(node_id)
            self._start(node_id)
        self._note_lost_file(late)
        self._go_on_without([late], early)
        self._change_keys()
        self._start(late)
        self._wait_for_sync()
        self._ledger.read_back()
        self._ledger.check_reports()


@pytest.mark.nightly
def test_the_ledger_knows_a_cluster_that_is_founded_after_a_wipe_while_its_last_member_stays_away(monkeypatch):
    monkeypatch.setattr(f"{RestartsRun.__module__}.EPISODES", 1)
    run = OnlyFileOfN1(3)
    assert red_texts(run.run()) == []
    assert any("by n2: no node knew a ring" in line for line in run.simulation.log)
