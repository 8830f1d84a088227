"""The enumeration of an operator's actions: its named sequences, its shares, and bugs that it must catch."""

from dataclasses import replace
from math import inf

import pytest

from zephyr.chaos.checks.excuses import Excuse
from zephyr.chaos.sim.operations import world
from zephyr.chaos.sim.operations.expected import EXPECTED_FAILURES, surprise
from zephyr.chaos.sim.operations.play import Play
from zephyr.chaos.sim.operations.search import WHOLE, Result, Search, judge, play_branch
from zephyr.chaos.sim.operations.steps import CLUSTERS, NAMED, SETTLED, Step, parse_sequence
from zephyr.chaos.sim.operations.world import World, settings_for
from zephyr.config import Settings
from zephyr.gossip.seeds import Seeds
from zephyr.membership import majority_check
from zephyr.membership.ownership import OwnershipLease
from zephyr.membership.removals import MemberRemovals
from zephyr.protocol.events import StateSpent
from zephyr.protocol.model import WriteRequest
from zephyr.replication.loss import audit
from zephyr.replication.loss.log import LossLog

OF_MISSED_WRITES = {Excuse.UNKNOWN_WRITE, Excuse.UNCONFIRMED_WRITE}


def played(text):
    sequence = parse_sequence(text)
    play = Play(sequence.cluster)
    result = judge(play, lambda: play.play(sequence.steps))
    assert not result.refusal
    return result


@pytest.mark.parametrize("text", ["3", "4-no-etcd kill:n4 term-all@copy+ start:n1 add@loading", "4 split:n1,n5 heal"])
def test_a_sequence_is_written_as_it_is_read(text):
    assert str(parse_sequence(text)) == text


@pytest.mark.parametrize("text", ["", "5", "3 term", "3 stop:n1", "3 stop@noon", "3 stop@loading+"])
def test_a_text_that_is_no_sequence_is_refused(text):
    with pytest.raises(ValueError, match=r"neither a cluster|is no step"):
        parse_sequence(text)


@pytest.mark.nightly
@pytest.mark.parametrize("name", NAMED)
def test_a_named_sequence_loses_nothing(name):
    result = played(name)
    if NAMED[name] in EXPECTED_FAILURES:
        assert surprise(result.sequence, result.failure) == ""
    else:
        assert (result.failure, result.excuses) == ("", set())


def test_it_is_red_if_two_sides_serve(monkeypatch):
    monkeypatch.setattr(majority_check, "is_outvoted", lambda *_, **__: False)
    assert played("minority-with-etcd").failure.startswith("two-sides")


def test_it_is_red_if_a_majority_without_etcd_fails_a_key_of_which_it_has_a_quorum(monkeypatch):
    monkeypatch.setattr(OwnershipLease, "_by_majority", lambda *_: -inf)
    assert played("minority-with-etcd").failure.startswith("majority")


@pytest.mark.nightly
def test_it_is_red_if_a_majority_with_etcd_does_not_take_all_keys_over(monkeypatch):
    monkeypatch.setattr(MemberRemovals, "poll", lambda *_: ([], [], []))
    assert played("3-one-copy power-off:n1").failure.startswith("majority")


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["3-no-folder", "3-no-etcd"])
def test_the_survivor_of_a_power_cut_serves_only_after_an_eviction(name):
    play = Play(CLUSTERS[name])

    def is_served():
        return play.world.ask("n1", WriteRequest(b"key", b"value")).failure is None

    play.play(parse_sequence(f"{name} power-off:n2,n3 nothing").steps)
    assert not is_served()
    play.play(parse_sequence(f"{name} evict nothing").steps)
    assert is_served()


@pytest.mark.nightly
def test_it_is_red_if_a_stranger_founds_a_cluster_although_most_of_its_seeds_are_silent(monkeypatch):
    assert played("3-no-etcd stop add").excuses == set()
    monkeypatch.setattr(Seeds, "do_most_answer", lambda _: True)
    assert played("3-no-etcd stop add").failure.startswith(("lost", "revived"))


