"""The machine that deals with etcd, driven event by event."""

import random
from dataclasses import replace
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace as changed

from zephyr.config import Settings
from zephyr.etcd.lease import LEAVE_MAX_S, EtcdMembership, confirmed_for_s
from zephyr.etcd.registration import Keyspace, decode_registration, encode_registration
from zephyr.protocol.events import (
    CheckKeys,
    EtcdCallFailed,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    GrantLease,
    KeepLeaseAlive,
    KeyChange,
    KeyValue,
    LeaseGranted,
    LeaseKeptAlive,
    Note,
    ReadSnapshot,
    RevokeLease,
    TransactKey,
    WatchKeys,
)
from zephyr.protocol.model import EtcdStatus, Instant, Member, Registration
from zephyr.ring.record import Place, ReplicationConfig, RingRecord, first_record

SETTINGS = Settings(id="n1")
MEMBER = Member("n1", "h:1", "h:2", "h:3", epoch=1000)
KEYS = Keyspace("dev")
SHAPE = (3, 1024)
RING = first_record(500, [Place("n1", 1.0, "", 0)], ReplicationConfig(*SHAPE), "n1", "first")


def at(second: float) -> Instant:
    return Instant(second, 1000 + int(second * 1000))


def pair(key: bytes, value: bytes, revision: int = 5, lease_id: int = 9) -> KeyValue:
    return KeyValue(key, value, revision, lease_id)


def registration(node_id: str, *, epoch: int = 700, state: str = "serving", revision: int = 5) -> KeyValue:
    member = Member(node_id, "h:1", "h:2", f"{node_id}:3", epoch, state=state)
    return pair(KEYS.member(node_id), encode_registration(member, SHAPE), revision)


def ring_pair(record: RingRecord = RING, revision: int = 2) -> KeyValue:
    return pair(KEYS.ring, record.text, revision, 0)


def calls(effects):
    return [effect for effect in effects if not isinstance(effect, Note)]


def notes(effects):
    return [effect.entry.kind for effect in effects if isinstance(effect, Note)]


class Fixture:
    """A machine, and a shortcut to a registered one."""

    def __init__(self, settings: Settings = SETTINGS):
        self.machine = EtcdMembership(settings, MEMBER, random.Random(1), at(0))

    def registered(self, *others: KeyValue):
        machine = self.machine
        assert calls(machine.start(at(0))) == [ReadSnapshot()]
        effects = calls(machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(), *others)), at(0.1)))
        ttl_s = round(machine.settings.lease_ttl)
        assert effects == [WatchKeys(1, 11), GrantLease(ttl_s)]
        [put] = calls(machine.on_granted(LeaseGranted(77, ttl_s, 0.1), at(0.2)))
        assert isinstance(put, TransactKey)
        assert (put.key, put.lease_id, put.expected_mod_revision) == (KEYS.member("n1"), 77, 0)
        assert calls(machine.on_transacted(EtcdTransactionDone("register", True, 11), at(0.3))) == []
        assert machine.registered
        return machine


def test_a_node_lists_then_watches_then_registers_under_a_lease():
    machine = Fixture().registered(registration("n2"))
    assert list(machine.registrations) == ["n2", "n1"]
    assert machine.status().state == "connected"
    assert machine.lease_deadline_s == pytest.approx(10.1), "the lease lives from the sending on"


@pytest.mark.parametrize("is_watch_first", [False, True])
def test_a_registration_is_noted_whether_the_watch_or_the_reply_comes_first(is_watch_first):
    machine = Fixture().machine
    machine.start(at(0))
    machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(),)), at(0.1))
    [put] = calls(machine.on_granted(LeaseGranted(77, 10, 0.1), at(0.2)))
    if is_watch_first:
        machine.on_watched(EtcdWatched(1, 11, (KeyChange(put.key, put.value, 11, 77),)), at(0.25))
    assert notes(machine.on_transacted(EtcdTransactionDone("register", True, 11), at(0.3))) == ["registered"]


