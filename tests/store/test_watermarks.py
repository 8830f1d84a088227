"""What a store has forgotten, verified and closed, and which values it admits by that."""

import pytest

from tests.support.replication.replicas import UNIX_MS, at, empty_store
from zephyr.protocol.model import FlushMark, Instant
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import GHOSTS_OF_SLOT_MAX, hash_key, just_below
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, VERSION_MAX, VERSION_ZERO, pack_record, version_after
from zephyr.store.store import GHOSTS_TAKEN_KEYS_MAX
from zephyr.store.watermarks import Watermarks

pytestmark = pytest.mark.smoke

KEY = b"{slot}key"
SLOT, OTHER = key_slot(KEY), 1
HOUR_S = 3600
AHEAD_MAX_MS = 2 * CLOCK_DRIFT_MAX_MS


def version(second):
    return version_after(at(second).unix_ms)


@pytest.fixture
def marks():
    return Watermarks()


def test_forgetting_raises_one_slot_and_never_lowers_it(marks):
    for slot, second in (SLOT, 2), (OTHER, 9), (SLOT, 5), (SLOT, 3):
        marks.forget(slot, version(second))
    assert [marks.forgotten(slot) for slot in (SLOT, OTHER, 0)] == [version(5), version(9), VERSION_ZERO]
    for second in 7, 6:
        marks.forget_everywhere(version(second))
    assert [marks.forgotten(slot) for slot in (SLOT, OTHER, 0)] == [version(7), version(9), version(7)]


def test_forgetting_in_one_slot_changes_no_later_slot(marks):
    marks.forget(SLOT, version(5))
    marks.forget(OTHER, version(2))
    assert [marks.forgotten(slot) for slot in (SLOT, SLOT + 1)] == [version(5), VERSION_ZERO]


def test_a_slot_confirms_from_what_it_has_forgotten_itself_on(marks):
    marks.forget(SLOT, version(5))
    marks.forget(OTHER, version(9))
    assert [marks.confirms(SLOT, version(second)) for second in (4, 5, 6)] == [False, True, True]


def test_the_gate_admits_from_what_is_forgotten_on_and_lowers_what_is_verified(marks):
    marks.forget(SLOT, version(5))
    marks.close(version(9))
    marks.verify([SLOT, OTHER], version(9))
    assert (marks.admit(SLOT, version(4)), marks.verified[SLOT]) == (False, version(9))
    assert (marks.admit(SLOT, version(10)), marks.verified[SLOT]) == (True, version(9))
    assert (marks.admit(SLOT, version(5)), marks.verified[SLOT]) == (True, version(5))
    assert (marks.admit(SLOT, version(7)), marks.verified[SLOT]) == (True, version(5))
    assert (marks.verified[OTHER], marks.admit(OTHER, version(1))) == (version(9), True)


def test_no_slot_is_verified_beyond_the_closed_version_or_a_value_that_came_during_the_check(marks):
    marks.watch_admissions(version(9))
    assert marks.admit(SLOT, version(3))
    marks.close(version(8))
    for second in 9, 1:
        marks.verify([SLOT, OTHER], version(second))
    assert (marks.verified[SLOT], marks.verified[OTHER]) == (version(3), version(8))


@pytest.mark.parametrize("second", [5, 6])
def test_a_value_that_is_below_no_watermark_does_not_hold_back_later_checks(marks, second):
    marks.close(version(5))
    assert marks.admit(SLOT, version(second))
    marks.close(version(9))
    marks.verify([SLOT], version(9))
    assert marks.verified[SLOT] == version(9)


def test_all_verifications_can_be_taken_back(marks):
    marks.close(version(9))
    marks.verify([SLOT, OTHER], version(9))
    marks.unverify_all()
    assert marks.verified[SLOT] == marks.verified[OTHER] == VERSION_ZERO


def test_at_cluster_version_10_each_copy_counts_as_current(marks):
    assert marks.of_sender(version(1)) == version(1)
    marks.is_in_force = False
    assert marks.of_sender(b"") == VERSION_MAX


def an_hour_ahead():
    marks = Watermarks()
    marks.forget(OTHER, version(-100))
    marks.forget(SLOT, version(HOUR_S))
    marks.close(version(HOUR_S))
    marks.verify([SLOT], version(HOUR_S))
    return marks


def test_all_watermarks_fall_with_a_clock_that_was_set_back():
    marks = an_hour_ahead()
    marks.follow_write(version(0), at(0))
    marks.follow_clock(at(30))
    assert version(-2) < marks.closed == marks.forgotten(SLOT) < version(0)
    assert (marks.verified[SLOT], marks.forgotten(OTHER)) == (VERSION_ZERO, version(-100))


def test_a_clock_that_is_behind_those_of_the_writers_lowers_nothing():
    marks = an_hour_ahead()
    marks.follow_write(version(HOUR_S - 1), at(0))
    marks.follow_clock(at(0))
    assert (marks.closed, marks.forgotten(SLOT), marks.verified[SLOT]) == (version(HOUR_S),) * 3


@pytest.mark.parametrize("falls_s", [[0], [0, -HOUR_S]], ids=["once", "twice"])
def test_they_come_back_if_the_clock_jumps_forward_again(falls_s):
    marks = an_hour_ahead()
    for second in falls_s:
        marks.follow_write(version(second), Instant(0.0, at(second).unix_ms))
    marks.follow_clock(Instant(1.0, at(HOUR_S + 1).unix_ms))
    assert (marks.closed, marks.forgotten(SLOT), marks.verified[SLOT]) == (version(HOUR_S),) * 2 + (VERSION_ZERO,)


