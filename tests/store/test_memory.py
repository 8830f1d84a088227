"""One account of memory: the bound holds and the books balance after any writes, deletions and loans."""

import tracemalloc

import pytest
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from zephyr.config import Settings
from zephyr.protocol.limits import MemoryShares, memory_shares
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import Scheduler
from zephyr.ring.slots import key_slot
from zephyr.store.memory import EVICTED_MAX, OVERDRAFT_MAX
from zephyr.store.record import HybridLogicalClock, pack_record, record_value
from zephyr.store.store import Store

START_MS = 1_700_000_000_000
SHARES: MemoryShares = memory_shares(Settings(id="n1", memory=1 << 20, value_max=1))


def make(policy: str = "slru", shares: MemoryShares = SHARES) -> Store:
    ledger = MemoryLedger(Settings())
    return Store(
        memory_bytes_max=shares.store, tombstone_bytes_max=shares.tombstones, tombstone_grace_ms=60_000,
        ghosts_max=shares.ghosts_max, eviction=policy, slot_of=key_slot, ledger=ledger, scheduler=Scheduler(ledger),
    )  # fmt: skip


class Account(RuleBasedStateMachine):
    """Values, tombstones and hints share one bound."""

    def __init__(self) -> None:
        super().__init__()
        self.store = make()
        self.clock = HybridLogicalClock("n1")
        self.now_ms = START_MS
        self.last = 0

    def key(self, number: int, *, tagged: bool) -> bytes:
        return b"{t}%d" % number if tagged else b"%d" % number

    @rule(
        count=st.integers(1, 600),
        size=st.integers(0, 2000),
        ttl_ms=st.sampled_from([0, 0, 2000, 3_600_000]),
        tagged=st.booleans(),
    )
    def write(self, count: int, size: int, ttl_ms: int, tagged: bool) -> None:  # noqa: FBT001  # drawn
        for _ in range(count):
            self.last += 1
            key, expires = self.key(self.last, tagged=tagged), self.now_ms + ttl_ms if ttl_ms else 0
            record = pack_record(self.clock.stamp(self.now_ms), bytes(size), expires_unix_ms=expires)
            assert self.store.apply(key_slot(key), key, record, self.now_ms).applied
        found = self.store.get(key_slot(key), key, self.now_ms)
        assert found is not None
        assert len(record_value(found)) == size, "the newest entry is not the one that is evicted"

    @rule(share=st.floats(0.1, 0.99))
    def write_a_large_one(self, share: float) -> None:
        key = b"large"
        record = pack_record(self.clock.stamp(self.now_ms), bytes(int(self.store.bytes_max / 2 * share) - 100))
        applied = self.store.apply(key_slot(key), key, record, self.now_ms)
        assert applied.applied
        assert self.store.get(key_slot(key), key, self.now_ms) is not None

    @rule(first=st.integers(0, 3000), count=st.integers(1, 300), tagged=st.booleans())
    def delete(self, first: int, count: int, tagged: bool) -> None:  # noqa: FBT001  # drawn
        for number in range(first, first + count):
            key, record = (
                self.key(number, tagged=tagged),
                pack_record(self.clock.stamp(self.now_ms), b"", tombstone=True),
            )
            assert self.store.apply(key_slot(key), key, record, self.now_ms).applied

    @rule(share=st.floats(0, 1))
    def keep_hints(self, share: float) -> None:
        self.store.lend(int(SHARES.hints * share) - self.store.hint_bytes)

    @rule(step_ms=st.sampled_from([10, 3000, 100_000]))
    def expire(self, step_ms: int) -> None:
        self.now_ms += step_ms
        calls = 0
        while self.store.expire(self.now_ms, 200) >= 200:
            calls += 1
            assert calls < 1000, "it ends"
        assert self.store.bytes_used <= self.store.bytes_max

    @rule(tagged=st.booleans())
    @precondition(lambda self: self.last)
    def drop_slot(self, tagged: bool) -> None:  # noqa: FBT001  # drawn
        self.store.drop_slot(key_slot(self.key(self.last, tagged=tagged)))

    @invariant()
    def the_books_balance(self) -> None:
        self.store.check_invariants()


TestAccount = pytest.mark.nightly(Account.TestCase)
TestAccount.settings = hypothesis_settings(max_examples=30, stateful_step_count=20, deadline=None)


def fill(store: Store, size: int = 20) -> None:
    clock, number = HybridLogicalClock("n1"), 0
    while not store.evictions:
        number += 1
        key = b"key-%d" % number
        store.apply(key_slot(key), key, pack_record(clock.stamp(START_MS), bytes(size)), START_MS)


@pytest.mark.nightly
@pytest.mark.parametrize("policy", ["slru", "sieve", "lru"])
def test_one_call_evicts_a_bounded_number_and_expiry_evicts_the_rest(policy: str):
    store = make(policy, memory_shares(Settings(id="n1", memory=16 << 20, value_max=1)))
    fill(store)
    before = store.evictions
    store.lend(int(store.bytes_max * OVERDRAFT_MAX))
    assert store.evictions - before <= EVICTED_MAX
    assert store.bytes_used > store.bytes_max
    while store.expire(START_MS, 200) >= 200:
        pass
    assert store.bytes_used <= store.bytes_max
    store.check_invariants()


def test_values_have_the_room_that_hints_give_back():
    store = make()
    store.lend(SHARES.hints)
    fill(store)
    items, before = store.items, store.evictions
    store.lend(-SHARES.hints)
    assert store.evictions == before
    fill_more = pack_record(HybridLogicalClock("n1").stamp(START_MS), bytes(SHARES.hints // 2))
    assert store.apply(key_slot(b"more"), b"more", fill_more, START_MS).applied
    assert (store.items, store.evictions) == (items + 1, before)


def test_a_slot_that_shrinks_gives_its_memory_back():
    store, clock = make(shares=memory_shares(Settings(id="n1", memory=64 << 20))), HybridLogicalClock("n1")
    for number in range(3000):
        store.apply(
            0, b"{06S}%d" % number, pack_record(clock.stamp(START_MS), b"", expires_unix_ms=START_MS + 1000), START_MS
        )
    full_bytes = store.bytes_used
    while store.expire(START_MS + 2000, 200):
        pass
    assert store.items == 0
    assert store.bytes_used < full_bytes / 10


def test_a_value_with_a_new_deadline_takes_no_more_memory():
    store, clock = make(), HybridLogicalClock("n1")

    def write(at_ms: int) -> int:
        for number in range(100):
            key = b"%01000d" % number  # A key from a client is a new object each time.
            record = pack_record(clock.stamp(at_ms), b"v", expires_unix_ms=at_ms + 60_000)
            assert store.apply(key_slot(key), key, record, at_ms).applied
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        first_bytes = write(START_MS)
        assert write(START_MS + 5000) < first_bytes + 50_000, "the store has a second copy of the keys"
    finally:
        tracemalloc.stop()
