"""What operators see of a node's clock while no write measures it."""

import pytest

from zephyr.protocol.model import Instant
from zephyr.replication.skew import AGE_MAX_S, REPORTED_S, ClockSkew


def at(second, set_by_ms=0):
    return Instant(monotonic_s=second, unix_ms=1_000_000 + round(1000 * second) + set_by_ms)


@pytest.mark.parametrize(
    ("later", "reported_ms"), [(at(AGE_MAX_S + 1), 400), (at(REPORTED_S + 1), 0), (at(AGE_MAX_S + 1, 400), 0)]
)
def test_a_skew_outlasts_the_refusal_of_writes_until_it_is_old_or_the_clock_is_set(later, reported_ms):
    skew = ClockSkew()
    for peer in ("n2", "n3"):
        skew.heard(peer, at(0).unix_ms + 400, at(0))
    skew.poll(at(0))
    skew.poll(later)
    assert (skew.is_off, skew.reported_ms) == (False, reported_ms)
