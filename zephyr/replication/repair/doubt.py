"""The values that a node withholds from reads, because it has yet to check them after an outage."""

from __future__ import annotations

from zephyr.protocol.model import Version
from zephyr.store.record import VERSION_BYTES, record_is_tombstone


class Doubt:
    """The values of some slots below a version. `zephyr.replication.repair.stale_check` sets and lifts it."""

    def __init__(self) -> None:
        self.slots: set[int] = set()
        self.before: Version = b""
        self.hints_before: Version = b""
        """No check covers hints. So once this node has lost its place, those below this version go as removals."""

    def covers_hint(self, record: bytes) -> bool:
        """Return whether a hint has a value from before an outage that has cost this node its place."""
        return record[:VERSION_BYTES] < self.hints_before and not record_is_tombstone(record)

    def covers(self, slot: int, record: bytes | None) -> bool:
        """Return whether a record is a value in doubt."""
        if not record or slot not in self.slots:
            return False
        return record[:VERSION_BYTES] < self.before and not record_is_tombstone(record)
