"""Chooses the entries of a state file that are left out, if the file is too large for a node's new `--memory`.

A file is in the order of its slots. If its end were left out, all owners would lose the same slots, with their keys in
use. So entries are ranked much as for an eviction, and those up to a *cutoff* go: first the ones that were never used,
and then those whose last use or write is the oldest. Protected entries go last (`zephyr.store.protection`). A ghost
ranks like an unused entry of its version.
"""

from typing import Final, TypeAlias

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Version
from zephyr.protocol.pages import GHOST, SlotPart
from zephyr.store.large.head import body_bytes, is_head
from zephyr.store.protection import LOCKS_SHARE, Protection, lock_rank
from zephyr.store.record import VERSION_BYTES, record_is_lock, version_unix_ms

STEP_SHARE: Final = 1 / 8
"""Each rise of the cutoff gives up this share of the bytes that are left."""

_Rank: TypeAlias = tuple[int, bool, int, Version]
"""Whether an entry is protected (1) or a protected lock (2), whether it was ever used, the unix ms of its last use or
write, and its version, which breaks ties."""


class Cutoff:
    """Filters the parts of a file by the highest rank that is left out."""

    def __init__(self, protection: Protection) -> None:
        self._protection = protection
        self._rank: _Rank = (0, False, -1, b"")
        self._lock_rank = -1
        """The locks up to this `lock_rank` exceed their share of the file, and count as ordinary entries."""

    def rise(self, sample: list[SlotPart]) -> bool:
        """Give up a further `STEP_SHARE` of these parts. Return false if nothing is left of them."""
        sizes: list[tuple[_Rank, int]] = []
        self._limit_locks(self.above_cutoff(sample))
        for part in self.above_cutoff(sample):
            for at, (key, record) in enumerate(part.entries.items()):
                entry_bytes = len(key) + len(record) + (body_bytes(record) if is_head(record) else 0)
                sizes.append((self._entry_rank(part, at, key, record), entry_bytes))
            sizes += [(_rank(version, 0), GHOST.size) for _, version in GHOST.iter_unpack(part.ghosts)]
        wanted_bytes = int(sum([size_bytes for _, size_bytes in sizes]) * STEP_SHARE)
        for rank, size_bytes in sorted(sizes):
            self._rank = rank
            wanted_bytes -= size_bytes
            if wanted_bytes <= 0:
                break
        return len(sizes) > 0

    def _limit_locks(self, sample: list[SlotPart]) -> None:
        entries = [item for part in sample for item in part.entries.items()]
        left_bytes = int(sum([len(key) + len(record) for key, record in entries]) * LOCKS_SHARE)
        locks = [(lock_rank(key, record), len(key) + len(record)) for key, record in entries if record_is_lock(record)]
        for rank, size_bytes in sorted(locks, reverse=True):
            left_bytes -= size_bytes
            if left_bytes < 0:
                self._lock_rank = max(self._lock_rank, rank)
                return

    def above_cutoff(self, parts: list[SlotPart]) -> list[SlotPart]:
        """Return the parts without the entries and ghosts that are left out."""
        trimmed = [self._part_above_cutoff(part) for part in parts]
        return [part for part in trimmed if part.entries or part.ghosts]

    def _part_above_cutoff(self, part: SlotPart) -> SlotPart:
        keys: set[Key] = set()
        for at, (key, record) in enumerate(part.entries.items()):
            if self._entry_rank(part, at, key, record) > self._rank:
                keys.add(key)
        trimmed = part.only(keys)
        ghosts = [ghost for ghost in GHOST.iter_unpack(part.ghosts) if _rank(ghost[1], 0) > self._rank]
        return SlotPart(part.slot, trimmed.entries, trimmed.used_ms, b"".join([GHOST.pack(*item) for item in ghosts]))

    def _entry_rank(self, part: SlotPart, at: int, key: Key, record: bytes) -> _Rank:
        is_kept = self._protection.policy_of(key) is self._protection.kept
        is_lock = record_is_lock(record) and lock_rank(key, record) > self._lock_rank
        return _rank(record[:VERSION_BYTES], part.used_ms[at] if part.used_ms else 0, 2 if is_lock else int(is_kept))


def _rank(version: Version, used_ms: int, protection: int = 0) -> _Rank:
    return protection, used_ms > 0, max(version_unix_ms(version), used_ms), version