def test_a_lease_that_was_wanted_again_while_it_was_granted_is_granted_once():
    machine = Fixture().machine
    machine.start(at(0))
    effects = calls(machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(),)), at(0.1)))
    assert GrantLease(10) in effects
    machine.on_watched(EtcdWatched(1, 11, (KeyChange(KEYS.member("n2"), None, 11, 0),)), at(0.15))
    [put] = calls(machine.on_granted(LeaseGranted(77, 10, 0.1), at(0.2)))
    assert isinstance(put, TransactKey)
    assert calls(machine.poll(at(0.3))) == []


def test_a_registration_refused_after_an_outage_leads_to_a_new_lease_without_a_wait_for_the_old_ones_keep_alive():
    machine = Fixture().registered()
    [keep_alive] = calls(machine.poll(at(3.6)))[-1:]
    assert keep_alive == KeepLeaseAlive(77)
    machine.on_failed(EtcdCallFailed(keep_alive, "deadline", definite=False), at(5.6))
    machine.on_watch_ended(EtcdWatchEnded(1, "stream ended"), at(5.6))
    assert KeepLeaseAlive(77) in calls(machine.poll(at(5.9)))
    put = calls(machine.on_snapshot(EtcdSnapshotRead(20, (ring_pair(),)), at(20)))[-1]
    assert isinstance(put, TransactKey)
    effects = calls(machine.on_failed(EtcdCallFailed(put, "requested lease not found", definite=True), at(20.1)))
    assert effects == [GrantLease(10)]
    [put] = calls(machine.on_granted(LeaseGranted(78, 10, 20.1), at(20.2)))
    assert put.lease_id == 78
    assert machine.reachable
    effects = machine.on_failed(EtcdCallFailed(KeepLeaseAlive(77), "deadline", definite=False), at(20.3))
    assert effects == [KeepLeaseAlive(78)]  # It ends the failure of the renewals.
    assert machine.reachable, "the result of the old lease's keep-alive does not matter"


def test_a_second_listing_notes_only_the_changes():
    machine = Fixture().registered(registration("n2"), registration("n3"))
    machine.on_watch_ended(EtcdWatchEnded(1, "stream ended"), at(1))
    own = pair(KEYS.member("n1"), encode_registration(MEMBER, SHAPE), 11, 77)
    listing = EtcdSnapshotRead(14, (ring_pair(), own, registration("n2"), registration("n4")))
    told = [
        (effect.entry.kind, effect.entry.member, effect.entry.detail)
        for effect in machine.on_snapshot(listing, at(1.1))
        if isinstance(effect, Note)
    ]
    assert told == [("registration", "n4", "serving, epoch 700"), ("registration-gone", "n3", "its lease ended")]


def test_a_lost_lease_leads_to_a_new_lease_and_the_same_generation_registers_again():
    machine = Fixture().registered()
    machine.poll(at(3.6))
    effects = machine.on_kept_alive(LeaseKeptAlive(77, 0, 3.6), at(3.7))
    assert "lease-lost" in notes(effects)
    assert ReadSnapshot() in calls(effects)
    effects = calls(machine.on_snapshot(EtcdSnapshotRead(12, (ring_pair(),)), at(3.8)))
    assert effects == [WatchKeys(2, 13), GrantLease(10)]
    [put] = calls(machine.on_granted(LeaseGranted(78, 10, 3.8), at(3.9)))
    assert decode_registration("n1", put.value) == Registration(MEMBER, 0, 0, SHAPE)


def test_a_registration_deleted_by_hand_is_put_again():
    machine = Fixture().registered()
    effects = machine.on_watched(EtcdWatched(1, 12, (KeyChange(KEYS.member("n1"), None, 12, 0),)), at(1))
    [put] = calls(effects)
    assert isinstance(put, TransactKey)
    assert decode_registration("n1", put.value) == Registration(MEMBER, 0, 0, SHAPE)


def test_two_registrations_within_a_moment_are_spaced():
    machine = Fixture().registered()
    gone = KeyChange(KEYS.member("n1"), None, 12, 0)
    assert calls(machine.on_watched(EtcdWatched(1, 12, (gone,)), at(0.35))) == []
    assert machine.deadline() == pytest.approx(0.5)
    assert isinstance(calls(machine.poll(at(0.5)))[0], TransactKey)


