"""The ledger: its total fits the formula, and no order of requests exceeds it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zephyr.config import Settings
from zephyr.protocol.limits import GHOST_BYTES, key_list_bytes_max, memory_shares
from zephyr.resources.bulk import BulkLimits
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.limits import BUFFERS, MIB, SMALL_HOLDER_BYTES_MAX, excess_bytes
from zephyr.resources.request_policy import request_bytes_max, take
from zephyr.runtime.memory_guard import PRIVATE_BYTES


@given(memory=st.integers(8 * MIB, 1 << 40), value_max=st.integers(1, 64 * MIB))
def test_the_store_and_all_buffers_fit_the_formula_and_the_largest_requests_fit_the_buffers(memory, value_max):
    settings = Settings(id="n1", memory=memory, value_max=value_max)
    ledger, shares = MemoryLedger(settings), memory_shares(settings)
    planned_bytes = PRIVATE_BYTES + shares.store + shares.ghosts_max * GHOST_BYTES + ledger.total.bytes_max
    assert planned_bytes <= 100 * MIB + memory * 4 // 3 + excess_bytes(settings)
    assert not excess_bytes(settings) or value_max > max(3 * MIB, memory // 40)
    assert request_bytes_max(ledger) >= max(32 * MIB, 16 * MIB + value_max, key_list_bytes_max(settings))
    bulk = BulkLimits(settings)
    assert bulk.step.fixed_bytes >= 8 * MIB + value_max
    assert bulk.transaction.fixed_bytes >= 32 * MIB
    assert bulk.values_bytes_max >= 16 * MIB + value_max
    assert request_bytes_max(ledger) >= max(bulk.transaction.bytes_max, bulk.step.bytes_max + bulk.values_bytes_max)
    assert [*ledger.accounts] == [*BUFFERS]


@pytest.mark.parametrize(
    ("memory_mib", "value_mib", "store_bytes"),
    [(16, 1, 12_582_912), (64, 1, 60_030_976), (192, 1, 188_743_680), (1024, 16, 972_292_096)],
)
def test_the_store_is_as_large_as_in_release_0_4(memory_mib, value_mib, store_bytes):
    assert memory_shares(Settings(id="n1", memory=memory_mib * MIB, value_max=value_mib * MIB)).store == store_bytes


@given(
    st.lists(st.tuples(st.booleans(), st.sampled_from("abcd"), st.integers(-40, 40), st.sampled_from([20_000, MIB])))
)
def test_clients_never_take_the_memory_of_replication_and_all_returns_to_zero(steps):
    ledger = MemoryLedger(Settings(id="n1", memory=192 * MIB))
    for is_body, holder, count, unit in steps:
        account = ledger.bodies if is_body else ledger.responses
        if count > 0:
            take(account, holder, count * unit, is_last=holder in "ab")
        else:
            account.give_back(holder, -count * unit)
        assert ledger.total.used_bytes == sum([*ledger.bodies.held.values(), *ledger.responses.held.values()])
        assert ledger.total.free_bytes() >= ledger.total.reserve_bytes // 2
        assert 0 <= account.growing_bytes() <= account.bytes_max * 5 // 4 + 4 * SMALL_HOLDER_BYTES_MAX
        assert account.small_bytes == sum(size for size in account.held.values() if size <= SMALL_HOLDER_BYTES_MAX)
        assert account.medium_transfer_bytes + account.large_transfer_bytes == sum(account.transfers.values())
        assert all(size <= account.held[name] for name, size in account.transfers.items())
    for holder in "abcd":
        ledger.bodies.release(holder)
        ledger.responses.release(holder)
    assert (ledger.in_use(), ledger.bodies.overcommitted, ledger.responses.overcommitted) == ({}, None, None)