@pytest.mark.parametrize("text", ["3-no-etcd stop add", "3-no-etcd term-all add start-all"])
def test_a_stranger_that_founds_a_cluster_excuses_only_the_writes_before_the_rings_meet(text):
    play = Play(CLUSTERS["3-no-etcd"])
    play.world.settings = replace(play.world.settings, join=("dns:cache:79",))  # It lists only the running nodes.
    result = judge(play, lambda: play.play(parse_sequence(text).steps))
    assert (result.failure, result.excuses) == ("", {Excuse.FOUNDER})
    earlier = dict(play.watch.copies)
    play.keys.write_round()
    later = [key for key, copies in play.watch.copies.items() if copies is not earlier.get(key)]
    assert later
    assert not any(play.watch.excuse_miss(key) or play.watch.excuse_stale(key, b"1") for key in later)


@pytest.mark.nightly
def test_a_cluster_that_is_founded_when_nothing_is_left_of_the_last_one_need_not_report(monkeypatch):
    monkeypatch.setattr(World, "_keep_ring", lambda *_: None)
    result = played("3-no-etcd kill:n1 kill:n2 kill:n3")
    assert (result.failure, result.excuses - {Excuse.UNKNOWN_WRITE}) == ("", {Excuse.OWNERS_KILLED})


def test_a_full_stop_after_a_second_loss_costs_only_the_writes_that_its_survivor_has_missed():
    result = played("4 kill:n1 term:n2@copy+ term-all@copy+")
    of_lost_holders = {Excuse.OWNERS_KILLED, Excuse.LATE_HAND_OFF, Excuse.ONLY_STALE_OWNER}
    assert (result.failure, result.excuses - of_lost_holders - OF_MISSED_WRITES) == ("", set())


def test_a_node_that_saves_without_a_record_does_not_outdate_its_own_file():
    """Only n2 reaches etcd, and the lease of n3 ends while n2 lingers."""
    assert played("3-one-copy kill:n1 split-with-etcd:n2@switch term:n2@switch").failure == ""


def test_a_start_as_the_last_node_leaves_is_excused_and_its_report_is_true():
    result = played("3-no-folder term:n1 term-all start:n1@switch")
    assert (result.failure, result.excuses - {Excuse.UNKNOWN_WRITE}) == ("", {Excuse.OWNERS_KILLED})


def test_a_full_stop_without_state_folders_loses_everything_and_must_report_it(monkeypatch):
    result = played("3-no-folder term-all")
    assert (result.failure, result.excuses) == ("", {Excuse.OWNERS_KILLED})
    monkeypatch.setattr(LossLog, "add", lambda *_: None)
    assert played("3-no-folder term-all").failure.startswith("silent")


@pytest.mark.nightly
def test_it_is_red_if_a_drain_is_reported_as_a_loss(monkeypatch):
    monkeypatch.setattr(audit, "judge", lambda *_, **__: "at-risk")
    assert played("4 drain:n1").failure.startswith("alarmist")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("text", "excuse"),
    [
        ("3-one-copy term:n1 pause:n2@switch term:n3@switch", Excuse.SOLE_OWNER_STOPS),
        ("3-one-copy add term:n1@switch cut-etcd:n1@switch", Excuse.SOLE_OWNER_STOPS),
        (
            "3-no-etcd term:n2 pause:n3 drain:n1 stop@switch start:n2 resume term:n2@copy",
            Excuse.STALE_AFTER_MISSED_STOP,
        ),
        ("3-no-etcd term:n2 pause:n3 drain:n1 stop@switch start:n2 resume term:n2@copy", Excuse.MISSED_STOP),
        ("3-one-copy pause:n2 resume pause:n2@switch", Excuse.REMOVED_SOLE_OWNER),
    ],
    ids=lambda item: getattr(item, "name", item),
)
def test_a_stated_limit_passes_by_its_row(text, excuse):
    result = played(text)
    assert (result.failure, excuse in result.excuses) == ("", True)


