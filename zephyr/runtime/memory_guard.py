"""Keeps the resident memory of the process within its limit, whatever the allocator holds back.

The store counts the bytes of its entries. When value sizes change, the heap fragments: the allocator holds gaps that
new entries cannot use. The guard therefore watches the lasting size of the process: its private pages, without the
buffers that the memory ledger has counted recently. So a transient peak evicts nothing. Above a soft limit, the guard
does three things:

1. It returns the free pages of the C heap to the system.
2. It lowers the store's limit in proportion, down to `STORE_SHARE_MIN` at the hard limit. Below that, only
   writes evict.
3. It runs active defragmentation (`zephyr.store.defragmentation`), after which the store gets its memory back.

The lasting size is a low estimate, because it allows for the most that buffers can cost. That avoids needless
evictions, but on its own it would promise memory that does not exist. So all growth is also limited by the measured
size:

- The total of the ledger stays within what the process has left. Buffers may borrow what the store does not use, and
  the store then cannot grow into that.
- When the process has nearly reached its limit, the store's limit falls too. That also lets only writes evict.
- The ledger's smallest total is granted even if the process has less left. Large bodies are not: they wait while the
  process has no room for them, and are refused in the end.

A request that is still arriving may never run, so the data pays only a bounded price for it. The store evicts what
requests lack, by at most their size, and never below its *floor*, which is `FLOOR_SHARE` of the full store. Before a
request is refused for its size, the guard also defragments, even below the soft limit.

The guard also frees the pages of a state file as they are checked, because small entries do not reuse that memory.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

import structlog

from zephyr.config import Settings
from zephyr.node.view import NodeView, StoreUsage
from zephyr.resources.bulk import BULK_SHARE
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.limits import excess_bytes
from zephyr.resources.policy import limit_bodies, resize, taken_from_store_bytes
from zephyr.runtime.driver import NodeDriver
from zephyr.system import heap
from zephyr.system.cgroup import CONTAINER_SHARE, PRIVATE_BYTES, PROCESS_BYTES, limits_within, process_limit_bytes
from zephyr.system.clock import monotonic_s

PEAK_S = 1.0
"""Buffers count for this long after they were given back, because their objects are freed a little later."""
PEAK_FACTOR = 1.5
"""Buffers count for more than their size, because they fragment the heap too, and are briefly copied."""
COPIES_BYTES_MAX = 24 << 20
"""The copies of requests' values can take this much between two measurements: half in the queues to peers, and half in
freed pages that have yet to be trimmed."""
COPIES_SHARE = 1 / 20
"""Bodies wait rather than take this last share of the usable memory, or `COPIES_BYTES_MAX` if that is less."""
PEAK_SHARE = 1 / 30
"""The store's limit falls within this last share of the usable memory, or within the reserve if that is less."""
assert PEAK_SHARE < COPIES_SHARE, "bodies alone must not lower the store's limit"
FLOOR_SHARE = 7 / 8
"""Requests evict nothing below this share of the full store."""
SLICES_PER_TRIM = 8
"""With fewer, the eviction of entries of 1 KB would fall behind a bulk request that arrives."""
STORE_SHARE_MIN = 1 / 4
GAPS_SHARE_MIN = 1 / 4
"""Defragmentation is worth its time if this share of `--memory` is resident, and not accounted for."""
CALM_PERIOD_S = 1.0
PRESSED_PERIOD_S = 0.02
"""Time between two measurements, far from and near the soft limit."""
CALM_CPU_S = 0.01
CALM_BUFFERS_BYTES = 1 << 20
"""A process grows only by working. So the next `tick` measures after this much CPU time, or while buffers are large."""
TRIM_TIME_SHARE = 1 / 20
TRIM_GROWTH_BYTES = 4 << 20
"""Trimming takes at most this share of the time, unless the process has grown by this much since."""
TRIM_RESTORED_BYTES = 16 << 20
SLICE_PAUSE_S = 0.003
BURST_MAX_S = 0.02
"""After each pause, defragmentation runs for half of the pause's real length, up to this limit, so that it finishes on
a busy node too."""
REST_MIN_S = 2.0
REST_MAX_S = 300.0
"""Time between two defragmentation passes. It doubles while they leave the process above its soft limit."""
HELPFUL_BYTES = 4 << 20
REST_FACTOR = 4
"""After a pass for a request has freed less than `HELPFUL_BYTES`, requests start no other for this many times its
length, and at least for `REST_MIN_S`."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class ResidentLimits(NamedTuple):
    """The soft and hard limits of the process's lasting size, and the limit of its whole size."""

    soft_bytes: int
    hard_bytes: int
    usable_bytes: int
    """Including the buffers."""

    def store_share(self, resident_bytes: int) -> float:
        """Return the share of its memory that the store may use.

        It depends on the resident size alone, so evictions that free no page do not cause more evictions.
        """
        return _falling_share(resident_bytes, self.soft_bytes, self.hard_bytes)

    def store_share_in_peak(self, private_bytes: int, reserve_bytes: int) -> float:
        """Return the store's share for the size with all buffers. Large requests alone stop before this share falls."""
        last_bytes = min(reserve_bytes, int(self.usable_bytes * PEAK_SHARE))
        return _falling_share(private_bytes, self.usable_bytes - last_bytes, self.usable_bytes)

    def receiving_bytes(self) -> int:
        """Return the size up to which the process takes in large bodies. The rest is for their copies."""
        return self.usable_bytes - min(COPIES_BYTES_MAX, int(self.usable_bytes * COPIES_SHARE))

    def shortfall_bytes(self, unbuffered_bytes: int, bodies_bytes: int) -> int:
        """Return what the process lacks for the received requests and their copies. Replies do not count."""
        left_bytes = max(0, self.usable_bytes - unbuffered_bytes)
        return max(0, bodies_bytes + min(bodies_bytes, COPIES_BYTES_MAX) - left_bytes)


