"""At cluster version 10, a node that knows that it was away checks its values, and answers the checks of others."""

from dataclasses import replace
from math import inf

import pytest

from tests.support.replication.audits import first, places
from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot, ring_of
from tests.support.replication.replicas import StoreNode, at
from zephyr.protocol.calls import Services
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.loss_report import LossReport, slot_set, unpack_reports
from zephyr.protocol.model import NO_RING
from zephyr.protocol.operations.refusals import Refusal, decode_answer
from zephyr.protocol.operations.repair import (
    AskForgotten,
    CheckKeys,
    CheckSavedKeys,
    CompareTree,
    Fetch,
    KeyStatements,
    RangePage,
)
from zephyr.protocol.operations.single_keys import ReadRecord
from zephyr.protocol.operations.table import OPERATION_OF, OPERATIONS, call_of
from zephyr.protocol.pages import SlotPart, pack_page, unpack_page
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.loss.completeness import COMPLETE, EMPTY, LACKS_VALUES, PARTIAL
from zephyr.replication.repair.merkle import ROOT
from zephyr.ring.absence import UNRECORDED
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_ZERO, pack_record, record_version, version_after
from zephyr.version_10 import replies
from zephyr.version_10.replies import (
    ABSENT,
    IN_FILE,
    IN_SYNC,
    KNOWN,
    NEWER,
    NOTHING,
    STAYED_WITHOUT,
    UNSURE,
    UNVERIFIED,
)
from zephyr.version_10.stale_values import RETRY_S, StaleValues
from zephyr.version_10.unchecked import UncheckedValues


def with_missed_deletion():
    cluster = OneSlot(version=10)
    for key in KEY, OTHER_KEY:
        cluster.write(b"value", *IDS, key=key)
    cluster.wait(10)
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(10)
    return cluster


def pause(cluster, node_id):
    cluster[node_id].repair.stale_values.on_pause(cluster.now.unix_ms - 15_000, cluster.now)


def test_no_call_and_no_reply_has_a_field_that_release_0_10_would_refuse():
    cluster, answers = with_missed_deletion(), []
    cluster.intercept = lambda call, answer: answers.append((call.operation, call.arguments, answer[1])) or answer
    cluster.restart("n1")
    cluster.check("n1")
    cluster.compare("n0")
    assert {Operation.PULL_RANGES, Operation.COMPARE_TREE} <= {operation for operation, _, _ in answers}
    lengths_max = {Operation.PULL_RANGES: (5, 7), Operation.FETCH: (1, 3), Operation.COMPARE_TREE: (2, 1)}
    for operation, arguments, payload in answers:
        assert not any(arguments[lengths_max[operation][0] :] + payload[lengths_max[operation][1] :])
    assert cluster.call("n2", ReadRecord(KEY)).mark == cluster.call("n2", ReadRecord(OTHER_KEY)).mark == VERSION_ZERO


@pytest.mark.parametrize("away", ["pause", "removal", "restart"])
def test_a_key_that_was_deleted_while_a_node_was_away_stays_deleted(away):
    cluster = with_missed_deletion()
    if away == "pause":
        pause(cluster, "n0")
    elif away == "removal":
        cluster.change(lost=["n0"])
        cluster.settle()
        cluster.silent.clear()
        cluster.change(put=["n0"])
    else:
        cluster.restart("n0", cluster.save("n0"))
    assert cluster.read("n0", "n1") is None
    assert cluster.call("n0", Fetch((KEY,))).status == Status.UNCONFIRMED
    cluster.check("n0")
    assert (cluster["n0"].value, bool(cluster["n0"].store.stored(SLOT, OTHER_KEY))) == (None, True)
    assert cluster.call("n0", CompareTree("n1", (ROOT,))).children


def test_a_value_waits_for_a_silent_owner_and_the_rest_of_its_slot_does_not():
    cluster = with_missed_deletion()
    cluster.silent.add("n2")
    pause(cluster, "n0")
    assert not cluster.try_check("n0")
    assert [cluster.call("n0", ReadRecord(key)).is_in_sync for key in (KEY, OTHER_KEY)] == [False, True]
    assert cluster["n0"].value == b"value"


def test_a_value_stays_and_is_reported_if_too_few_owners_have_run_meanwhile():
    cluster = with_missed_deletion()
    for node_id in "n0", "n1":
        pause(cluster, node_id)
    cluster.check("n0")
    assert (cluster["n0"].value, cluster["n0"].reports) == (b"value", ["at-risk"])