@pytest.mark.nightly
def test_the_cluster_is_whole_although_all_its_members_are_drained():
    steps = "term-all drain:n2@stopping kill:n1@switch drain:n3@stopping start:n1@stopping drain:n1@stopping pause:n1"
    assert played(f"3-no-etcd {steps}").failure == ""


@pytest.mark.parametrize(
    ("steps", "held_up"), [("stop start-all pause:n3@fetching", {"n1", "n2"}), ("add pause:n3@copy", set())]
)
def test_reads_may_fail_beside_a_hung_member_only_at_a_restarted_owner_and_until_its_removal(steps, held_up):
    play = Play(CLUSTERS["3"])
    play.play(parse_sequence(f"3 {steps}").steps)
    play._wait(1.0)
    assert play.keys.held_up() == held_up
    while play.record.owner_place("n3"):
        play._wait(0.001)
    assert play.keys.held_up() == set()


@pytest.mark.smoke
def test_only_the_samples_suspend_nodes_and_try_all_partitions():
    play = Play(CLUSTERS["3-no-folder"])
    searched, sampled = ({step.action for step in play.choices(is_symmetric=it)} for it in (True, False))
    assert sampled - searched == {"suspend", "suspend-late", "flap", "split", "split-without-etcd"}


@pytest.mark.parametrize("action", ["stall", "flap"])
def test_a_brief_fault_leaves_its_node_in_the_ring_with_values_whose_deletion_the_others_have_forgotten(action):
    play = Play(CLUSTERS["3-no-folder"])
    cluster, record = play.world, play.record
    play.reach(SETTLED)
    read = []
    play.keys._read = lambda keys: read.extend(play.watch.copies[key.name] for key in keys)
    play.act(Step(action, "n1"))
    assert read
    for copies in read:
        assert (copies.value, list(copies.older_values(cluster.running()))) == (None, ["n1"])
        for other in ("n2", "n3"):
            stored, mark = cluster.node(other).store.current(copies.slot, copies.key, cluster.instant().unix_ms)
            assert not stored
            assert mark < copies.version
    cluster.wait(cluster.settings.lease_ttl)
    assert [node.record for node in cluster.running().values()] == [record] * 3


def test_an_expected_failure_covers_only_its_own_sequence_and_rule_and_fails_once_it_passes(monkeypatch):
    assert all(str(parse_sequence(text)) == text for text in EXPECTED_FAILURES)
    monkeypatch.setitem(EXPECTED_FAILURES, "3 term:n1", "lost")
    listed, longer = parse_sequence("3 term:n1"), parse_sequence("3 term:n1 add")
    assert (surprise(listed, "lost: a"), surprise(listed, "revived: a")) == ("", "revived: a")
    assert (surprise(longer, "lost: a"), surprise(longer, "")) == ("lost: a", "")
    assert surprise(listed, "").startswith("mended")


@pytest.mark.nightly
def test_a_node_that_is_paused_while_it_stops_need_not_exit_before_it_resumes():
    assert played("4-no-etcd term:n4 stop@stopping term:n3@stopping pause:n1@stopping").failure == ""


@pytest.mark.nightly
def test_a_leaving_owner_that_restarts_reports_no_loss_of_what_the_new_owners_have_copied():
    assert played("4 term:n1 term:n2 etcd-stop@copy").failure == ""


@pytest.mark.nightly
@pytest.mark.parametrize("moment", ["copy", "switch"])
def test_a_member_that_has_slept_through_a_takeover_makes_no_rival_record(moment):
    assert played(f"3-no-etcd drain:n1 term:n2 pause:n3@{moment}").failure == ""


@pytest.mark.nightly
def test_a_new_node_takes_no_ring_over_from_a_drained_owner_whose_successor_is_suspected():
    steps = "drain:n1 drain:n2@switch stop@copy+ start-all pause:n3@checking add@copy"
    assert played(f"3-no-etcd {steps}").failure == ""