def test_a_revision_below_one_seen_before_the_call_means_that_etcd_was_wiped():
    machine = Fixture().registered(registration("n2"))
    assert calls(machine.poll(at(3.6)))[0] == CheckKeys()
    assert calls(machine.on_checked(EtcdKeysChecked(1, ()), at(3.7))) == [ReadSnapshot()]
    effects = machine.on_snapshot(EtcdSnapshotRead(1, ()), at(3.8))
    assert "etcd-wiped" in notes(effects)
    assert machine.record is None


def test_a_check_overtaken_by_the_watch_is_no_wipe():
    machine = Fixture().registered()
    machine.poll(at(3.6))
    change = KeyChange(registration("n3").key, registration("n3").value, 12, 9)
    machine.on_watched(EtcdWatched(1, 12, (change,)), at(3.65))
    keys = tuple(sorted({KEYS.ring: 2, KEYS.member("n1"): 11}.items()))
    assert ReadSnapshot() not in calls(machine.on_checked(EtcdKeysChecked(11, keys), at(3.7)))


def test_a_check_that_differs_from_the_watch_leads_to_a_full_listing():
    machine = Fixture().registered()
    machine.poll(at(3.6))
    keys = ((KEYS.member("n1"), 11), (KEYS.member("n9"), 13), (KEYS.ring, 2))
    assert ReadSnapshot() in calls(machine.on_checked(EtcdKeysChecked(13, keys), at(3.7)))


def test_a_check_that_agrees_leads_to_nothing_but_the_next_one():
    machine = Fixture().registered()
    machine.poll(at(3.6))
    keys = ((KEYS.member("n1"), 11), (KEYS.ring, 2))
    assert calls(machine.on_checked(EtcdKeysChecked(11, keys), at(3.7))) == []
    assert machine.deadline() <= 3.7 + 10 / 3


def test_the_next_comparison_comes_before_the_last_one_is_worth_nothing_however_long_a_lease_is():
    settings = replace(SETTINGS, lease_ttl=60.0)
    machine = Fixture(settings).registered()
    assert machine.deadline() <= 0.1 + confirmed_for_s(settings) / 2


def test_a_watch_that_ended_leads_to_a_full_listing_and_an_old_watch_is_ignored():
    machine = Fixture().registered()
    assert calls(machine.on_watch_ended(EtcdWatchEnded(99, "old"), at(1))) == []
    effects = machine.on_watch_ended(EtcdWatchEnded(1, "compacted"), at(1))
    assert calls(effects) == [ReadSnapshot()]
    assert notes(effects) == ["etcd-watch-ended"]
    gone = KeyChange(KEYS.member("n1"), None, 12, 0)
    assert machine.on_watched(EtcdWatched(1, 12, (gone,)), at(1.1)) == []


def test_silence_of_etcd_removes_no_registration_and_is_noted_once():
    machine = Fixture().registered(registration("n2"))
    machine.on_watch_ended(EtcdWatchEnded(1, "stream ended"), at(1))
    effects = machine.on_failed(EtcdCallFailed(ReadSnapshot(), "connection refused", definite=False), at(3))
    assert notes(effects) == ["etcd-unreachable"]
    assert machine.status().state == "unreachable"
    assert machine.status().reason == "connection refused"
    machine.poll(at(3.2))
    assert notes(machine.on_failed(EtcdCallFailed(ReadSnapshot(), "connection refused", definite=False), at(4))) == []
    assert sorted(machine.registrations) == ["n1", "n2"]


def test_failed_listings_back_off_to_a_second_and_no_further():
    machine = Fixture().machine
    machine.start(at(0))
    now_s, pauses = 0.0, []
    for _ in range(12):
        machine.on_failed(EtcdCallFailed(ReadSnapshot(), "refused", definite=False), at(now_s))
        pauses.append(machine.deadline() - now_s)
        now_s = machine.deadline()
        machine.poll(at(now_s))
    assert pauses[0] < 0.2
    assert all(0.75 <= pause <= 1.25 for pause in pauses[5:])


