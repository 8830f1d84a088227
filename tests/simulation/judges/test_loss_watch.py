"""Which faults the judge of lost keys takes for an excuse, for which keys and how long, and which reports it wants."""

import pytest

from tests.support.simulation.cluster import gossip_seeds, start_cluster
from zephyr.chaos.checks.excuses import Excuse
from zephyr.chaos.sim.loss_watch import LossWatch
from zephyr.chaos.sim.loss_watch.copies import Copies
from zephyr.chaos.sim.loss_watch.sync_state import SyncState, is_emptied
from zephyr.chaos.sim.scenarios.loss_scenarios import LossCluster
from zephyr.protocol.events import Stop
from zephyr.protocol.loss_report import LossReport, slot_set
from zephyr.protocol.model import WriteRequest
from zephyr.ring.slots import key_slot

KEYS = [b"key-%d" % number for number in range(12)]
IDS = ["n1", "n2", "n3"]
BRISK = {"lease_ttl": 3.0, "evict_after": 1.0}


def watched(count=3, state_dir="state", at="n3", **settings):
    cluster = start_cluster(count, state_dir=state_dir, **settings)
    watch = LossWatch(cluster)
    watch.look()
    write(cluster, watch, b"old", at=at)
    return cluster, watch


def write(cluster, watch, value, keys=KEYS, at="n3"):
    versions = {key: cluster.ask(at, WriteRequest(key, value)).version for key in keys}
    cluster.wait(0.05)
    for key, version in versions.items():
        watch.note_write(Copies(key, version, value))
    watch.follow()


def until(cluster, watch, condition):
    cluster.until(lambda: watch.look() or condition(), poll_s=0.01)


def misses(watch):
    watch.follow()
    return {key: excuses for key in KEYS if (excuses := watch.excuse_miss(key))}


def stale_values(watch):
    watch.follow()
    return set().union(*(watch.excuse_stale(key, b"old") or () for key in KEYS))


def drop(cluster, node_id):
    for key in KEYS:
        drop_value(cluster.node(node_id).store, key)


def drop_value(store, key):
    if record := store.values.get(key_slot(key), key):
        store.values.remove(key_slot(key), key, record)


def exit_without_a_handoff(cluster, node_id, after_s=0.0):
    cluster.nodes[node_id].signalled_s = cluster.now_s - after_s
    cluster.stop_left_s = lambda _process: cluster.settings.drain_timeout - after_s
    cluster._carry_out(cluster.nodes[node_id], [Stop(0, "gave up")])


def keys_of(watch, node_id):
    keys = [key for key in KEYS if node_id in watch.owners(key)]
    assert 0 < len(keys) < len(KEYS)
    return keys


def forget(watch):
    with watch.forgetting():
        pass


def miss_a_deletion(cluster, watch):
    """Let the absent n1 keep its old values while the others forget."""
    watch.look()
    write(cluster, watch, None)
    assert stale_values(watch) == set()
    forget(watch)


def save(cluster, watch, *node_ids):
    for node_id in node_ids:
        cluster.leave(node_id)
    until(cluster, watch, lambda: all(cluster.nodes[node_id].stopped for node_id in node_ids))
    assert cluster.files.keys() >= set(node_ids)


def kill(cluster, watch, *node_ids):
    for node_id in node_ids:
        cluster.crash(node_id)
    watch.look()


def lose_files(watch, *node_ids):
    for node_id in node_ids:
        watch.note_lost_file(node_id)


def written_without_n1():
    """Return a cluster in which n1 is cut off, and has no value of the keys."""
    cluster, watch = watched()
    cluster.split("n1")
    drop(cluster, "n1")
    write(cluster, watch, b"new")
    return cluster, watch


# --- each copy needs a cause ------------------------------------------------------------------------------


def test_one_kill_excuses_nothing_and_a_later_write_is_safe_from_earlier_ones():
    cluster, watch = watched()
    cluster.restart("n1")
    assert misses(watch) == {}
    cluster.restart(*IDS)
    assert misses(watch) == {key: {Excuse.OWNERS_KILLED} for key in KEYS}
    cluster.until(lambda: cluster.is_serving(IDS))
    write(cluster, watch, b"new")
    assert misses(watch) == {}