@pytest.mark.nightly
def test_two_quick_stops_after_a_kill_keep_the_value_that_an_unknown_write_has_superseded():
    result = played("3-no-etcd pause:n3 resume kill:n2 stop start-all term-all@checking+ start-all")
    assert (result.failure, Excuse.UNKNOWN_WRITE in result.excuses) == ("", False)


@pytest.mark.nightly
def test_a_joining_node_stores_no_page_that_has_waited_through_its_pause():
    assert played("3 kill:n1 add@copy pause:n4@copy").failure == ""


@pytest.mark.nightly
def test_a_node_that_stops_during_a_join_sends_no_record_that_the_join_has_overtaken():
    assert played("4 kill:n1 start:n1@switch term:n2@switch").failure == ""


@pytest.mark.nightly
def test_killing_all_owners_excuses_a_loss():
    result = played("3 etcd-stop kill:n1 kill:n2 kill:n3")
    assert (result.failure, result.excuses - {Excuse.UNKNOWN_WRITE}) == ("", {Excuse.OWNERS_KILLED})


@pytest.mark.nightly
def test_an_owner_that_was_removed_while_paused_stays_lost_in_an_unfinished_ring_change():
    result = played("3-one-copy pause:n1 etcd-stop resume")
    assert (result.failure, result.excuses) == ("", {Excuse.OWNERS_KILLED, Excuse.REMOVED_SOLE_OWNER})


@pytest.mark.nightly
def test_an_owner_that_exits_without_a_hand_off_after_a_kill_excuses_a_stale_value():
    result = played("3-no-folder etcd-stop pause:n3 kill:n2 term:n1 resume")
    assert (result.failure, Excuse.ONLY_STALE_OWNER in result.excuses) == ("", True)


@pytest.mark.nightly
def test_a_deletion_may_be_undone_if_all_owners_that_know_it_exit_before_their_hand_offs_end():
    result = played("3-no-folder etcd-stop pause:n1 term-all resume")
    assert (result.failure, result.excuses) == ("", {Excuse.ONLY_STALE_OWNER, Excuse.OWNERS_KILLED})


@pytest.mark.nightly
@pytest.mark.parametrize(
    "text",
    [
        "3 cut-etcd:n1 kill:n2 term-all@copy+",
        "4-no-etcd kill:n1 term-all@copy+ start:n3 pause:n3 kill:n3 start:n2 start:n3",
    ],
)
def test_the_last_file_of_a_full_stop_keeps_its_keys(text):
    result = played(text)
    assert result.failure == ""
    assert result.excuses.isdisjoint({Excuse.KILL_AND_RESTART, Excuse.SECOND_OWNER_LOST, Excuse.EMPTIED_SLOT})


@pytest.mark.nightly
def test_no_node_rules_a_loss_out_while_the_report_is_on_its_way():
    result = played("3-one-copy drain:n1 term-all@switch kill:n2@switch")
    assert (result.failure, result.excuses) == ("", {Excuse.OWNERS_KILLED})


@pytest.mark.nightly
@pytest.mark.parametrize(
    "text",
    [
        pytest.param("3 add pause:n1@switch term:n2@switch+", id="a new owner rejects a recent write"),
        pytest.param("4 kill:n1 start:n1@copy pause:n2@copy", id="an empty owner fetches from a paused one"),
        pytest.param(
            "3 stop start:n1 start-all@loading pause:n3@checking drain:n3@checking stop start-all",
            id="a restarted owner waits for a paused member that is being drained",
        ),
        pytest.param("4 drain:n1 cut-etcd:n1@copy term:n2", id="only gossip tells of a return"),
    ],
)
def test_a_read_may_wait_while(text):
    assert played(text).failure == ""


