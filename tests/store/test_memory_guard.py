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