def test_the_statements_keep_the_numbers_that_release_0_10_reads():
    cluster = with_missed_deletion()
    old = cluster.stamp(b"value")
    cluster.write(None, "n1", key=b"{slot}deleted")
    keys = (KEY, OTHER_KEY, b"{slot}deleted")
    assert list(cluster.call("n1", CheckKeys(keys, record_version(old) * 3)).statements) == [2, 1, 3]
    assert list(cluster.call("n1", CheckSavedKeys(keys, record_version(old) * 3, "")).statements) == [0, 2, 3]
    cluster.restart("n1")
    assert list(cluster.call("n1", CheckKeys(keys[:1], record_version(old))).statements) == [5]
    assert (replies.UNSURE, replies.UNVERIFIED, replies.IN_FILE, replies.STAYED_WITHOUT) == (0, 4, 1, 4)


def test_a_member_has_forgotten_where_it_dropped_a_ghost_since_and_everywhere_if_it_started_later():
    cluster = with_missed_deletion()

    def forgotten(ago_s):
        slots = cluster.call("n1", AskForgotten(cluster.now.unix_ms - 1000 * ago_s, False, "pause")).slots
        return [bool(int.from_bytes(slots, "little") >> slot & 1) for slot in (SLOT, 0)]

    assert [forgotten(ago_s) for ago_s in (5, 15, 500)] == [[False, False], [True, False], [True, True]]


def test_a_caller_with_an_older_ring_learns_of_the_newer_one():
    cluster = OneSlot(["n0"], version=10)
    older = cluster.record
    cluster.use(older.amend("n0", "flushed", older.admin_commands))
    cluster.record = older
    for request in CheckKeys((), b""), CheckSavedKeys((), b"", ""), AskForgotten(0, False, "pause"):
        assert cluster.call("n0", request).status == Status.OTHER_RING


def test_a_key_that_was_deleted_during_a_removal_stays_deleted_if_the_upgrade_is_finished_meanwhile():
    cluster = OneSlot(version=10)
    cluster.write(b"value", *cluster.nodes)
    removed = cluster.nodes.pop("n0")
    cluster.change(lost=("n0",))
    for node_id in "n1", "n2":
        cluster.check(node_id)
    cluster.settle()
    cluster.delete_and_forget("n1", "n2")
    cluster.wait(100)
    cluster.use(cluster.record.upgrade("n1", 11))
    cluster.wait(100)
    cluster.silent.clear()
    cluster.nodes["n0"] = removed
    removed.follow(cluster.record, cluster.now)
    removed.finish_scan(cluster.now)
    cluster.change(put=("n0",))
    cluster.check("n0")
    cluster.settle()
    assert (removed.value, cluster.read("n1", "n0")) == (None, None)


# --- one member, for whose peers the test speaks ------------------------------------------------------

STOP = "5f0e3a1c9b7d2468"
FAR_KEY = b"{far}key"
"""A key of a slot that no member owns."""
FAR_SLOT = key_slot(FAR_KEY)
STARTED_S = 50


def version(second):
    """Return the lowest version of a moment."""
    return version_after(at(second).unix_ms - 1)