def _falling_share(size_bytes: int, from_bytes: int, to_bytes: int) -> float:
    pressure = (size_bytes - from_bytes) / (to_bytes - from_bytes)
    return 1 - (1 - STORE_SHARE_MIN) * min(max(pressure, 0), 1)


def needed_bytes(settings: Settings) -> int:
    """Return the memory that a node needs: the formula of the manual, and more for a large `--value-max`."""
    return int(PROCESS_BYTES + settings.memory / CONTAINER_SHARE) + excess_bytes(settings)


def resident_limits(settings: Settings, system_bytes: int) -> ResidentLimits:
    """Return the limits of a process that the system kills at `system_bytes`."""
    return ResidentLimits(*limits_within(min(needed_bytes(settings), system_bytes)))


class MemoryGuard:
    """Measures the process periodically, adjusts the limits of the store and the buffers, and defragments."""

    def __init__(
        self,
        settings: Settings,
        node: NodeView,
        driver: NodeDriver,
        ledger: MemoryLedger,
        processes: int,
        *,
        others: Sequence[Callable[[], None]] = (),
    ) -> None:
        """`processes` share the container. `others` defragment or drop the long-lived objects outside the store."""
        self._others = others
        self._node = node
        self._driver = driver
        self._ledger = ledger
        self._peaks: deque[tuple[float, int]] = deque()
        """The highest use of the ledger between two measurements, with their monotonic seconds."""
        self._limits = resident_limits(settings, process_limit_bytes() // processes)
        self._gaps_bytes_min = settings.memory * GAPS_SHARE_MIN
        self._bulk_bytes_max = int(settings.memory * BULK_SHARE)
        self._private_bytes = self._lasting_bytes = self._passing_bytes = self._trimmed_bytes = 0
        self._occupied_bytes = 0
        """The highest lasting size that no measurement has refuted since. A mere reservation does not lower it."""
        self._received_bytes = 0
        """The most that bodies have held, as far as the heap may still have their gaps."""
        self._moving_bytes = 0
        """The temporary growth of the store's tables while defragmentation moves their keys."""
        self._due = asyncio.Event()
        self._calm_until_s = self._calm_until_cpu_s = 0.0
        self._trim_at_s = self._compact_for_request_at_s = 0.0
        self._restored_bytes = 0
        """The most memory that a state file has taken since the last trim."""
        if excess_bytes(settings):
            detail = "--value-max is large for --memory, so the process needs more than 100 MiB and four thirds of that"
            log.warning("value-max-needs-memory", needed_mib=(needed_bytes(settings) >> 20) + 1, detail=detail)

    async def run(self) -> None:
        """Watch the process until the task is cancelled."""
        rest_s, compact_at_s = REST_MIN_S, 0.0
        while True:
            store = self._node.store_usage()
            self._return_restored(store.restored_bytes)
            is_pressed = self._adjust(store)
            gaps_bytes = self._lasting_bytes - PRIVATE_BYTES - store.bytes_used
            if is_pressed and gaps_bytes > self._gaps_bytes_min and monotonic_s() >= compact_at_s:
                await self._compact(gaps_bytes)
                rest_s = min(2 * rest_s, REST_MAX_S) if self._adjust(self._node.store_usage()) else REST_MIN_S
                compact_at_s = monotonic_s() + rest_s
            elif self._ledger.total.wants_defragmentation and monotonic_s() >= self._compact_for_request_at_s:
                await self._compact_for_request(gaps_bytes)
            self._ledger.total.wants_defragmentation = False
            is_near = self._lasting_bytes + 2 * self._passing_bytes > self._limits.soft_bytes
            self._due.clear()
            await (asyncio.sleep(PRESSED_PERIOD_S) if is_near else self._due.wait())

    def tick(self, now_s: float, cpu_s: float) -> None:
        """Begin a measurement if the process may have changed."""
        has_buffers = self._passing_bytes + self._ledger.total.peak_bytes > CALM_BUFFERS_BYTES
        if has_buffers or now_s >= self._calm_until_s or cpu_s >= self._calm_until_cpu_s:
            self._calm_until_s, self._calm_until_cpu_s = now_s + CALM_PERIOD_S, cpu_s + CALM_CPU_S
            self._due.set()

    def _used_bytes(self) -> int:
        return self._node.store_usage().bytes_used

    def _return_restored(self, left_bytes: int) -> None:
        freed_bytes = self._restored_bytes - left_bytes
        if freed_bytes > (TRIM_RESTORED_BYTES if left_bytes else 0):
            heap.trim()
            self._restored_bytes = left_bytes
        self._restored_bytes = max(self._restored_bytes, left_bytes)

    def _adjust(self, store: StoreUsage) -> bool:
        """Set the limits of the store and of the buffers. Return whether the process is above its soft limit."""
        total, limits = self._ledger.total, self._limits
        self._passing_bytes = self._recent_peak_bytes()
        if (private_bytes := self._measure()) is not None:
            self._private_bytes = private_bytes
            self._lasting_bytes = max(PRIVATE_BYTES + store.bytes_used, private_bytes - self._passing_bytes)
            self._occupied_bytes = max(self._lasting_bytes, min(self._occupied_bytes, private_bytes))
        self._note_bodies(store)
        peak_share = limits.store_share_in_peak(self._private_bytes, total.reserve_bytes)
        unbuffered_bytes = self._private_bytes - total.used_bytes
        left_bytes = limits.usable_bytes - max(self._occupied_bytes, unbuffered_bytes)
        limit_bytes = int(store.bytes_max * min(self._store_share(store, self._lasting_bytes), peak_share))
        limit_bytes = min(limit_bytes, self._make_room(store, self._lacking_bytes(unbuffered_bytes, left_bytes)))
        unused_bytes = max(0, limit_bytes - store.bytes_used)
        borrowed_bytes = min(unused_bytes, taken_from_store_bytes(total))
        limit_bytes -= borrowed_bytes
        idle_share = self._store_share(store, self._lasting_bytes - (limits.hard_bytes - limits.soft_bytes))
        self._driver.limit_store(limit_bytes, int(store.bytes_max * idle_share) + self._moving_bytes - limit_bytes)
        resize(self._ledger, unused_bytes, left_bytes)
        limit_bodies(self._ledger, limits.receiving_bytes() - self._private_bytes)
        return self._lasting_bytes > limits.soft_bytes

    def _note_bodies(self, store: StoreUsage) -> None:
        total, gaps_bytes = self._ledger.total, self._private_bytes - PRIVATE_BYTES - store.bytes_used
        held_bytes = min(self._ledger.bodies.used_bytes, total.bytes_min - total.reserve_bytes)
        self._received_bytes = max(held_bytes, min(self._received_bytes, gaps_bytes))

    def _store_share(self, store: StoreUsage, lasting_bytes: int) -> float:
        """Return the store's share at a lasting size. The gaps that bodies have left do not take it below the floor.

        That concerns small nodes, where a full store and the gaps of one transaction together exceed the soft limit.
        """
        limits, gaps_bytes = self._limits, int(PEAK_FACTOR * self._received_bytes)
        explained_bytes = min(PRIVATE_BYTES + store.bytes_max + gaps_bytes, limits.receiving_bytes())
        excused_bytes = min(gaps_bytes, explained_bytes - limits.soft_bytes)
        return max(
            limits.store_share(lasting_bytes), min(FLOOR_SHARE, limits.store_share(lasting_bytes - excused_bytes))
        )

    def _lacking_bytes(self, unbuffered_bytes: int, left_bytes: int) -> int:
        """Return what the process lacks for all bodies and their copies, or for the largest to get as much again."""
        total, bodies = self._ledger.total, self._ledger.bodies
        bulk_bytes = 2 * min(max(bodies.held.values(), default=0), self._bulk_bytes_max) + total.reserve_bytes
        bulk_lacks_bytes = bulk_bytes - left_bytes if bulk_bytes > total.bytes_min else 0
        return max(self._limits.shortfall_bytes(unbuffered_bytes, bodies.used_bytes), bulk_lacks_bytes)

    def _make_room(self, store: StoreUsage, lacking_bytes: int) -> int:
        """Evict some slices for what requests lack, by at most their size. Return what the store may keep.

        The floor counts from the full store, so no repetition lowers it, and a store below it gives up nothing.
        """
        if not lacking_bytes:
            return store.bytes_max
        floor_bytes = max(int(store.bytes_max * FLOOR_SHARE), store.bytes_max - self._ledger.bodies.used_bytes)
        kept_bytes = max(floor_bytes, store.bytes_used - lacking_bytes)
        if store.bytes_used > kept_bytes:
            for _ in range(SLICES_PER_TRIM):
                self._driver.evict_towards(kept_bytes)
            heap.trim()
            # Later measurements include the request, so only this one can show that the process has shrunk.
            freed_bytes = self._private_bytes - (heap.private_bytes() or self._private_bytes)
            self._occupied_bytes -= max(0, min(freed_bytes, store.bytes_used - self._used_bytes()))
        return kept_bytes

    def _measure(self) -> int | None:
        """Return the private size. Trim the heap first if another peak of the buffers would exceed the soft limit."""
        private_bytes, began_s = heap.private_bytes(), monotonic_s()
        if private_bytes is None or private_bytes + self._passing_bytes <= self._limits.soft_bytes:
            return private_bytes
        if private_bytes > self._trimmed_bytes + TRIM_GROWTH_BYTES or began_s >= self._trim_at_s:
            heap.trim()
            self._trim_at_s = began_s + (monotonic_s() - began_s) / TRIM_TIME_SHARE
            private_bytes = self._trimmed_bytes = heap.private_bytes() or private_bytes
        return private_bytes

    def _recent_peak_bytes(self) -> int:
        total, peaks, now_s = self._ledger.total, self._peaks, monotonic_s()
        peaks.append((now_s, total.peak_bytes))
        total.peak_bytes = total.used_bytes
        while now_s - peaks[0][0] > PEAK_S:
            peaks.popleft()
        return int(PEAK_FACTOR * max(size_bytes for _, size_bytes in peaks))

    async def _compact_for_request(self, gaps_bytes: int) -> None:
        began_s, before_bytes = monotonic_s(), self._private_bytes
        await self._compact(gaps_bytes)
        heap.trim()
        self._adjust(self._node.store_usage())
        if before_bytes - self._private_bytes < HELPFUL_BYTES:
            self._compact_for_request_at_s = monotonic_s() + max(REST_MIN_S, REST_FACTOR * (monotonic_s() - began_s))

    async def _compact(self, gaps_bytes: int) -> None:
        before_bytes = heap.resident_bytes()
        pause_at_s = 0.0
        self._ledger.total.is_defragmenting = True
        used_bytes = self._used_bytes()
        for _ in self._driver.compact_store(gaps_bytes // 2):
            if (paused_s := monotonic_s()) >= pause_at_s:
                self._allow_for_moving(max(0, self._moving_bytes + self._used_bytes() - used_bytes))
                await asyncio.sleep(SLICE_PAUSE_S)
                self._adjust(self._node.store_usage())
                used_bytes = self._used_bytes()
                pause_at_s = monotonic_s() + min((monotonic_s() - paused_s) / 2, BURST_MAX_S)
        self._allow_for_moving(0)
        for compact in self._others:
            compact()
        heap.clear_interpreter_caches()
        self._ledger.total.is_defragmenting = False
        log.info("compacted", resident_bytes_before=before_bytes, resident_bytes=heap.resident_bytes())

    def _allow_for_moving(self, size_bytes: int) -> None:
        store = self._node.store_usage()
        self._driver.limit_store(store.limit_bytes, store.grace_bytes + size_bytes - self._moving_bytes)
        self._moving_bytes = size_bytes
