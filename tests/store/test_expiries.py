"""Earliest expiries of slots: when expired values go, and how many others are examined for that."""

import random

import pytest

from zephyr.store.expiries import EXAMINED_MAX, GROUP, WAIT_MAX_MS, WANTED_ONE_IN, Expiries
from zephyr.store.record import DEADLINE_END, HEADER_BYTES, HybridLogicalClock, pack_record, record_expires_unix_ms

START_MS = 1_750_000_000_123
SLOT = 7


class Values(dict[bytes, bytes]):
    """The values of one slot, which count how often they are examined."""

    def __init__(self) -> None:
        super().__init__()
        self.examined = 0
        self.expiries = Expiries()

    def get(self, key: bytes, default: bytes = b"") -> bytes:
        self.examined += 1
        return super().get(key, default)

    def write(self, key: bytes, now_ms: int, ttl_ms: int) -> None:
        record = pack_record(HybridLogicalClock("n1").stamp(now_ms), b"", expires_unix_ms=now_ms + ttl_ms)
        if key not in self or not self.expiries.replace(SLOT, self[key], record, now_ms):
            self.expiries.add(SLOT, record[HEADER_BYTES:DEADLINE_END])
        self[key] = record

    def expire(self, now_ms: int, limit: int = 200) -> int:
        """Remove values as the store does, and return their number."""
        expired = self.expiries.take_expired(lambda _: self, now_ms, limit)
        for slot, key, record in expired:
            assert (slot, self.pop(key)) == (SLOT, record)
            assert record_expires_unix_ms(record) <= now_ms
        self.expiries.check_invariants([(SLOT, key, record) for key, record in self.items()])
        return len(expired)

    def expire_all(self, now_ms: int) -> None:
        self.expire(now_ms)
        while self.expiries.is_behind:
            self.expire(now_ms)


@pytest.mark.parametrize("ttl_ms", [-500, 0, 1, 1000, 60_000, 315_360_000_000])
def test_each_of_a_few_values_expires_at_its_expiry(ttl_ms: int):
    values = Values()
    for number in range(WANTED_ONE_IN):
        values.write(b"%d" % number, START_MS, ttl_ms + number)
    for number in range(WANTED_ONE_IN):
        assert values.expire(START_MS + ttl_ms + number - 1) == 0
        assert values.expire(START_MS + ttl_ms + number) == 1


def test_of_many_values_few_have_expired_and_few_are_examined_for_each_that_expires():
    values, count, shares = Values(), 5000, []
    for number in range(count):
        values.write(b"%d" % number, START_MS, 60 * number)
    for now_ms in range(START_MS, START_MS + 60 * count, 1000):
        values.expire_all(now_ms)
        expired = sum(record_expires_unix_ms(record) <= now_ms for record in values.values())
        shares.append(expired / max(1, len(values)))
    assert sum(shares) / len(shares) < 1 / 8
    assert values.examined < 2 * WANTED_ONE_IN * count


def test_a_large_slot_is_not_examined_for_each_value_that_expires():
    values, seconds = Values(), 300
    for number in range(2000):
        values.write(b"%d" % number, START_MS, 86_400_000)
    for now_ms in range(START_MS, START_MS + 1000 * seconds, 1000):
        values.write(b"new-%d" % now_ms, now_ms, 900)
        values.expire_all(now_ms)
    assert values.examined < 2500 * seconds / 10
    assert len(values) < 2000 + 2 * WAIT_MAX_MS / 1000


def test_a_call_examines_a_limited_number_of_values_and_returns_a_limited_number():
    values, count = Values(), 5 * EXAMINED_MAX
    for number in range(count):
        values.write(b"%d" % number, START_MS, 1000 if number % 40 == 0 else 3_600_000)
    removed = []
    while not removed or values.expiries.is_behind:
        before = values.examined
        removed.append(values.expire(START_MS + 1000, 30))
        assert values.examined - before < EXAMINED_MAX + GROUP
        values.write(b"new-%d" % len(removed), START_MS + 1000, 1)  # Writes in between are not forgotten.
    assert sum(removed) == count // 40
    assert 30 <= max(removed) < 30 + GROUP
    later_ms = START_MS + 1001 + WAIT_MAX_MS
    values.expire_all(later_ms)
    assert all(record_expires_unix_ms(record) > later_ms for record in values.values())


@pytest.mark.parametrize("seed", range(20))
def test_no_expired_value_stays_for_long_whatever_happens(seed: int):
    rng, values, now_ms = random.Random(seed), Values(), START_MS
    for _ in range(1000):
        now_ms += rng.choice([0, 1, 400, 3000, 20_000])
        key = b"%d" % rng.randrange(100)
        match rng.choice(["write", "write", "write", "remove", "expire"]):
            case "write":
                values.write(key, now_ms, rng.choice([1, 500, 30_000, 3_600_000, 86_400_000]))
            case "remove":
                values.pop(key, None)
            case "expire":
                values.expire_all(now_ms)
                assert all(record_expires_unix_ms(record) > now_ms - WAIT_MAX_MS for record in values.values())
