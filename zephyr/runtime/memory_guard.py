"""Keeps the resident memory of the process within its limit, whatever the allocator holds back.

The store counts the bytes of its entries. When value sizes change, the allocator also holds gaps that new entries
cannot use. The guard therefore watches the resident size, and above a *soft* limit it does three things:

1. It returns the free pages of the C heap to the system.
2. It lowers the store's limit in proportion, down to `STORE_SHARE_MIN` at the *hard* limit.
3. It compacts the store (`zephyr.store.compaction`), after which the store gets its memory back.

It also returns the pages of a state file as they are checked, because small entries do not reuse that memory.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Sequence
from typing import NamedTuple

import structlog

from zephyr.config import Settings
from zephyr.store.store import Store
from zephyr.system import heap
from zephyr.system.cgroup import CONTAINER_SHARE, PROCESS_BYTES, process_limit_bytes
from zephyr.system.clock import monotonic_s

MARGIN_SHARE = 0.3
"""The hard limit is `PROCESS_BYTES`, `--memory`, and a margin of this share of `--memory`."""
assert 1 + MARGIN_SHARE < 1 / CONTAINER_SHARE, "the hard limit of the default --memory is inside the container"
MARGIN_BYTES_MIN = 90 << 20
MARGIN_VALUES_MIN = 32
"""A small node has a wider margin, in bytes and in largest values, so that a burst of requests evicts nothing."""
SYSTEM_SHARE_MAX = 0.98
"""The hard limit is at most this share of the container's limit."""
SOFT_SHARE = 0.88
"""The soft limit, as a share of the hard one."""
STORE_SHARE_MIN = 1 / 4
GAPS_SHARE_MIN = 1 / 4
"""Compaction is worth its time if this share of `--memory` is resident, and not accounted for."""
CALM_PERIOD_S = 0.1
PRESSED_PERIOD_S = 0.02
"""Time between two measurements, below and above the soft limit."""
TRIM_TIME_SHARE = 1 / 20
TRIM_GROWTH_BYTES = 4 << 20
"""Trimming takes at most this share of the time, unless the process has grown by this much since."""
TRIM_RESTORED_BYTES = 16 << 20
SLICE_PAUSE_S = 0.003
BURST_MAX_S = 0.02
"""After each pause, compaction runs for half of the pause's real length up to this limit, so a busy node finishes."""
REST_MIN_S = 2.0
REST_MAX_S = 300.0
"""Time between two compactions. It doubles while they leave the process above its soft limit."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class ResidentLimits(NamedTuple):
    """The limits of the resident size."""

    soft_bytes: int
    hard_bytes: int

    def store_share(self, resident_bytes: int) -> float:
        """Return the share of its memory that the store may use.

        It depends on the resident size alone, so evictions that free no page do not cause more evictions.
        """
        pressure = (resident_bytes - self.soft_bytes) / (self.hard_bytes - self.soft_bytes)
        return 1 - (1 - STORE_SHARE_MIN) * min(max(pressure, 0), 1)


def resident_limits(settings: Settings, system_bytes: int) -> ResidentLimits:
    """Return the limits of a process that the system kills at `system_bytes`."""
    margin_bytes = max(settings.memory * MARGIN_SHARE, MARGIN_BYTES_MIN, settings.value_max * MARGIN_VALUES_MIN)
    hard_bytes = min(PROCESS_BYTES + settings.memory + margin_bytes, system_bytes * SYSTEM_SHARE_MAX)
    return ResidentLimits(int(hard_bytes * SOFT_SHARE), int(hard_bytes))


class MemoryGuard:
    """The guard of a process with one node."""

    def __init__(
        self, settings: Settings, store: Store, processes: int, others: Sequence[Callable[[], None]] = ()
    ) -> None:
        """`processes` share the container. `others` compact or drop the lasting objects outside the store."""
        self._others = others
        self._store = store
        self._limits = resident_limits(settings, process_limit_bytes() // processes)
        self._gaps_bytes_min = settings.memory * GAPS_SHARE_MIN
        self._resident_bytes = self._trimmed_bytes = 0
        self._trim_at_s = 0.0
        self._restored_bytes = 0
        """The most memory that a state file has taken since the last trim."""

    async def run(self) -> None:
        """Watch the process until the task is cancelled."""
        rest_s, compact_at_s = REST_MIN_S, 0.0
        while True:
            self._return_restored()
            is_pressed = self._adjust()
            gaps_bytes = self._resident_bytes - PROCESS_BYTES - self._store.bytes_used
            if is_pressed and gaps_bytes > self._gaps_bytes_min and monotonic_s() >= compact_at_s:
                await self._compact(gaps_bytes)
                rest_s = min(2 * rest_s, REST_MAX_S) if self._adjust() else REST_MIN_S
                compact_at_s = monotonic_s() + rest_s
            await asyncio.sleep(PRESSED_PERIOD_S if is_pressed else CALM_PERIOD_S)

    def _return_restored(self) -> None:
        left_bytes = self._store.memory.restored_bytes
        freed_bytes = self._restored_bytes - left_bytes
        if freed_bytes > (TRIM_RESTORED_BYTES if left_bytes else 0):
            heap.trim()
            self._restored_bytes = left_bytes
        self._restored_bytes = max(self._restored_bytes, left_bytes)

    def _adjust(self) -> bool:
        """Measure the process, and set the store's limit. Return whether the process is above its soft limit."""
        resident_bytes = heap.resident_bytes() or self._resident_bytes
        began_s, has_grown = monotonic_s(), resident_bytes > self._trimmed_bytes + TRIM_GROWTH_BYTES
        if resident_bytes > self._limits.soft_bytes and (has_grown or began_s >= self._trim_at_s):
            heap.trim()
            self._trim_at_s = began_s + (monotonic_s() - began_s) / TRIM_TIME_SHARE
            resident_bytes = self._trimmed_bytes = heap.resident_bytes() or resident_bytes
        self._resident_bytes = resident_bytes
        self._store.memory.limit_bytes = int(self._store.bytes_max * self._limits.store_share(resident_bytes))
        return resident_bytes > self._limits.soft_bytes

    async def _compact(self, gaps_bytes: int) -> None:
        before_bytes, pause_at_s = self._resident_bytes, 0.0
        for _ in self._store.compact(gaps_bytes // 2):
            if (paused_s := monotonic_s()) >= pause_at_s:
                await asyncio.sleep(SLICE_PAUSE_S)
                self._adjust()
                pause_at_s = monotonic_s() + min((monotonic_s() - paused_s) / 2, BURST_MAX_S)
        for compact in self._others:
            compact()
        gc.collect()  # This empties the interpreter's lists of reusable objects, each of which may pin an arena.
        log.info("compacted", resident_bytes_before=before_bytes, resident_bytes=heap.resident_bytes())