@pytest.mark.nightly
@pytest.mark.parametrize(
    "text",
    [
        "3 add pause:n1@copy term-all@copy",
        "4 kill:n1 pause:n2@switch term-all@switch+",
        "3-no-etcd drain:n1 pause:n1@copy term-all@copy",
    ],
)
def test_a_paused_member_that_outlasts_a_handoff_costs_no_key(text):
    result = played(text)
    assert (result.failure, result.excuses) == ("", set())


def test_a_sole_owner_without_etcd_hands_off_behind_a_ring_change():
    """The signal comes as the join begins. Its copy may take too few pages to count as the phase `copy`."""
    sequence = parse_sequence("3-one-copy cut-etcd:n1 add term:n1")
    play = Play(sequence.cluster)

    def stop_during_the_join():
        play.play(sequence.steps[:-1])
        play.world.until(lambda: play.world.node("n2").record.step == "copy")
        play.act(sequence.steps[-1])

    result = judge(play, stop_during_the_join)
    assert (result.refusal, result.failure, result.excuses) == ("", "", set())


@pytest.mark.nightly
def test_a_sole_owner_whose_heir_is_paused_loses_nothing_with_the_default_drain_timeout(monkeypatch):
    drain_timeout = Settings().drain_timeout
    monkeypatch.setattr(world, "settings_for", lambda it: replace(settings_for(it), drain_timeout=drain_timeout))
    result = played("3-one-copy term:n1 pause:n2@switch term:n3@switch")
    assert (result.failure, result.excuses - {Excuse.OWNERS_KILLED, Excuse.REMOVED_SOLE_OWNER}) == ("", set())


@pytest.mark.nightly
def test_no_stale_value_returns_after_a_pause_a_stop_and_a_kill():
    result = played("3 pause:n3 term-all kill:n2@copy")
    assert (result.failure, result.excuses - OF_MISSED_WRITES - {Excuse.OWNERS_KILLED}) == ("", set())


@pytest.mark.nightly
def test_a_key_may_miss_if_an_owner_gets_only_the_version_of_an_unknown_write():
    result = played("3 term:n3 drain:n2 term:n2@copy")
    assert (result.failure, result.excuses) == ("", {Excuse.UNKNOWN_WRITE})


@pytest.mark.nightly
def test_all_shares_together_play_every_sequence():
    def sequences(share):
        """Search a world in which each moment has three steps, and no two situations are equal."""
        search, found = Search(CLUSTERS["3"], share), set()

        def play(branch):
            for number, action in enumerate(("stop", "add", "term-all")):
                sequence = branch.sequence.then(Step(action, moment=branch.moment))
                situations = {moment: (sequence, moment) for moment in ("copy", SETTLED)}
                if (part := branch.part.piece(number, 3)).overlaps(share):
                    yield Result(sequence, "", "", frozenset(), situations), part

        for _ in range(3):
            found |= {result.sequence for result in search.advance(map(play, search.branches))}
        return found

    shares = [sequences(WHOLE.piece(number, 7)) for number in range(7)]
    assert len(sequences(WHOLE)) == 3 + 18 + 108
    assert set().union(*shares) == sequences(WHOLE)
    assert max(map(len, shares)) < 30


@pytest.mark.nightly
def test_a_small_share_passes():
    share = WHOLE.piece(0, 400)
    search, results = Search(CLUSTERS["3"], share), []
    for _ in range(3):
        results += search.advance([play_branch(branch, share) for branch in search.branches])
    assert {len(result.sequence.steps) for result in results} == {1, 2, 3}
    assert [result.failure for result in results if result.failure] == []


def test_it_is_red_if_a_file_outlasts_an_acknowledged_deletion(monkeypatch):
    sequence = "3 stop start:n1 start:n2 kill:n1 kill:n2"
    assert played(sequence).failure == ""
    monkeypatch.setattr(World, "_spend", lambda world, node: world.at(0, lambda: world._handle(node, StateSpent())))
    assert played(sequence).failure.startswith(("revived", "silent"))  # The lost holders may excuse the value.
