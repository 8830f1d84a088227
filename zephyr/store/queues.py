"""Queues of keys sorted by time, from which segmented LRU and the list of surplus copies are built."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from itertools import compress
from operator import itemgetter
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.store.defragmentation import Move
from zephyr.store.eviction import SEGMENT_KEYS
from zephyr.store.untracked import untracked

AHEAD_MAX_MS: Final = 5000
"""A time further ahead of the clock was taken before the clock was set back, and means nothing now."""

# A *stamp* has 64 bits: the time at which a key is listed, then its size in units of 16 bytes.
_SIZE_BITS: Final = 20
_SIZE_MASK: Final = (1 << _SIZE_BITS) - 1
_UNIT_BITS: Final = 4
_first: Final = itemgetter(0)

RUN_KEYS_MIN: Final = 64
"""Fewer keys are not worth the memory of a run."""
MERGED_MAX: Final = 500
"""Limit of keys that one slice moves from the runs into a queue, in about 2 ms."""


def stamp_of(at_ms: int, size_bytes: int) -> int:
    """Return the stamp of an entry."""
    return at_ms << _SIZE_BITS | min(size_bytes >> _UNIT_BITS, _SIZE_MASK)


def stamp_ms(stamp: int) -> int:
    """Return the time in a stamp."""
    return stamp >> _SIZE_BITS


def stamp_bytes(stamp: int) -> int:
    """Return the size in a stamp."""
    return (stamp & _SIZE_MASK) << _UNIT_BITS


class TimedQueue:
    """Keys in order of time, in segments, so that no operation moves more than one segment. No segment is empty."""

    def __init__(self) -> None:
        self.keys: list[list[Key]] = []
        self.stamps: list[array[int]] = []
        self.units = 0
        """Sum of the sizes."""
        self._collected = 0

    def insert(self, key: Key, at_ms: int, size_bytes: int) -> None:
        """List a key behind all keys with the same time or an earlier one."""
        units = min(size_bytes >> _UNIT_BITS, _SIZE_MASK)
        self.units += units
        stamp = at_ms << _SIZE_BITS | units
        if self.stamps and self.stamps[-1][-1] > stamp | _SIZE_MASK:
            self._insert_inside(key, stamp)
        elif self.keys and len(self.keys[-1]) < SEGMENT_KEYS:
            self.keys[-1].append(key)
            self.stamps[-1].append(stamp)
        else:
            self.keys.append(untracked([key]))
            self.stamps.append(array("Q", [stamp]))

    def _insert_inside(self, key: Key, stamp: int) -> None:
        number = max(0, bisect_right(self.stamps, stamp | _SIZE_MASK, key=_first) - 1)
        keys, stamps = self.keys[number], self.stamps[number]
        position = bisect_right(stamps, stamp | _SIZE_MASK)
        keys.insert(position, key)
        stamps.insert(position, stamp)
        if len(keys) > SEGMENT_KEYS:
            half = len(keys) // 2
            self.keys[number : number + 1] = [untracked(keys[:half]), untracked(keys[half:])]
            self.stamps[number : number + 1] = [stamps[:half], stamps[half:]]

    def front_ms(self) -> int:
        """Return the time of the first key; 0 without keys."""
        return self.stamps[0][0] >> _SIZE_BITS if self.stamps else 0

    def front_bytes(self) -> int:
        """Return the size of the first key's entry; 0 without keys."""
        return (self.stamps[0][0] & _SIZE_MASK) << _UNIT_BITS if self.stamps else 0

    def size_bytes(self) -> int:
        """Return the size of all entries."""
        return self.units << _UNIT_BITS

    def quantile_ms(self, share: float) -> int:
        """Return the time of the key that has this share of the keys before it; 0 without keys."""
        position = int(share * sum([len(keys) for keys in self.keys]))
        for stamps in self.stamps:
            if position < len(stamps):
                return stamps[position] >> _SIZE_BITS
            position -= len(stamps)
        return 0

    def has(self, key: Key, at_ms: int) -> bool:
        """Return whether a key is found at this time."""
        return self._find(key, at_ms, at_ms) is not None

    def remove(self, key: Key, at_ms: int) -> bool:
        """Remove a key if it is found at this time or soon after it, and return whether it was."""
        return self._remove(self._find(key, at_ms, at_ms + AHEAD_MAX_MS))

    def remove_exactly(self, key: Key, at_ms: int) -> bool:
        """Remove a key if it is listed at this very time, however many others are. Return whether it was."""
        return self._remove(self._find(key, at_ms, at_ms, len(self.keys)))

    def _remove(self, found: tuple[int, int] | None) -> bool:
        if found is None:
            return False
        number, position = found
        self.units -= self.stamps[number].pop(position) & _SIZE_MASK
        del self.keys[number][position]
        if not self.keys[number]:
            del self.keys[number], self.stamps[number]
        return True

    def _find(self, key: Key, first_ms: int, last_ms: int, segments_max: int = 2) -> tuple[int, int] | None:
        """Return the segment and the position of a key between two times."""
        first, last = first_ms << _SIZE_BITS, last_ms << _SIZE_BITS | _SIZE_MASK
        begin = max(0, bisect_left(self.stamps, first, key=_first) - 1)
        for number in range(begin, min(begin + segments_max, len(self.keys))):
            if self.stamps[number][0] > last:
                break
            start = bisect_left(self.stamps[number], first)
            keys = self.keys[number][start : bisect_right(self.stamps[number], last)]
            if key in keys:
                return number, start + keys.index(key)
        return None

    def pop(self) -> Key:
        """Remove the first key, and return it."""
        keys = self.keys[0]
        self.units -= self.stamps[0].pop(0) & _SIZE_MASK
        if len(keys) == 1:
            del self.keys[0], self.stamps[0]
        return keys.pop(0)

    def collect(self, is_empty: Callable[[Key], bool]) -> None:
        """Remove the empty keys of one segment, and join it with the next one when both are short."""
        if not self.keys:
            return
        number = self._collected = (self._collected - 1) % len(self.keys)
        stays = [not is_empty(key) for key in self.keys[number]]
        keys, stamps = list(compress(self.keys[number], stays)), array("Q", compress(self.stamps[number], stays))
        self.units -= sum(item & _SIZE_MASK for item, kept in zip(self.stamps[number], stays, strict=True) if not kept)
        if number + 1 < len(self.keys) and len(keys) + len(self.keys[number + 1]) <= SEGMENT_KEYS:
            keys += self.keys.pop(number + 1)
            stamps += self.stamps.pop(number + 1)
        if keys:
            self.keys[number], self.stamps[number] = untracked(keys), stamps
        else:
            del self.keys[number], self.stamps[number]

    def rewind(self, now_ms: int) -> None:
        """Replace all times after `now_ms` by it. The order stays."""
        now = now_ms << _SIZE_BITS
        for stamps in self.stamps:
            first = bisect_right(stamps, now | _SIZE_MASK)
            stamps[first:] = array("Q", [now | stamp & _SIZE_MASK for stamp in stamps[first:]])

    def relocate(self, move: Move, move_key: Move) -> Iterator[None]:
        """Move the segments from the last to the first, so that evictions meanwhile do not make it skip any."""
        for number in reversed(range(len(self.keys))):
            if number < len(self.keys):
                self.keys[number] = untracked(move([move_key(key) for key in self.keys[number]]))
                self.stamps[number] = move(self.stamps[number])
                yield


