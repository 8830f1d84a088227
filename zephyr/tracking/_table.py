"""Which of this node's clients has read which version of which key, and when each copy must go.

A copy leaves the table only with its invalidation, or its reader's own write.
Those of a closed reader stay until they are due.
"""

from __future__ import annotations

from collections import OrderedDict
from heapq import heappop, heappush
from math import inf
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.resources.ledger import Account
from zephyr.resources.policy import may_track
from zephyr.tracking._readers import Reader, Reason

COPY_BYTES: Final = 380
KEY_BYTES: Final = 280
"""The memory of a copy without its key's length, and what the first copy of a key takes beyond that."""
STEPS_PER_S: Final = 50
"""Copies whose time ends in the same step of the clock are invalidated together."""
DISPLACED_MAX: Final = 4
"""Limit of the copies that one read displaces. Other buffers may have taken the total for a moment."""


class _Copy:
    def __init__(self, reader: Reader, key: Key, version: Version, read_s: float, *, is_miss: bool) -> None:
        self.reader = reader
        self.key = key
        self.version = version
        self.read_s = read_s
        self.is_miss = is_miss
        self.step: int | None = None
        """That in which it ends, if that is before its maximum age."""
        self.reason: Reason = "expiry"


class Table:
    """The copies of all readers."""

    def __init__(self, account: Account) -> None:
        self.doubted_s = inf
        """The copies from this monotonic second on must go."""
        self.aged_s = -inf
        """So must those from before this one."""
        self._account = account
        self._by_key: dict[Key, dict[Reader, _Copy]] = {}
        self._order: OrderedDict[_Copy, None] = OrderedDict()
        """The oldest read comes first."""
        self._by_step: dict[int, dict[_Copy, None]] = {}
        self._steps: list[int] = []
        """A heap of those steps."""
        self._unfreed: list[tuple[OrderedDict[_Copy, None], dict[Key, dict[Reader, _Copy]]]] = []

    @property
    def key_count(self) -> int:
        """The number of keys that have a copy."""
        return len(self._by_key)

    def hold(self, reader: Reader, key: Key, version: Version, now_s: float, *, is_miss: bool) -> _Copy | None:
        """Remember a read, and return its copy. None if there is no room.

        An earlier copy of the same content stands for both, because its invalidation removes both.
        """
        copies = self._by_key.get(key)
        if copies is not None and (earlier := copies.get(reader)) is not None:
            if earlier.is_miss == is_miss and (is_miss or earlier.version == version):
                return earlier
            self._invalidate(earlier, "change")
        if not self._makes_room(COPY_BYTES + KEY_BYTES + len(key)):
            return None
        copy = _Copy(reader, key, version, now_s, is_miss=is_miss)
        copies = self._by_key.get(key)
        if copies is None:
            copies = self._by_key[key] = {}
            self._account.add(KEY_BYTES)
        copies[reader] = copy
        self._order[copy] = None
        self._account.add(COPY_BYTES + len(key))
        return copy

    def _makes_room(self, size_bytes: int) -> bool:
        for _ in range(DISPLACED_MAX):
            if may_track(self._account, size_bytes):
                return True
            if self._unfreed:
                self._free_one()
            elif self._order:
                self._invalidate(next(iter(self._order)), "table-full")
        return False

    def end_at(self, copy: _Copy, at_s: float, reason: Reason) -> None:
        """Let a copy end at this monotonic second at the latest."""
        step = int(at_s * STEPS_PER_S) + 1
        if copy.step is not None:
            if copy.step <= step:
                return
            del self._by_step[copy.step][copy]
        if step not in self._by_step:
            self._by_step[step] = {}
            heappush(self._steps, step)
        copy.step, copy.reason = step, reason
        self._by_step[step][copy] = None

    def reader_count(self, key: Key) -> int:
        """Return the number of a key's copies."""
        copies = self._by_key.get(key)
        return 0 if copies is None else len(copies)

    def take_older(self, key: Key, version: Version, *, is_tombstone: bool) -> list[Reader]:
        """Remove the copies that a record outdates. The caller must tell their readers."""
        copies = self._by_key[key].values()
        older = [copy for copy in copies if copy.version < version and not (is_tombstone and copy.is_miss)]
        for copy in older:
            self._remove(copy)
        return [copy.reader for copy in older]

    def clear(self) -> None:
        """Remove all copies. The caller must tell all readers, and `step` frees the memory."""
        if self._order:
            self._unfreed.append((self._order, self._by_key))
        self._by_key, self._order, self._by_step, self._steps = {}, OrderedDict(), {}, []
        self.doubted_s = inf

    def step(self, now_s: float) -> bool:
        """Invalidate or free one copy that is due, the most urgent first. Return whether there was any."""
        order, steps = self._order, self._steps
        if order and (newest := next(reversed(order))).read_s >= self.doubted_s:
            self._invalidate(newest, "gap")
            return True
        self.doubted_s = inf
        while steps and steps[0] <= now_s * STEPS_PER_S:
            if ending := self._by_step[steps[0]]:
                copy = ending.popitem()[0]
                copy.step = None
                self._invalidate(copy, copy.reason)
                return True
            del self._by_step[heappop(steps)]
        if order and (oldest := next(iter(order))).read_s < self.aged_s:
            self._invalidate(oldest, "age")
        elif self._unfreed:
            self._free_one()
        else:
            return False
        return True

    def is_urgent(self, now_s: float) -> bool:
        """Return whether `step` has copies left that may be outdated."""
        return self.doubted_s < inf or (len(self._steps) > 0 and self._steps[0] <= now_s * STEPS_PER_S)

    def _invalidate(self, copy: _Copy, reason: Reason) -> None:
        self._remove(copy)
        copy.reader.tell(copy.key, reason)

    def _remove(self, copy: _Copy) -> None:
        del self._order[copy]
        if copy.step is not None:
            self._by_step[copy.step].pop(copy)
        self._unlist(copy, self._by_key)

    def _free_one(self) -> None:
        order, by_key = self._unfreed[-1]
        self._unlist(order.popitem()[0], by_key)
        if not order:
            self._unfreed.pop()

    def _unlist(self, copy: _Copy, by_key: dict[Key, dict[Reader, _Copy]]) -> None:
        copies = by_key[copy.key]
        del copies[copy.reader]
        self._account.add(-COPY_BYTES - len(copy.key))
        if not copies:
            del by_key[copy.key]
            self._account.add(-KEY_BYTES)