class Member:
    """n0, which is in sync at second 1000, and has a value of `KEY` from second 100."""

    def __init__(self, ids=IDS, *, replicas=3, cluster_version=10, **settings):
        node, ring = StoreNode("n0"), ring_of(ids, replicas)
        node.transfers.settings = replace(node.transfers.settings, **settings)
        self.store, self.transfers, self.rebalancing = node.store, node.transfers, node.rebalancing
        self.audit, self.watermarks = node.rebalancing.audit, node.store.watermarks
        self.rebalancing.rings, self.audit.holders = (ring,), ring
        self.second, self.is_loading, self.services = 1000.0, False, Services()
        self.stale = stale = StaleValues(self.rebalancing, at(STARTED_S))
        replies.Replies(self.rebalancing, stale.unchecked, stale.past, lambda: self.is_loading).register(self.services)
        self.use(first(*ids, replicas=replicas, version=cluster_version))
        self.hold(KEY, 100)

    @property
    def now(self):
        return at(self.second)

    def use(self, record):
        self.stale.follow(record, self.now)
        self.stale.ring_changed(record, self.now)
        self.record, self.rebalancing.version = record, record.version

    def renew_record(self):
        self.use(self.record.amend("n1", "flushed", self.record.admin_commands))

    def lose_place(self):
        self.use(self.record.next("n1", "changed", lost=["n0"]))

    def get_place(self):
        self.use(self.record.next("n1", "changed", put=places("n0")))

    def hold(self, key, second):
        assert self.store.apply(key_slot(key), key, pack_record(version(second), b"value"), self.now.unix_ms).applied

    def has(self, key=KEY):
        return self.store.stored(key_slot(key), key) is not None

    def pause(self, began_s=900):
        self.stale.on_pause(at(began_s).unix_ms, self.now)

    def answer(self, **statements):
        """Let these owners answer all questions, with one statement or with one for each key. Return the questions."""
        questions = []
        for _ in range(2):
            for call in self.stale.poll(statements, self.now, has_time=True):
                question, said = OPERATIONS[call.operation].request.decode(call.arguments), statements[call.node_id]
                reply = KeyStatements(bytes([said[key] if isinstance(said, dict) else said for key in question.keys]))
                self.transfers.calls.on_answered(PeerAnswered(call.call_id, Status.OK, reply.encode()), self.now)
                questions.append(question)
        return questions

    def call(self, request):
        answer = self.services.serve(*call_of(request), self.record.version, self.now)
        return decode_answer(*answer, OPERATIONS[OPERATION_OF[type(request)]].reply)

    def vouch(self, stop, key=KEY, second=100):
        return self.call(CheckSavedKeys((key,), version(second), stop)).statements[0]

    def check(self, key, since_unix_ms=0):
        return self.call(CheckKeys((key,), version(100), since_unix_ms)).statements[0]

    def forgotten(self, since_s, isolation="pause", *, awaits_sync=False):
        """Return those of the first slots in which this member may have forgotten a deletion since a moment."""
        reply = self.call(AskForgotten(at(since_s).unix_ms, awaits_sync, isolation))
        return [slot for slot in range(5) if int.from_bytes(reply.slots, "little") >> slot & 1]

    def report(self, second, affected, emptied=()):
        unix_ms = at(second).unix_ms
        self.audit.log.add([LossReport(unix_ms, unix_ms, ("n2",), slot_set(affected), slot_set(emptied))], self.now)


# --- its replies --------------------------------------------------------------------------------------


@pytest.mark.parametrize("lacking", ["ring", "file"])
def test_a_member_answers_nothing_before_it_has_a_ring_and_its_file(lacking):
    member = Member()
    if lacking == "ring":
        member.rebalancing.version = NO_RING
    else:
        member.is_loading = True
    assert member.call(CheckKeys((), b"")).status == Status.OVERLOADED


def test_a_member_is_in_sync_for_a_value_only_if_it_owns_the_slot_and_has_checked_the_value():
    member = Member()
    member.hold(FAR_KEY, 100)
    assert (member.vouch(STOP), member.vouch(STOP, FAR_KEY)) == (IN_SYNC, NOTHING)
    member.pause()
    assert member.vouch(STOP) == NOTHING


@pytest.mark.parametrize(("own_stop", "expected"), [(STOP, [IN_FILE, NOTHING]), ("", [NOTHING, NOTHING])])
def test_a_file_votes_only_if_both_members_are_back_from_a_full_stop(own_stop, expected):
    member = Member()
    member.stale.on_file(own_stop, 2, member.now)
    assert [member.vouch(STOP), member.vouch("")] == expected


def test_an_owner_that_ran_through_an_unrecorded_stop_objects_to_the_values_that_it_cannot_confirm():
    member = Member()
    for slot in SLOT, FAR_SLOT:
        member.watermarks.forget(slot, version(500))
    assert [member.vouch(UNRECORDED, OTHER_KEY, second) for second in (499, 500)] == [STAYED_WITHOUT, NOTHING]
    assert member.vouch(STOP, OTHER_KEY) == member.vouch(UNRECORDED, FAR_KEY) == NOTHING
    member.stale.past.has_voting_file = True
    assert member.vouch(UNRECORDED, OTHER_KEY) == NOTHING


def test_the_ghost_of_the_very_version_shows_that_a_key_is_known():
    member = Member()
    member.store.lose(SLOT, KEY)
    assert member.check(KEY) == KNOWN


def test_a_member_that_came_back_after_the_caller_went_away_neither_confirms_nor_refutes():
    member = Member()
    member.pause()
    member.answer(n1=KNOWN)
    returned_ms = member.now.unix_ms
    for since_ms in 1, returned_ms - 1:
        assert (member.check(KEY, since_ms), member.check(OTHER_KEY, since_ms)) == (UNVERIFIED, UNSURE)
    for since_ms in 0, returned_ms:  # Release 0.10 names no time.
        assert (member.check(KEY, since_ms), member.check(OTHER_KEY, since_ms)) == (KNOWN, ABSENT)