def elsewhere(epoch: int) -> KeyValue:
    """Return a registration under this node's id, of a process at another address."""
    member = changed(MEMBER, gossip="elsewhere:2", epoch=epoch)
    return pair(KEYS.member("n1"), encode_registration(member, SHAPE), 8)


def test_a_registration_of_an_earlier_generation_at_the_same_address_is_replaced_at_once():
    machine = Fixture().machine
    machine.start(at(0))
    machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(), registration("n1", epoch=900, revision=8))), at(0.1))
    [put] = calls(machine.on_granted(LeaseGranted(77, 10, 0.1), at(0.2)))
    assert put.expected_mod_revision == 8
    assert decode_registration("n1", put.value).member.epoch == MEMBER.epoch


@pytest.mark.parametrize("epoch", [MEMBER.epoch - 1, MEMBER.epoch + 1])
def test_a_registration_of_the_same_id_elsewhere_stays_until_that_process_was_found_silent(epoch):
    machine = Fixture().machine
    machine.start(at(0))
    machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(), elsewhere(epoch))), at(0.1))
    assert calls(machine.on_granted(LeaseGranted(77, 10, 0.1), at(0.2))) == []
    assert calls(machine.announce(MEMBER, at(0.3), (epoch - 5,))) == [], "that was another life"
    [put] = calls(machine.announce(MEMBER, at(0.4), (epoch - 5, epoch)))
    assert put.expected_mod_revision == 8


def test_a_leave_ends_the_lease_and_with_it_the_registration():
    machine = Fixture().registered()
    assert calls(machine.leave(at(1))) == [RevokeLease(77)]
    assert not machine.left
    machine.on_revoked(at(1.2))
    assert machine.left
    assert machine.deadline() == inf, "nothing is left to be done"


@pytest.mark.parametrize("is_revoked_first", [True, False])
def test_a_keep_alive_that_the_leave_overtakes_is_no_lost_lease(is_revoked_first):
    machine = Fixture().registered()
    assert KeepLeaseAlive(77) in machine.poll(at(3.6))
    machine.leave(at(3.6))
    answers = [
        lambda: machine.on_revoked(at(3.7)),
        lambda: machine.on_kept_alive(LeaseKeptAlive(77, 0, 3.6), at(3.7)),
    ]
    effects = [effect for answer in (answers if is_revoked_first else answers[::-1]) for effect in answer()]
    assert (notes(effects), calls(effects)) == (["left"], [])


def test_a_leave_that_etcd_cannot_hear_ends_by_itself():
    machine = Fixture().registered()
    machine.leave(at(1))
    machine.poll(at(1 + LEAVE_MAX_S - 0.01))
    assert not machine.left
    machine.poll(at(1 + LEAVE_MAX_S))
    assert machine.left


# --- announcements --------------------------------------------------------------------------------------


def test_a_node_that_changes_overwrites_its_own_registration():
    machine = Fixture().registered()
    assert machine.announce(MEMBER, at(1)) == []
    leaving = changed(MEMBER, state="leaving", weight=2.0)
    [put] = calls(machine.announce(leaving, at(1)))
    assert (put.tag, put.expected_mod_revision, put.lease_id) == ("register", 11, 77)
    assert decode_registration("n1", put.value) == Registration(leaving, 0, 0, SHAPE)
    machine.on_transacted(EtcdTransactionDone("register", True, 12), at(1.1))
    assert machine.registrations["n1"].member == leaving


def test_an_earlier_epoch_of_this_process_is_no_other_generation():
    machine = Fixture().registered()
    [put] = calls(machine.announce(changed(MEMBER, epoch=2000), at(1)))
    assert isinstance(put, TransactKey), "no process is probed"
    assert not machine.registered
    machine.on_transacted(EtcdTransactionDone("register", True, 12), at(1.1))
    assert machine.registered


# --- the ring's record ----------------------------------------------------------------------------------


def test_the_ring_is_read_with_the_listing_followed_by_the_watch_and_gone_with_its_key():
    machine = Fixture().registered()
    assert machine.record == RING
    following = RING.next("n2", "n2 joined", put=[Place("n2", 1.0, "", 0)])
    machine.on_watched(EtcdWatched(1, 12, (KeyChange(KEYS.ring, following.text, 12, 0),)), at(1))
    assert machine.record == following
    machine.on_watched(EtcdWatched(1, 13, (KeyChange(KEYS.ring, None, 13, 0),)), at(2))
    assert machine.record is None


