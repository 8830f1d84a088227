"""The hybrid logical clock at each of its limits."""

import pytest

from zephyr.store.record import (
    CLOCK_DRIFT_MAX_MS,
    LEAD_MAX_MS,
    HybridLogicalClock,
    node_tag,
    version_after,
    version_is_of_update,
    version_tag,
    version_unix_ms,
)

NOW_MS = 1_700_000_000_123
AROUND_THE_DRIFT = [0, CLOCK_DRIFT_MAX_MS, CLOCK_DRIFT_MAX_MS + 1]


def version(unix_ms, counter=0):
    return unix_ms.to_bytes(6, "big") + counter.to_bytes(2, "big") + node_tag("n1")


def clock_at(unix_ms):
    clock = HybridLogicalClock("n1")
    clock.stamp(unix_ms)
    return clock


def test_stamps_of_one_millisecond_count_up_and_those_of_updates_are_odd():
    clock, kinds = HybridLogicalClock("n1"), [False, False, True, True, False]
    stamps = [clock.stamp_update(NOW_MS) if is_update else clock.stamp(NOW_MS) for is_update in kinds]
    assert stamps == [version(NOW_MS, counter) for counter in (0, 2, 5, 7, 8)]
    assert [*map(version_is_of_update, stamps)] == kinds
    assert {(version_unix_ms(stamp), version_tag(stamp)) for stamp in stamps} == {(NOW_MS, node_tag("n1"))}


def test_the_version_after_a_millisecond_is_the_lowest_of_the_next():
    assert version_after(NOW_MS) == (NOW_MS + 1).to_bytes(6, "big") + bytes(10)


@pytest.mark.parametrize("ahead_ms", AROUND_THE_DRIFT)
def test_a_clock_follows_a_version_up_to_the_drift(ahead_ms):
    clock, is_accepted = clock_at(NOW_MS), ahead_ms <= CLOCK_DRIFT_MAX_MS
    assert clock.observe(version(NOW_MS + ahead_ms, 4), NOW_MS) == is_accepted
    assert clock.stamp(NOW_MS) == (version(NOW_MS + ahead_ms, 6) if is_accepted else version(NOW_MS, 2))


def test_a_version_that_the_clock_has_reached_is_accepted_whatever_the_wall_clock_says():
    clock = clock_at(NOW_MS)
    for reached in (version(NOW_MS - 1), version(NOW_MS), version(NOW_MS)[:8] + b"\xff" * 8):
        assert clock.observe(reached, 0)


@pytest.mark.parametrize("ahead_ms", AROUND_THE_DRIFT)
def test_a_clock_is_set_back_only_from_beyond_the_drift(ahead_ms):
    clock = clock_at(NOW_MS + ahead_ms)
    clock.stamp(NOW_MS)
    clock.settle(NOW_MS)
    assert clock.observe(version(NOW_MS - 1), NOW_MS)
    assert clock.stamp(0) == (version(NOW_MS + ahead_ms, 4) if ahead_ms <= CLOCK_DRIFT_MAX_MS else version(NOW_MS, 2))


@pytest.mark.parametrize("now_ms", [NOW_MS, NOW_MS + 1])
@pytest.mark.parametrize(("lead_ms", "ahead_ms"), [(7, 10), (1000, LEAD_MAX_MS)])
def test_a_lead_is_bounded_and_makes_nothing_expire_sooner(now_ms, lead_ms, ahead_ms):
    clock = clock_at(now_ms + 2)
    clock.lead(lead_ms, now_ms)
    assert (clock.latest_unix_ms(now_ms), clock.now_unix_ms(now_ms)) == (now_ms + ahead_ms, now_ms)


def test_a_clock_that_forgets_its_own_lead_does_not_take_it_for_a_version_of_a_peer():
    clock = clock_at(NOW_MS - 1)
    clock.lead(7, NOW_MS + 60_000)
    clock.forget_own_lead(NOW_MS)
    assert clock.latest_unix_ms(0) == NOW_MS


def test_expiry_follows_a_clock_that_is_further_ahead_than_any_lead():
    assert clock_at(NOW_MS + LEAD_MAX_MS + 5).now_unix_ms(NOW_MS) == NOW_MS + 5
