"""The guard that lowers the store's limit when the process nears that of its container."""

import asyncio

import pytest
from test_full_store import Cache

from zephyr.config import Settings
from zephyr.runtime import memory_guard


@pytest.mark.parametrize(("processes", "is_lowered"), [(1, False), (4, True)])
async def test_processes_share_the_limit_of_their_container(monkeypatch, processes, is_lowered):
    monkeypatch.setattr(memory_guard, "process_limit_bytes", lambda: 1 << 30)
    monkeypatch.setattr(memory_guard.heap, "resident_bytes", lambda: 250 << 20)
    store = Cache().store
    guard = asyncio.create_task(memory_guard.MemoryGuard(Settings(memory=173 << 20), store, processes).run())
    await asyncio.sleep(0)
    guard.cancel()
    assert (store.memory.limit_bytes < store.bytes_max) == is_lowered


async def test_the_memory_of_a_state_file_is_returned_while_it_is_checked(monkeypatch):
    store, trimmed_at = Cache().store, []
    monkeypatch.setattr(memory_guard, "CALM_PERIOD_S", 0)
    monkeypatch.setattr(memory_guard.heap, "resident_bytes", lambda: 1 << 20)
    monkeypatch.setattr(memory_guard.heap, "trim", lambda: trimmed_at.append(store.memory.restored_bytes >> 20))
    guard = asyncio.create_task(memory_guard.MemoryGuard(Settings(), store, 1).run())
    for mebibytes in 0, 40, 30, 20, 10, 0, 0:
        store.memory.restored_bytes = mebibytes << 20
        await asyncio.sleep(0)
    guard.cancel()
    assert trimmed_at == [20, 0]