def test_one_kill_does_not_excuse_the_copies_that_two_owners_have_dropped_for_no_reason():
    cluster, watch = watched()
    drop(cluster, "n1")
    drop(cluster, "n2")
    cluster.crash("n3")
    assert misses(watch) == {}


@pytest.mark.parametrize("is_handed_on", [True, False])
def test_the_kill_of_its_heirs_excuses_a_former_owners_copy_only_if_it_was_handed_on(is_handed_on):
    cluster, watch = watched(replicas=2)
    own = set(keys_of(watch, "n1"))
    heirs = {key: min({"n2", "n3"}.difference(watch.owners(key))) for key in own if not is_handed_on}
    cluster.drain("n1", "n1")
    while watch.record.holder_ids != ("n2", "n3"):
        cluster.wait(0.001)
        for key, heir in heirs.items():
            drop_value(cluster.node(heir).store, key)
        watch.look()
    cluster.restart("n2", "n3")
    assert set(KEYS) - misses(watch).keys() == heirs.keys()


def test_a_kill_does_not_excuse_two_files_that_confirm_each_other():
    cluster, watch = watched()
    cluster.crash("n1")
    for node_id in ("n2", "n3"):
        cluster.leave(node_id)
    until(cluster, watch, lambda: len(cluster.files) == 2 and all(item.stopped for item in cluster.nodes.values()))
    assert misses(watch) == {}


@pytest.mark.parametrize(("left_s", "excuse"), [(3.0, None), (1.0, Excuse.LATE_HAND_OFF)], ids=["early", "late"])
def test_an_unfinished_handoff_excuses_only_the_keys_of_its_node_and_only_at_the_timeout(left_s, excuse):
    cluster, watch = watched(replicas=1, drain_timeout=9.0)
    own = keys_of(watch, "n1") if excuse else []
    cluster.cut_etcd("n1")
    exit_without_a_handoff(cluster, "n1", cluster.settings.drain_timeout - left_s)
    assert misses(watch) == {key: {excuse} for key in own}
    assert list(watch.reports.due) == own


@pytest.mark.parametrize(
    ("fault", "is_excused"),
    [
        pytest.param(lambda cluster: cluster.pause("n2", 0.05), False, id="another node pauses"),
        pytest.param(lambda cluster: cluster.cut_etcd("n2"), False, id="another node lacks etcd"),
        pytest.param(lambda cluster: cluster.cut("n1", "n2"), False, id="it reaches one of two nodes"),
        pytest.param(lambda cluster: cluster.cut_etcd("n1"), True, id="it lacks etcd"),
        pytest.param(lambda cluster: cluster.split("n1"), True, id="it reaches no node"),
    ],
)
def test_a_node_without_a_folder_may_skip_its_handoff_only_if_it_is_cut_off_itself(fault, is_excused):
    cluster, watch = watched(replicas=1, state_dir="")
    fault(cluster)
    exit_without_a_handoff(cluster, "n1")
    assert list(misses(watch)) == (keys_of(watch, "n1") if is_excused else [])


@pytest.mark.parametrize("stopped", [["n1"], ["n1", "n2"]], ids=["one stays", "none stays"])
def test_a_stop_without_a_state_folder_excuses_misses_only_if_no_node_stays(stopped):
    cluster = LossCluster(1, 2)
    cluster.heal()
    cluster.write_to_majorities()
    keys = cluster.acknowledged()
    for node_id in stopped:
        cluster.stop([node_id])
    excused = {key for key in keys if cluster.watch.excuse_miss(key)}
    assert excused == cluster.watch.reports.due.keys() == (set() if cluster.nodes() else keys)


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("is_changing", [False, True], ids=["settled", "changing"])
def test_only_a_sole_owner_may_lose_keys_by_stopping_during_another_ring_change(replicas, is_changing):
    cluster, watch = watched(replicas=replicas)
    cluster.copy_s = 5.0
    if is_changing:
        cluster.start("n4")
        until(cluster, watch, lambda: watch.record.step == "copy")
    for node_id in IDS:
        exit_without_a_handoff(cluster, node_id)
    is_excused = is_changing and replicas == 1
    assert misses(watch) == {key: {Excuse.SOLE_OWNER_STOPS} for key in KEYS if is_excused}
    assert (list(watch.reports.due), stale_values(watch)) == (KEYS * is_excused, set())