def test_a_member_has_forgotten_from_the_very_millisecond_on_and_everywhere_before_its_start():
    member = Member()
    assert (member.forgotten(STARTED_S), member.forgotten(STARTED_S - 0.5)) == ([], [0, 1, 2, 3, 4])
    member.watermarks.forget(1, version(499))
    member.watermarks.forget(2, version(500))
    assert member.forgotten(500) == [2]


@pytest.mark.parametrize("work", ["fetching", "judging"])
def test_a_caller_that_awaits_sync_is_refused_until_all_slots_are_fetched_and_judged(work):
    member, request = Member(), AskForgotten(0, True, "pause")
    assert member.call(request).slots
    if work == "fetching":
        member.rebalancing.refetch(member.now)
    else:
        member.audit.begin([SLOT], is_hand_over=True)
    assert member.call(request).status == Status.UNCONFIRMED
    assert member.call(AskForgotten(0, False, "pause")).slots


@pytest.mark.parametrize("sign", ["evicted", "refused", "nearly full"])
def test_a_full_cache_names_no_slot_to_a_caller_that_has_kept_its_place(sign):
    member = Member()
    member.watermarks.forget(2, version(500))
    assert member.forgotten(400, "place kept") == [2]
    if sign == "evicted":
        member.store.memory.evictions = 1
    elif sign == "refused":
        member.store.refused = 1
    else:
        member.store.memory.limit_bytes = member.store.bytes_used
    assert (member.forgotten(400, "place kept"), member.forgotten(400)) == ([], [2])


@pytest.mark.parametrize(("reported_s", "expected"), [(399, [0, 1, 2]), (400, [0, 2]), (401, [0, 2])])
def test_a_slot_that_was_fetched_since_counts_as_forgotten_unless_it_was_emptied_since(reported_s, expected):
    member = Member()
    member.audit.copies.complete([3], (), at(300).unix_ms)
    member.audit.copies.complete([0, 1, 2], (), at(500).unix_ms)
    member.report(reported_s, affected=[1, 2], emptied=[1])
    assert (member.forgotten(400, awaits_sync=True), member.forgotten(400)) == (expected, [])


def test_a_caller_that_was_cut_off_keeps_the_slots_that_may_have_lost_data_here():
    member = Member()
    for slot in range(4):
        member.watermarks.forget(slot, version(500))
    member.audit.begin([1], is_hand_over=True)
    member.report(450, affected=[2])
    assert (member.forgotten(400, "cut"), member.forgotten(400)) == ([0, 3], [0, 1, 2, 3])


def test_only_a_caller_that_has_lost_its_place_gets_the_reports_of_lost_data():
    member = Member()
    member.report(450, affected=[2])
    found = [
        member.call(AskForgotten(0, False, isolation)).loss_reports for isolation in ("pause", "cut", "place kept")
    ]
    assert ([*map(unpack_reports, found[:2])], found[2]) == ([[*member.audit.log.reports]] * 2, b"")


# --- when it checks -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "is_checking"),
    [
        ({"ids": IDS[:2], "replicas": 2, "write_quorum": "1"}, True),
        ({"write_quorum": "all"}, False),
        ({"ids": IDS[:1], "write_quorum": "1"}, False),
        ({"cluster_version": 11}, False),
    ],
    ids=["writes to one of two", "writes to all", "a single member", "version 11"],
)
def test_a_pause_begins_a_check_only_if_writes_can_have_missed_the_member(options, is_checking):
    member = Member(**options)
    member.pause()
    assert member.stale.is_checking is is_checking


def test_neither_a_removal_with_one_replica_nor_a_file_at_version_11_begins_a_check():
    removed, restarted = Member(replicas=1), Member(cluster_version=11)
    removed.lose_place()
    restarted.stale.on_file(STOP, 2, restarted.now)
    assert (removed.stale.is_checking, restarted.stale.is_checking) == (False, False)


def test_a_removed_member_was_away_from_a_lease_before_its_last_record_until_it_has_a_new_place():
    member = Member()
    since_ms = member.now.unix_ms - round(1000 * member.transfers.settings.lease_ttl)
    for step in member.lose_place, member.get_place, member.renew_record:
        member.second += 100
        step()
    assert [question.since_unix_ms for question in member.answer(n1=KNOWN)] == [since_ms]
    assert [member.check(KEY, at(second).unix_ms) for second in (1199, 1200)] == [UNVERIFIED, KNOWN]