def test_an_unreadable_ring_is_shown_and_is_none():
    machine = Fixture().registered()
    effects = machine.on_watched(EtcdWatched(1, 12, (KeyChange(KEYS.ring, b"{}", 12, 0),)), at(1))
    assert notes(effects) == ["unusable-key"]
    assert machine.record is None


def test_a_key_that_stays_unusable_is_reported_once():
    machine = Fixture().registered()
    key, good, reports = KEYS.member("n2"), registration("n2").value, []
    for revision, value in enumerate((b"1", b"2", good, b"3", b"4"), start=12):
        effects = machine.on_watched(EtcdWatched(1, revision, (KeyChange(key, value, revision, 0),)), at(1))
        reports.append(notes(effects))
    assert reports == [["unusable-key"], [], ["registration"], ["unusable-key"], []]


def test_a_ring_is_proposed_over_the_one_that_stands():
    machine = Fixture().registered()
    following = RING.next("n1", "n2 joined", put=[Place("n2", 1.0, "", 0)])
    effects = machine.propose(following, at(1))
    assert notes(effects) == ["ring-proposed"]
    assert calls(effects) == [TransactKey("ring", KEYS.ring, following.text, 0, 2)]
    assert machine.record == RING, "etcd has yet to decide"
    assert calls(machine.on_transacted(EtcdTransactionDone("ring", False, 12), at(1.1))) == [CheckKeys()]


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_proposal_waits_for_the_end_of_the_one_before_and_follows_the_ring_that_it_was_made_for(is_overtaken):
    machine = Fixture().registered()
    machine.propose(RING.next("n1", "a change"), at(1))
    theirs = RING.next("n2", "another change")
    machine.on_watched(EtcdWatched(1, 12, (KeyChange(KEYS.ring, theirs.text, 12, 0),)), at(1))
    following = theirs.next("n1", "a change")
    assert calls(machine.propose(following, at(1))) == []
    if is_overtaken:
        later = theirs.next("n2", "one more change")
        machine.on_watched(EtcdWatched(1, 13, (KeyChange(KEYS.ring, later.text, 13, 0),)), at(1))
    sent = calls(machine.on_transacted(EtcdTransactionDone("ring", False, 12), at(1.1)))
    puts = [] if is_overtaken else [TransactKey("ring", KEYS.ring, following.text, 0, 12)]
    assert [call for call in sent if isinstance(call, TransactKey)] == puts
    assert machine.deadline() > 1.1


def test_a_ring_is_proposed_where_none_stands():
    machine = Fixture().machine
    machine.start(at(0))
    assert machine.propose(RING, at(0)) == [], "nothing is known of etcd yet"
    machine.on_snapshot(EtcdSnapshotRead(1, ()), at(0.1))
    assert calls(machine.propose(RING, at(0.2))) == [TransactKey("ring", KEYS.ring, RING.text, 0, 0)]


def test_a_ring_whose_proposal_failed_is_not_proposed_again_by_itself():
    machine = Fixture().registered()
    [put] = calls(machine.propose(RING.next("n1", "a change"), at(1)))
    machine.on_failed(EtcdCallFailed(put, "deadline", definite=False), at(2))
    assert put not in calls(machine.poll(at(3)))


# --- an etcd that refuses to write ----------------------------------------------------------------------


def test_an_etcd_out_of_space_is_reachable_and_its_refusal_is_noted_once():
    machine = Fixture().registered()
    told = []
    for second in (1, 2):
        [put] = calls(machine.propose(RING.next("n1", "a change"), at(second)))
        told += notes(machine.on_failed(EtcdCallFailed(put, "database space exceeded", definite=True), at(second)))
    assert told == ["etcd-refuses"]
    assert machine.reachable
    assert machine.status().state == "connected"
    assert machine.status().reason == "etcd refuses to write: database space exceeded"
    machine.propose(RING.next("n1", "a change"), at(3))
    machine.on_transacted(EtcdTransactionDone("ring", True, 12), at(3))
    assert machine.status().reason == ""


