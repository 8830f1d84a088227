"""What a replica remembers of recent plain writes after their records are gone.

A *plain write* is a SET or DEL without a condition, which needs no Paxos round. If one loses to a concurrent write, its
coordinator may send it again under a newer version, but only if no read and no round has seen it. Otherwise it would
take effect twice (docs/internals/write-protocol.md). The store cannot tell, because it keeps only the newest record, so
these tables do. Versions are unique, so no key is needed.
"""

from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import NodeId, Version
from zephyr.replication.ownership_period import OwnershipPeriod
from zephyr.replication.paxos.promises import Promises, UnfulfilledPromises
from zephyr.store.record import (
    VERSION_BYTES,
    record_origin,
    version_is_of_update,
    version_unix_ms,
)

GENERATION_VERSIONS_MAX: Final = 8192
"""A table has a young and an old bucket of at most this size. Both tables together take at most 4 MB."""
FRESH_MS: Final = 1000
"""After this long, the coordinator of a write has either finished with its version or failed."""


def is_fresh_write(version: Version, unix_ms: int) -> bool:
    """Return whether a version is that of a plain write which its coordinator may still repeat."""
    return not version_is_of_update(version) and unix_ms - version_unix_ms(version) < FRESH_MS


class RecentVersions:
    """A bounded set of versions that forgets the oldest additions first."""

    def __init__(self) -> None:
        self.forgotten: Version = b""
        """The highest version that was forgotten."""
        self._young: set[Version] = set()
        self._old: set[Version] = set()

    def has(self, version: Version) -> bool:
        """Return whether a version is remembered."""
        return version in self._young or version in self._old

    def add(self, version: Version) -> None:
        """Remember a version."""
        self._young.add(version)
        if len(self._young) >= GENERATION_VERSIONS_MAX:
            self.forgotten = max(self.forgotten, max(self._old, default=b""))
            self._old, self._young = self._young, set()


class AcceptedVersions:
    """Like `RecentVersions`, for versions that are added with each write, and rarely looked up."""

    def __init__(self) -> None:
        self._young: list[Version] = []
        self._old: list[Version] = []
        self._young_index: set[Version] = set()
        self._old_index: set[Version] = set()
        """A lookup moves the versions from the lists into these sets."""
        self._count = 0

    def has(self, version: Version) -> bool:
        """Return whether a version is remembered."""
        self._young_index.update(self._young)
        self._old_index.update(self._old)
        self._young, self._old = [], []
        return version in self._young_index or version in self._old_index

    def add(self, version: Version) -> None:
        """Remember a version."""
        self._young.append(version)
        self._count += 1
        if self._count >= GENERATION_VERSIONS_MAX:
            self._old, self._old_index = self._young, self._young_index
            self._young, self._young_index, self._count = [], set(), 0


class WriteHistory:
    """Remembers a replica's accepted plain writes, the writes that Paxos rounds have built on, and its promises."""

    def __init__(self) -> None:
        self.accepted = AcceptedVersions()
        self.origins = RecentVersions()
        self.promises = Promises()
        self.unfulfilled = UnfulfilledPromises()
        self.ownership_period = OwnershipPeriod()

    def horizon(self, node_id: NodeId, slot: int) -> Version:
        """Return the version up to which this replica may not know of a round: it has forgotten, or was no owner."""
        return max(self.ownership_period.began_for(node_id, slot), self.origins.forgotten)

    def last_unfulfilled(self, key: Key, signature: bytes) -> Version:
        """Return the highest ballot of another connection's round that may have left this key as it was.

        `signature` marks the versions of one client connection (`zephyr.store.signatures`).
        """
        return max(self.ownership_period.began, self.unfulfilled.not_signed_by(key, signature))

    def is_kept_out(self, key: Key, record: bytes, unix_ms: int) -> bool:
        """Return whether a record is a recent plain write below a promised ballot.

        If it were copied, reads would find it at a majority, although its coordinator may still repeat it
        (docs/internals/write-protocol.md).
        """
        version = record[:VERSION_BYTES]
        return is_fresh_write(version, unix_ms) and self.promises.of(key) > version

    def note_copy(self, key: Key, record: bytes, unix_ms: int) -> None:
        """Count the stored copy of a new plain write as accepted, if the write itself would have been."""
        version = record[:VERSION_BYTES]
        if is_fresh_write(version, unix_ms) and not self.is_kept_out(key, record, unix_ms):
            self.accepted.add(version)

    def note_use(self, record: bytes) -> None:
        """Note that a round has found a record, or has made it."""
        origin = record_origin(record)
        if not version_is_of_update(origin):
            self.origins.add(origin)