class Runs:
    """Merges pages of copies into a queue lazily: a k-way merge with one sorted run for each page.

    The times in a page lie anywhere in the past, so inserting its keys would touch as many segments. A key enters the
    queue only when it is the oldest of all (`lift`). In a cache that never fills up, that does not happen.
    """

    def __init__(self, queue: TimedQueue) -> None:
        self.size_bytes = 0
        self._queue = queue
        self._heap: list[tuple[int, int, TimedQueue]] = []
        """(a time not after the run's front, a unique number, the run). A run may have become empty."""
        self._count = 0
        self._collected = 0

    def add(self, keys: list[Key], stamps: list[int]) -> None:
        """Accept keys in any order, with their stamps."""
        if len(keys) < RUN_KEYS_MIN:
            for at, key in enumerate(keys):
                self._queue.insert(key, stamp_ms(stamps[at]), stamp_bytes(stamps[at]))
            return
        run, order = TimedQueue(), sorted(range(len(keys)), key=stamps.__getitem__)
        for first in range(0, len(order), SEGMENT_KEYS):
            segment = order[first : first + SEGMENT_KEYS]
            run.keys.append(untracked([keys[at] for at in segment].copy()))  # The copy has no spare capacity.
            run.stamps.append(array("Q", [stamps[at] for at in segment]))
        for stamp in stamps:
            run.units += stamp & _SIZE_MASK
        self.size_bytes += run.size_bytes()
        self._count += 1
        heappush(self._heap, (run.front_ms(), self._count, run))

    def lift(self) -> None:
        """Make sure that the front of the queue is the oldest of all keys."""
        heap, queue = self._heap, self._queue
        while heap:
            at_ms, number, run = heap[0]
            if queue.keys and queue.front_ms() <= at_ms:
                return
            if run.front_ms() == at_ms and run.keys:
                self._move_front(run)
            if run.keys:
                heapreplace(heap, (run.front_ms(), number, run))
            else:
                heappop(heap)

    def merge(self) -> bool:
        """Move a slice of the keys into the queue. Return whether all are there."""
        for _ in range(MERGED_MAX):
            if not self._heap:
                break
            run = self._heap[-1][2]
            if run.keys:
                self._move_front(run)
            else:
                self._heap.pop()
        return not self._heap

    def _move_front(self, run: TimedQueue) -> None:
        at_ms, size_bytes = run.front_ms(), run.front_bytes()
        self.size_bytes -= size_bytes
        self._queue.insert(run.pop(), at_ms, size_bytes)

    def collect(self, is_empty: Callable[[Key], bool]) -> None:
        """Remove the empty keys of one segment of one run, and give up a run that has become short."""
        if not self._heap:
            return
        number = self._collected = (self._collected + 1) % len(self._heap)
        run = self._heap[number][2]
        self.size_bytes -= run.size_bytes()
        run.collect(is_empty)
        self.size_bytes += run.size_bytes()
        while len(run.keys) == 1 and len(run.keys[0]) < RUN_KEYS_MIN:
            self._move_front(run)
        if not run.keys:
            del self._heap[number]
            heapify(self._heap)

    def rewind(self, now_ms: int) -> None:
        """Replace all times after `now_ms` by it."""
        for _, _, run in self._heap:
            run.rewind(now_ms)
        self._heap = sorted([(run.front_ms(), number, run) for _, number, run in self._heap])

    def relocate(self, move: Move, move_key: Move) -> Iterator[None]:
        """Move the runs for defragmentation."""
        for _, _, run in self._heap.copy():
            yield from run.relocate(move, move_key)