def test_a_refusal_ends_when_etcd_writes_again_although_this_node_has_nothing_to_write():
    machine = Fixture().registered()
    [put] = calls(machine.propose(RING.next("n1", "a change"), at(1)))
    for second in (1, 4):
        machine.on_failed(EtcdCallFailed(put, "database space exceeded", definite=True), at(second))
        assert machine.refusal
        [put] = [call for call in machine.poll(at(second + 3)) if isinstance(call, TransactKey)]
        assert put.expected_mod_revision < 0, "it must change nothing"
    changes = machine.change_count
    machine.on_transacted(EtcdTransactionDone(put.tag, False, 11), at(7))
    assert (machine.status().reason, machine.change_count > changes, machine.mirror.is_synced) == ("", True, True)
    assert not any(isinstance(call, TransactKey) for call in machine.poll(at(100)))


def answered(machine, call, second):
    """Let a call succeed."""
    now = at(second)
    match call:
        case ReadSnapshot():
            return machine.on_snapshot(EtcdSnapshotRead(11, (ring_pair(),)), now)
        case CheckKeys():
            return machine.on_checked(EtcdKeysChecked(machine.revision, tuple(machine.mirror._keys.items()), 0), now)
        case KeepLeaseAlive():
            return machine.on_kept_alive(LeaseKeptAlive(call.lease_id, 10, second), now)
        case GrantLease():
            return machine.on_granted(LeaseGranted(77, 10, second), now)
        case TransactKey():
            return machine.on_transacted(EtcdTransactionDone(call.tag, call.tag != "probe", 11), now)
    return []


def run(machine, effects, seconds, failing=(), *, definite=False):
    """Fail the calls of some types, and answer all others. Yield the effects of each step."""
    for second in seconds:
        waiting = calls([*effects, *machine.poll(at(second))])
        effects = []
        for call in waiting:
            if isinstance(call, failing):
                effects += machine.on_failed(EtcdCallFailed(call, "timed out", definite=definite), at(second))
            else:
                effects += answered(machine, call, second)
        yield effects


@pytest.mark.parametrize("definite", [False, True])
@pytest.mark.parametrize("failing", [(ReadSnapshot, CheckKeys), KeepLeaseAlive, GrantLease, TransactKey], ids=str)
def test_a_failure_lasts_until_a_call_of_its_kind_succeeds(failing, definite):
    machine = Fixture().machine if failing is GrantLease else Fixture().registered()
    first = machine.start(at(1)) if failing is GrantLease else machine.propose(RING.next("n1", "a change"), at(1))
    told, reasons, effects = [], [], []
    for effects in run(machine, first, range(1, 60), failing, definite=definite):
        told += notes(effects) if machine.reported_status().reason else []
        reasons.append(machine.reported_status().reason)
    assert len(set(reasons[5:])) == 1
    assert reasons[-1].endswith("timed out")
    assert [kind for kind in told if kind.startswith("etcd-")] in (["etcd-unreachable"], ["etcd-refuses"])
    list(run(machine, effects, range(60, 65)))
    assert machine.reported_status() == EtcdStatus("connected", "")


def test_an_etcd_that_comes_back_full_is_not_called_down_for_a_lease_that_has_expired():
    machine, full = Fixture().registered(), "e:2379: out of space, refuses writes"
    renewal = calls(machine.poll(at(3.6)))[-1]
    machine.on_failed(EtcdCallFailed(renewal, "e:2379: timed out", definite=False), at(5.6))
    machine.on_watch_ended(EtcdWatchEnded(1, "stream ended"), at(5.6))
    machine.poll(at(5.9))
    registration = calls(machine.on_snapshot(EtcdSnapshotRead(20, (ring_pair(),)), at(20)))[-1]
    effects = machine.on_failed(EtcdCallFailed(registration, full, definite=True), at(20.1))
    effects += machine.on_kept_alive(LeaseKeptAlive(77, 0, 20.0), at(20.2))
    [grant] = [call for call in calls([*effects, *machine.poll(at(22))]) if isinstance(call, GrantLease)]
    machine.on_failed(EtcdCallFailed(grant, full, definite=True), at(22))
    assert machine.reported_status() == EtcdStatus("connected", f"etcd refuses to write: {full}")