@pytest.mark.parametrize(("write_ms", "closed_ms", "has_fallen"), [(0, 1, True), (1, 1, False), (0, 0, False)], ids=str)
def test_a_fall_takes_a_write_within_the_drift_of_two_clocks_and_a_watermark_beyond_it(
    marks, write_ms, closed_ms, has_fallen
):
    write, closed = (version_after(UNIX_MS + AHEAD_MAX_MS + beyond_ms - 1) for beyond_ms in (write_ms, closed_ms))
    marks.close(closed)
    marks.follow_write(write, at(0))
    assert (marks.closed < closed) is has_fallen


def test_a_fall_keeps_the_verifications_that_are_not_above_it():
    marks, fallen = an_hour_ahead(), version_after(UNIX_MS - AHEAD_MAX_MS)
    marks.verify([0], version(-100))
    marks.verify([OTHER], fallen)
    marks.follow_write(version(0), at(0))
    assert (marks.closed, marks.verified[0], marks.verified[OTHER]) == (fallen, version(-100), fallen)


def test_they_come_back_only_by_a_jump_beyond_the_drift_and_only_up_to_the_clock():
    marks = an_hour_ahead()
    marks.follow_write(version(10), at(10))
    fallen, later = marks.closed, at(1000)
    marks.follow_clock(Instant(later.monotonic_s, later.unix_ms + AHEAD_MAX_MS))
    assert marks.closed == fallen
    marks.follow_clock(Instant(later.monotonic_s, later.unix_ms + AHEAD_MAX_MS + 1))
    assert marks.closed == marks.forgotten(SLOT) == version_after(later.unix_ms + AHEAD_MAX_MS)


# --- the store ----------------------------------------------------------------------------------------


def put(store, second, key=KEY, **options):
    return store.apply(key_slot(key), key, pack_record(version(second), b"value"), UNIX_MS, **options)


@pytest.mark.parametrize("ghosts", [3, 10 * GHOSTS_OF_SLOT_MAX], ids=["full table", "full slot"])
def test_a_ghost_that_is_pushed_out_raises_its_slot(ghosts):
    store = empty_store(ghosts=ghosts)
    put(store, 5)
    store.lose(SLOT, KEY)
    for number in range(min(ghosts, GHOSTS_OF_SLOT_MAX)):
        assert store.watermarks.forgotten(SLOT) == VERSION_ZERO
        store.discard(SLOT, b"{slot}%d" % number, version(1))
    assert (store.watermarks.forgotten(SLOT), store.watermarks.forgotten(OTHER)) == (version(5), VERSION_ZERO)
    refused = put(store, 4)
    assert (refused.applied, refused.may_be_stale, refused.newest > version(5)) == (False, True, True)
    assert put(store, 4, verified=version(5)).applied


def test_the_end_of_a_flush_mark_raises_all_slots():
    store, mark = empty_store(), FlushMark(b"prefix", version(5), UNIX_MS + 9000)
    store.flush((mark,))
    store.sweep(mark.ends_unix_ms - 1, 10)
    assert store.watermarks.forgotten(SLOT) == VERSION_ZERO
    store.sweep(mark.ends_unix_ms, 10)
    assert store.watermarks.forgotten(SLOT) == version(5)


def test_an_unconfirmed_value_is_dropped_only_in_its_version_and_may_come_again():
    store = empty_store()
    put(store, 5)
    store.journal.open()
    position = store.journal.end()
    assert [store.drop_unconfirmed(SLOT, KEY, version(second)) for second in (4, 5, 5)] == [False, True, False]
    assert store.journal.end() > position, "near caches must hear of it"
    assert [put(store, second, is_needed=True).applied for second in (4, 5)] == [False, True]


def ghosts_of(seconds):
    return {second: version(second) for second in seconds}


def test_ghosts_of_a_peer_take_only_free_room_and_forget_nothing():
    store = empty_store(ghosts=4)
    assert store.remember_ghosts(SLOT, ghosts_of(range(1, 10)))
    assert (store.ghosts, store.watermarks.forgotten(SLOT)) == (4, VERSION_ZERO)


def test_a_ghost_that_removes_a_value_is_taken_without_room():
    store = empty_store(ghosts=4)
    put(store, 5)
    store.remember_ghosts(OTHER, ghosts_of(range(1, 5)))
    store.remember_ghosts(SLOT, {hash_key(KEY): version(6)})
    assert (store.stored(SLOT, KEY), store.ghost(SLOT, KEY)) == (None, just_below(version(6)))


def test_an_heir_fills_half_of_its_table_with_old_ghosts_and_counts_the_rest_as_forgotten():
    store = empty_store(ghosts=8)
    store.remember_ghosts(SLOT, ghosts_of([*range(1, 8), 20, 21]), needed_above=version(10))
    assert sorted(store.slot_ghosts(SLOT)) == [1, 2, 3, 4, 20, 21]
    assert store.watermarks.forgotten(SLOT) == just_below(version(7))


def test_the_ghosts_that_an_heir_needs_push_out_older_ones():
    store = empty_store(ghosts=2)
    store.remember_ghosts(OTHER, ghosts_of([1, 2]))
    store.remember_ghosts(SLOT, ghosts_of([20, 21]), needed_above=version(10))
    assert sorted(store.slot_ghosts(SLOT)) == [20, 21]
    assert (store.watermarks.forgotten(OTHER), store.watermarks.forgotten(SLOT)) == (
        just_below(version(2)),
        VERSION_ZERO,
    )


def test_a_range_that_is_too_large_to_compare_says_so(monkeypatch):
    store = empty_store()
    monkeypatch.setattr(store, "size", lambda _range: GHOSTS_TAKEN_KEYS_MAX + 1)
    assert (store.remember_ghosts(SLOT, ghosts_of([1])), store.remember_ghosts(SLOT, {})) == (False, True)