def test_the_survivor_of_two_kills_must_keep_its_values_even_after_a_long_pause():
    cluster, watch = watched(restart_grace=5.0, **BRISK)
    cluster.pause("n1", 2.0)
    kill(cluster, watch, "n2", "n3")
    until(cluster, watch, lambda: watch.record.holder_ids == ("n1",))
    drop(cluster, "n1")
    assert misses(watch) == {}


# --- the misses that the rule against stale values costs --------------------------------------------------


@pytest.mark.parametrize(
    ("sync_states", "confirmations", "expected"),
    [
        ("IN_SYNC NONE NONE", 2, False),
        ("SAVED SAVED NONE", 2, False),
        ("SAVED NONE NONE", 2, True),
        ("SAVED NONE", 1, False),
        ("SAVED SAVED NONE", 3, True),
        ("NONE NONE NONE", 2, True),
    ],
)
def test_a_slot_is_emptied_only_with_too_few_files_and_no_owner_in_sync(sync_states, confirmations, expected):
    assert is_emptied([SyncState[name] for name in sync_states.split()], confirmations) == expected


@pytest.mark.parametrize("has_restarted", [False, True])
def test_two_kills_excuse_the_unchecked_file_of_a_single_stop_and_need_a_report(has_restarted):
    cluster, watch = watched()
    save(cluster, watch, "n1")
    cluster.switch_etcd(is_up=False)
    kill(cluster, watch, "n2")
    assert misses(watch) == {}
    if has_restarted:
        cluster.copy_s = 60.0
        cluster.restart("n1")
        until(cluster, watch, lambda: cluster.node("n1").record is not None)
        assert misses(watch) == {}
    kill(cluster, watch, "n3")
    assert misses(watch) == {key: {Excuse.OWNERS_KILLED, Excuse.EMPTIED_SLOT} for key in KEYS}
    assert list(watch.reports.due) == KEYS


def test_two_kills_do_not_excuse_a_file_that_has_passed_a_check():
    cluster, watch = watched()
    save(cluster, watch, "n1")
    cluster.restart("n1")
    until(cluster, watch, lambda: cluster.is_serving(IDS))
    until(cluster, watch, lambda: watch.sync_state("n1", key_slot(KEYS[0])) == SyncState.IN_SYNC)
    watch.follow()
    kill(cluster, watch, "n2", "n3")
    drop(cluster, "n1")
    assert misses(watch) == {}


def test_the_last_file_of_a_recorded_full_stop_must_keep_its_keys():
    cluster, watch = watched()
    save(cluster, watch, *IDS)
    lose_files(watch, "n2", "n3")
    assert misses(watch) == {}
    lose_files(watch, "n1")
    assert misses(watch) == {key: {Excuse.OWNERS_KILLED} for key in KEYS}


@pytest.mark.parametrize(("back", "is_awaited"), [(["n1"], True), (["n1", "n2"], False), (["n1", "n4"], False)])
def test_no_timer_may_remove_a_member_of_a_full_stop_until_enough_are_back_or_new_ids_come(back, is_awaited):
    cluster, watch = watched()
    save(cluster, watch, *IDS)
    stop = watch.record
    cluster.start_nodes(*back)
    cluster.now_s += cluster.settings.restart_grace + 1
    watch._note_record(stop.next("n1", "the grace has ended", lost=["n3"]))
    assert {it.has_lost_owner for it in watch.copies.values()} == {not is_awaited}


def test_a_missed_write_may_miss_once_its_owner_has_forgotten_and_a_holder_is_lost():
    cluster, watch = written_without_n1()
    forget(watch)
    assert misses(watch) == {}
    cluster.stop("n2")
    assert misses(watch) == {}, "a silent owner is not lost"
    kill(cluster, watch, "n2")
    assert misses(watch) == {key: {Excuse.UNCONFIRMED_WRITE} for key in KEYS}
    assert (watch.reports.due, stale_values(watch)) == ({}, set())
    drop(cluster, "n3")
    assert (list(misses(watch)), list(watch.reports.due)) == (KEYS, KEYS)