def test_a_renewed_lease_does_not_let_the_membership_rely_on_an_etcd_that_refuses_listings():
    machine = Fixture().registered()
    seen = [machine.reachable for _ in run(machine, [], range(1, 30), (ReadSnapshot, CheckKeys), definite=True)]
    assert not any(seen[5:])
    assert machine.lease_deadline_s > 30


def test_each_new_reason_of_an_outage_is_noted_once():
    machine = Fixture().registered()
    machine.on_watch_ended(EtcdWatchEnded(1, "stream ended"), at(1))
    told = []
    for second, reason in enumerate(["a:1: connection refused", "b:1: certificate has expired"] * 2, 1):
        machine.poll(at(2 * second))
        effects = machine.on_failed(EtcdCallFailed(ReadSnapshot(), reason, definite=False), at(2 * second))
        told += [(effect.entry.detail, effect.entry.facts) for effect in effects if isinstance(effect, Note)]
    assert told == [("a:1: connection refused", ()), ("b:1: certificate has expired", ("still",))]


def test_a_refused_registration_makes_the_machine_check_its_lease():
    machine = Fixture().machine
    machine.start(at(0))
    machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(),)), at(0.1))
    [put] = calls(machine.on_granted(LeaseGranted(77, 10, 0.1), at(0.2)))
    effects = machine.on_failed(EtcdCallFailed(put, "requested lease not found", definite=True), at(0.3))
    assert KeepLeaseAlive(77) in calls(effects)


@pytest.mark.parametrize(
    "value",
    [
        b"", b"[]", b"nonsense", b'{"id": "n2"}', b"[" * 5000,
        encode_registration(changed(MEMBER, id="n3"), SHAPE),
        encode_registration(changed(MEMBER, id="n2", weight=1e9), SHAPE),
        encode_registration(changed(MEMBER, id="n2", epoch=-1), SHAPE),
        encode_registration(changed(MEMBER, id="n2", peer="nowhere"), SHAPE),
        encode_registration(changed(MEMBER, id="n2", zone="a b"), SHAPE),
        encode_registration(changed(MEMBER, id="n2", protocol=(2, 1)), SHAPE),
        encode_registration(changed(MEMBER, id="n2", state="dancing"), SHAPE),
        b'{"id": "n2", "http": "h:1", "gossip": "h:1", "peer": "h:1", "epoch": true, "weight": 1}',
    ],
)  # fmt: skip
def test_garbage_under_the_prefix_is_shown_and_ignored(value):
    machine = Fixture().machine
    machine.start(at(0))
    effects = machine.on_snapshot(EtcdSnapshotRead(10, (ring_pair(), pair(KEYS.member("n2"), value))), at(0.1))
    assert "unusable-key" in notes(effects)
    assert "n2" not in machine.registrations


def test_keys_of_other_clusters_within_the_range_are_not_ours():
    assert KEYS.kind(b"/zephyrcache/live/members/n1") == ("", "")
    assert KEYS.kind(b"/zephyrcache/members/a/b") == ("", "")
    assert KEYS.kind(b"/zephyrcache/members/n1") == ("members", "n1")
    assert Keyspace("live").kind(b"/zephyrcache/live/ring") == ("ring", "")


@given(
    st.from_regex(r"[A-Za-z0-9._-]{1,64}", fullmatch=True),
    st.integers(0, 1 << 62),
    st.floats(0.1, 10),
    st.sampled_from(["serving", "leaving"]),
)
def test_a_registration_survives_its_encoding(node_id, epoch, weight, state):
    member = Member(node_id, "h:1", "h:2", "[::1]:3", epoch, weight, "z", state)
    assert decode_registration(node_id, encode_registration(member, (2, 64))) == Registration(member, 0, 0, (2, 64))


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_refused_with_a_reason(value):
    with pytest.raises(ValueError, match=r".+"):
        decode_registration("n1", value)