def test_a_check_covers_all_pauses_since_the_last_one():
    member = Member()
    member.pause(700)
    member.pause(800)
    questions = member.answer(n1=KNOWN)
    member.pause(900)
    member.second += 1
    questions += member.answer(n1=KNOWN)
    assert [question.since_unix_ms for question in questions] == [at(700).unix_ms, at(900).unix_ms]


def test_a_question_names_no_time_before_1970():
    member = Member()
    member.stale.on_pause(-5, member.now)
    assert [question.since_unix_ms for question in member.answer(n1=KNOWN)] == [0]


def test_values_from_a_file_are_checked_as_such_also_after_a_pause_but_only_once():
    member, questions = Member(), []
    member.stale.on_file(STOP, 2, member.now)
    for statement in IN_SYNC, KNOWN:
        member.pause()
        questions += member.answer(n1=statement)
    assert [type(question) for question in questions] == [CheckSavedKeys, CheckKeys]


@pytest.mark.parametrize("reason", ["no place", "a newer record"])
def test_a_member_asks_only_while_it_has_a_place_in_the_newest_ring(reason):
    searching, asking = Member(), Member()
    assert not searching.stale.has_slices
    for member in searching, asking:
        member.pause()
    assert asking.stale.poll(IDS, asking.now, has_time=True)
    assert (searching.stale.has_slices, asking.stale.has_slices, asking.stale.deadline() < inf) == (True, False, True)
    for member in searching, asking:
        if reason == "no place":
            member.lose_place()
        else:
            member.stale.follow(member.record.amend("n1", "flushed", member.record.admin_commands), member.now)
    assert (searching.stale.has_slices, searching.answer(n1=KNOWN), asking.stale.deadline()) == (False, [], inf)


def test_a_value_that_was_written_after_the_return_is_not_checked():
    member = Member()
    member.pause()
    member.hold(OTHER_KEY, member.second + 0.0015)
    member.answer(n1=ABSENT, n2=ABSENT)
    assert (member.has(), member.has(OTHER_KEY)) == (False, True)


# --- its verdicts -------------------------------------------------------------------------------------


def test_each_value_of_a_page_has_its_own_verdict_and_only_unconfirmed_ones_are_counted():
    member, said = Member(), {KEY: KNOWN, OTHER_KEY: ABSENT, b"{slot}outdated": NEWER}
    for key in [*said][1:]:
        member.hold(key, 100)
    member.pause()
    member.answer(n1=said, n2=said)
    assert [member.has(key) for key in said] == [True, False, False]
    assert (member.stale.dropped_count, member.transfers.progress) == (1, 1)


def test_the_only_previous_owner_refutes_a_value_alone():
    member = Member(write_quorum="1")
    member.pause()
    member.audit.holders = ring_of(("n1",), 3)
    member.answer(n1=ABSENT)
    assert not member.has()


def test_the_report_of_a_kept_value_names_the_owners_that_were_away():
    member = Member()
    member.pause()
    member.answer(n1=ABSENT, n2=UNSURE)
    assert [report.nodes for report in member.audit.log.reports] == [("n0", "n2")]


@pytest.mark.parametrize(("is_audited", "level"), [(True, COMPLETE), (False, EMPTY)])
def test_a_slot_that_has_had_stale_values_proves_nothing_unless_it_was_owned_without_a_break(is_audited, level):
    member = Member()
    (member.audit.copies.complete if is_audited else member.audit.copies.receive)([SLOT], (), member.now.unix_ms)
    member.pause()
    member.answer(n1=ABSENT, n2=ABSENT)
    assert member.audit.copies.level(SLOT) == level


@pytest.mark.parametrize(
    ("files_needed", "said", "is_kept", "level"),
    [
        (1, (NOTHING, NOTHING), True, COMPLETE),
        (2, (IN_FILE, NOTHING), True, COMPLETE),
        (2, (IN_FILE, IN_FILE), True, COMPLETE),
        (2, (NOTHING, NOTHING), False, LACKS_VALUES),
        (2, (IN_FILE, STAYED_WITHOUT), False, PARTIAL),
        (2, (IN_SYNC, STAYED_WITHOUT), True, COMPLETE),
        (0, (IN_FILE, IN_FILE), False, LACKS_VALUES),
    ],
    ids=["its own file", "enough", "more", "too few", "an objection", "an owner in sync", "no full stop"],
)
def test_a_value_from_a_file_needs_an_owner_in_sync_or_enough_files(files_needed, said, is_kept, level):
    member = Member()
    member.rebalancing.resume([SLOT])
    member.stale.on_file(STOP, files_needed, member.now)
    member.answer(n1=said[0], n2=said[1])
    assert (member.has(), member.audit.copies.level(SLOT)) == (is_kept, level)