@pytest.mark.parametrize("case", ["nothing is forgotten", "it has an older value", "it was repaired", "it is lost"])
def test_a_missed_write_must_survive_one_kill_if(case):
    if case == "it has an older value":
        cluster, watch = watched()
        cluster.split("n1")
        write(cluster, watch, b"new")
    else:
        cluster, watch = written_without_n1()
    if case != "nothing is forgotten":
        forget(watch)
    if case == "it was repaired":
        cluster.heal()
        until(cluster, watch, lambda: all(cluster.node("n1").store.stored(key_slot(key), key) for key in KEYS))
    if case == "it is lost":
        kill(cluster, watch, "n1")
    kill(cluster, watch, "n2")
    assert misses(watch) == {}


def test_the_keys_of_a_slot_whose_owners_were_all_removed_may_miss_and_need_a_report():
    cluster, watch = watched()
    for node_id in IDS:
        cluster.stop(node_id)
    watch.look()
    watch._note_record(watch.record.next("n4", "two are silent", lost=IDS[:2]))
    assert misses(watch) == {}
    watch._note_record(watch.record.next("n4", "so is the third", lost=IDS[2:]))
    assert misses(watch) == {key: {Excuse.OWNERS_REMOVED} for key in KEYS}
    assert (list(watch.reports.due), stale_values(watch)) == (KEYS, set())


# --- an excuse ends ---------------------------------------------------------------------------------------


def test_an_owner_that_was_removed_excuses_nothing_once_it_is_back_with_its_copies():
    cluster, watch = watched(replicas=1, **BRISK)
    own = keys_of(watch, "n1")
    cluster.stop("n1")
    until(cluster, watch, lambda: cluster.is_serving(["n2", "n3"]))
    assert list(misses(watch)) == own
    cluster.resume("n1")
    until(cluster, watch, lambda: cluster.is_serving(IDS) and watch.record.step == "settled")
    assert misses(watch) == {}


def test_no_excuse_ends_between_a_read_and_its_verdict():
    cluster, watch = watched(replicas=1, **BRISK)
    own = keys_of(watch, "n1")
    cluster.stop("n1")
    until(cluster, watch, lambda: cluster.is_serving(["n2", "n3"]))
    with watch.reading():
        cluster.resume("n1")
        until(cluster, watch, lambda: cluster.is_serving(IDS) and watch.record.step == "settled")
    assert watch.excuse_miss(own[0]) == {Excuse.OWNERS_KILLED}
    assert misses(watch) == {}


def test_a_partition_excuses_no_write_of_the_majority():
    cluster, watch = watched()
    cluster.split("n3")
    cluster.cut_etcd("n2", "n1")
    watch.look()
    write(cluster, watch, b"new", at="n1")
    assert misses(watch) == {}


@pytest.mark.parametrize("is_wiped_again", [False, True])
def test_a_wipe_excuses_a_founder_only_until_etcd_has_a_ring_again(is_wiped_again):
    cluster, watch = watched(1, state_dir="", at="n1")
    pairs = cluster.etcd.pairs
    cluster.etcd.wipe()
    watch.look()
    cluster.etcd.pairs = pairs
    watch.look()
    cluster.crash("n1")
    if is_wiped_again:
        cluster.etcd.wipe()
    else:
        cluster.etcd.pairs = {}  # A node that overlooks the ring in etcd would act the same.
    cluster.start("n2")
    until(cluster, watch, lambda: cluster.is_serving(["n2"]))
    assert bool(watch.other_clusters.of_strangers) == is_wiped_again


# --- stale values and reports -----------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["stop", "suspend", "split"])
def test_the_old_value_of_an_owner_that_has_kept_its_place_is_not_excused_by_a_second_fault(fault):
    cluster, watch = watched()
    getattr(cluster, fault)("n1")
    miss_a_deletion(cluster, watch)
    kill(cluster, watch, "n2")
    cluster.heal()
    cluster.resume("n1")
    assert stale_values(watch) == set()


