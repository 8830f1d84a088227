"""The `BCAST` mode of tracking, in which a reader gets an invalidation for every key under its prefixes.

This node does not know what these readers have read, nor through which node. One owner's journal line may arrive before
a quorum has the write, so they need the lines of all owners. While any journal is not followed, they are therefore told
to drop everything every `REPEAT_S`, and once more when all journals are followed again.
"""

from collections import Counter, OrderedDict
from math import inf
from typing import Final

from zephyr.protocol.model import Version
from zephyr.resources.ledger import MemoryAccount
from zephyr.tracking.readers import Reason, TrackingReader

REPEAT_S: Final = 2.0
PREFIX_BYTES: Final = 480
"""The memory of a prefix beyond its length."""
OWN_VERSIONS_MAX: Final = 4096
"""So many of the latest writes with NOLOOP are remembered. The lines of an earlier one cause an invalidation."""
OWN_VERSION_BYTES: Final = 160


class BroadcastPrefixes:
    """Finds the `BCAST` readers of a key by prefix, and clears their caches when changes may have been missed."""

    def __init__(self, account: MemoryAccount) -> None:
        self.cleared_s: OrderedDict[TrackingReader, float] = OrderedDict()
        """When each reader without its own age limit last had no copies, the earliest first."""
        self._account = account
        self._prefixes: dict[TrackingReader, list[bytes]] = {}
        self._prefixes_bytes = 0
        """Prefixes may take half of the memory account, and displace tracked copies."""
        self._by_prefix: dict[bytes, dict[TrackingReader, None]] = {}
        self._lengths: Counter[int] = Counter()
        self._own: OrderedDict[Version, TrackingReader] = OrderedDict()
        self._clear_reason: Reason | None = None
        self._repeat_s = -inf

    @property
    def prefix_count(self) -> int:
        """The number of different prefixes."""
        return len(self._by_prefix)

    @property
    def lookup_count(self) -> int:
        """The lookups that one key takes."""
        return len(self._lengths)

    def prefixes_of(self, reader: TrackingReader) -> list[bytes]:
        """Return a reader's prefixes."""
        return self._prefixes.get(reader, [])

    def adds(self, reader: TrackingReader, prefixes: list[bytes], now_s: float) -> bool:
        """Add prefixes, none of which overlaps another of this reader. Return False if memory is short."""
        size_bytes = sum([PREFIX_BYTES + len(prefix) for prefix in prefixes])
        if not self.try_reserve(size_bytes):
            return False
        if not self._prefixes:
            self._clear_reason = None
        if not reader.has_own_age:
            self.cleared_s.setdefault(reader, now_s)
        self._prefixes.setdefault(reader, []).extend(prefixes)
        for prefix in prefixes:
            self._by_prefix.setdefault(prefix, {})[reader] = None
            self._lengths[len(prefix)] += 1
        return True

    def try_reserve(self, size_bytes: int) -> bool:
        """Take memory from the share of the prefixes. Return False if it is short."""
        if self._prefixes_bytes + size_bytes > self._account.bytes_max // 2:
            return False
        self._prefixes_bytes += size_bytes
        self._account.add(size_bytes)
        return True

    def release(self, size_bytes: int) -> None:
        """Give back memory of `try_reserve`."""
        self._prefixes_bytes -= size_bytes
        self._account.add(-size_bytes)

    def remove(self, reader: TrackingReader) -> None:
        """Forget a reader, if it has prefixes."""
        self.cleared_s.pop(reader, None)
        for prefix in self._prefixes.pop(reader, []):
            self.release(PREFIX_BYTES + len(prefix))
            del self._by_prefix[prefix][reader]
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]
        if not self.cleared_s:
            self._account.add(-OWN_VERSION_BYTES * len(self._own))
            self._own.clear()

    def note_own(self, reader: TrackingReader, version: Version) -> None:
        """Suppress the invalidations of a write for the reader that made it (NOLOOP)."""
        if version not in self._own:
            self._own[version] = reader
            if len(self._own) > OWN_VERSIONS_MAX:
                self._own.popitem(last=False)
            else:
                self._account.add(OWN_VERSION_BYTES)

    def listeners(self, name: bytes, version: Version) -> list[TrackingReader]:
        """Return the readers that get an invalidation for a journal line."""
        found: list[TrackingReader] = []
        writer = self._own.get(version)
        for length in self._lengths:
            if length <= len(name) and (readers := self._by_prefix.get(name[:length])) is not None:
                found += [reader for reader in readers if reader is not writer]
        return found

    def schedule_clear(self, reason: Reason) -> None:
        """Note that lines may be missing, or may have come before their change could be read everywhere."""
        self._clear_reason = reason

    def poll(self, now_s: float, aged_s: float, *, is_whole: bool) -> None:
        """Clear the caches that are due. `is_whole`: all members are followed, and use this node's ring."""
        reason = self._clear_reason or (None if is_whole else "gap")
        if reason is not None and (is_whole or now_s >= self._repeat_s):
            self._clear_reason, self._repeat_s = None if is_whole else reason, now_s + REPEAT_S
            for reader in self._prefixes:
                self._clear(reader, reason, now_s)
        else:
            self._clear_reason = reason
        while self.cleared_s and self.cleared_s[oldest := next(iter(self.cleared_s))] < aged_s:
            self._clear(oldest, "age", now_s)

    def _clear(self, reader: TrackingReader, reason: Reason, now_s: float) -> None:
        if reader in self.cleared_s:
            self.cleared_s[reader] = now_s
            self.cleared_s.move_to_end(reader)
        reader.tell_all(reason)