# --- values that wait ---------------------------------------------------------------------------------


def waiting_for_n2():
    member = Member()
    member.hold(OTHER_KEY, 100)
    member.pause()
    member.answer(n1={KEY: ABSENT, OTHER_KEY: KNOWN})
    assert (member.stale.waiting_count, member.stale.waiting_for) == (1, {"n2"})
    return member


@pytest.mark.parametrize("end", ["return", "removal"])
def test_a_value_is_asked_about_again_only_when_the_absent_owner_is_back_or_removed(end):
    member = waiting_for_n2()
    for late_s in 0, 0.25:
        assert member.stale.deadline() == member.second + RETRY_S
        member.second += RETRY_S + late_s
        assert member.answer(n1=KNOWN) == []
    member.second += RETRY_S
    if end == "removal":
        member.rebalancing.rings = (ring_of(IDS[:2], 3),)
    assert member.stale.poll(IDS if end == "return" else IDS[:2], member.now, has_time=False) == []
    assert member.stale.deadline() == inf
    assert [question.keys for question in member.answer(n1=KNOWN)] == [(KEY,)]
    assert (member.stale.waiting_count, member.stale.waiting_for) == (0, set())


@pytest.mark.parametrize("end", ["write", "eviction"])
def test_a_key_stops_waiting_when_its_older_value_is_gone(end):
    member = waiting_for_n2()
    assert member.stale.unchecked.has(SLOT, KEY)
    if end == "write":
        member.hold(KEY, member.second + 0.0015)
    else:
        member.store.lose(SLOT, KEY)
    assert not member.stale.unchecked.has(SLOT, KEY)


def test_all_keys_of_a_slot_are_unchecked_before_its_search_and_then_only_those_that_wait():
    unchecked = UncheckedValues()
    unchecked.slots.update({SLOT: {KEY}, FAR_SLOT: set()})
    assert [unchecked.has(key_slot(key), key) for key in (KEY, OTHER_KEY, FAR_KEY)] == [True, False, True]


def test_no_page_has_a_value_that_waits():
    stale, refusal = waiting_for_n2().stale, Refusal(Status.NO_BODY)
    page = RangePage(pack_page([SlotPart(SLOT, dict.fromkeys([KEY, OTHER_KEY], version(100)))]), 1, NO_RING)
    assert [[*part.entries] for part in unpack_page(stale.hide_waiting(page).parts)] == [[OTHER_KEY]]
    assert stale.hide_waiting(refusal) == refusal


# --- files and upgrades -------------------------------------------------------------------------------


@pytest.mark.parametrize(("cluster_version", "saved"), [(10, [b"deleted", b"new"]), (11, [b"old", b"deleted", b"new"])])
def test_at_version_10_a_slot_that_is_being_fetched_is_saved_without_its_older_values(cluster_version, saved):
    member = Member(cluster_version=cluster_version)
    member.rebalancing.changed_unix_ms = at(500).unix_ms
    entries = {
        b"old": pack_record(version(500), b"value"),
        b"deleted": pack_record(version(100), b"", tombstone=True),
        b"new": pack_record(version(501), b"value"),
    }
    assert [*member.stale.for_file(SlotPart(SLOT, entries)).entries] == saved


def test_only_the_upgrade_verifies_up_to_the_lag_and_a_cluster_of_version_10_takes_that_back():
    member = Member()
    older = member.record
    member.renew_record()
    assert member.watermarks.verified[SLOT] == VERSION_ZERO
    member.use(member.record.upgrade("n1", 11))
    upgraded = member.transfers.closing.proposal(member.now)
    member.second += 100
    member.renew_record()
    assert (member.watermarks.verified[SLOT], member.watermarks.verified[FAR_SLOT]) == (upgraded, VERSION_ZERO)
    member.use(older)
    assert member.watermarks.verified[SLOT] == VERSION_ZERO


def test_the_upgrade_verifies_no_slot_with_unchecked_values():
    member = waiting_for_n2()
    member.use(member.record.upgrade("n1", 11))
    assert member.watermarks.verified[SLOT] == VERSION_ZERO