def test_the_loss_of_both_owners_that_had_a_write_excuses_only_the_survivors_value_and_needs_a_report():
    cluster, watch = watched()
    cluster.split("n1")
    write(cluster, watch, b"newer")
    write(cluster, watch, None)
    kill(cluster, watch, "n2", "n3")
    assert (stale_values(watch), list(watch.reports.due)) == ({Excuse.ONLY_STALE_OWNER}, KEYS)
    assert watch.excuse_stale(KEYS[0], b"newer") == set()


def test_two_owners_that_are_cut_off_together_excuse_an_old_value_once_they_are_removed():
    cluster, watch = watched(5, **BRISK)
    key = KEYS[0]
    pair = watch.owners(key)[:2]
    cluster.split(*pair)
    write(cluster, watch, None, [key], at=pair[0])
    assert watch.excuse_stale(key, b"old") == set()
    until(cluster, watch, lambda: not any(map(watch.record.owner_place, pair)))
    assert (watch.excuse_stale(key, b"old"), list(watch.reports.due)) == ({Excuse.ONLY_STALE_OWNER}, [key])


def test_the_file_of_a_single_stop_never_decides_alone():
    cluster, watch = watched()
    save(cluster, watch, "n1")
    miss_a_deletion(cluster, watch)
    kill(cluster, watch, "n2", "n3")
    assert stale_values(watch) == set()


def test_the_file_of_a_recorded_full_stop_may_decide_alone():
    cluster, watch = watched()
    cluster.tcp_stalled["n1"] = True
    write(cluster, watch, None)
    save(cluster, watch, *IDS)
    lose_files(watch, "n2")
    assert stale_values(watch) == set()
    lose_files(watch, "n3")
    assert stale_values(watch) == {Excuse.ONLY_STALE_OWNER}


@pytest.mark.parametrize(("has_etcd", "excuses"), [(True, set()), (False, {Excuse.ONLY_STALE_OWNER})])
def test_a_removed_owner_may_decide_alone_only_without_etcd(has_etcd, excuses):
    cluster, watch = watched(**BRISK, **({} if has_etcd else {"etcd": (), "join": gossip_seeds(3)}))
    cluster.stop("n1")
    until(cluster, watch, lambda: cluster.is_serving(["n2", "n3"]))
    miss_a_deletion(cluster, watch)
    kill(cluster, watch, "n2", "n3")
    assert stale_values(watch) == excuses


@pytest.mark.parametrize(("replicas", "excuses"), [(3, set()), (2, set()), (1, {Excuse.REMOVED_SOLE_OWNER})])
def test_a_removed_owner_may_bring_a_forgotten_deletion_back_only_with_one_replica(replicas, excuses):
    cluster, watch = watched(replicas=replicas, **BRISK)
    cluster.stop("n1")
    until(cluster, watch, lambda: cluster.is_serving(["n2", "n3"]))
    miss_a_deletion(cluster, watch)
    assert (stale_values(watch), watch.reports.due) == (excuses, {})


@pytest.mark.parametrize(("replicas", "excuses"), [(3, set()), (2, {Excuse.FOUNDER})])
def test_a_founder_excuses_no_old_value_with_etcd_and_three_replicas(replicas, excuses):
    cluster, watch = watched(replicas=replicas)
    kill(cluster, watch, "n1")
    watch.copies[KEYS[0]].facts.add("founder")
    assert (stale_values(watch), misses(watch)) == (excuses, {KEYS[0]: {Excuse.FOUNDER}})


@pytest.mark.smoke
def test_a_report_excuses_nothing_and_is_false_for_a_slot_that_has_lost_no_owner():
    cluster, watch = watched(replicas=1)
    now = cluster.instant()

    def report(keys):
        slots = slot_set(map(key_slot, keys))
        cluster.node("n2").rebalancing.audit.log.add([LossReport(now.unix_ms, now.unix_ms, ("n1",), slots)], now)
        return len(list(watch.reports.false()))

    own = keys_of(watch, "n1")
    assert (report(own), misses(watch)) == (1, {})
    cluster.crash("n1")
    assert (list(misses(watch)), list(watch.reports.false())) == (own, [])
    assert {text.split()[0] for text in watch.reports.missing()} == {"n3"}
    assert report(KEYS) == 1
