"""The newest ghosts that a store has forgotten, by the connections that wrote them.

A late write and the cause of a miss must know whether a key may have had a later write. Which values may be stale is
decided for each slot instead (`zephyr.store.watermarks`).
"""

from zephyr.protocol.model import Version
from zephyr.store.record import VERSION_ZERO
from zephyr.store.removals import TIME_BYTES
from zephyr.store.signatures import NewestVersions


class ForgottenGhosts:
    """Keeps the highest versions among the ghosts that `Ghosts` has dropped."""

    def __init__(self) -> None:
        self.count = 0
        """Number of ghosts that were forgotten so far."""
        self.newest: Version = VERSION_ZERO
        self._newest = NewestVersions()
        self._newest_of_full: dict[int, NewestVersions] = {}
        """Slot -> the highest version that was forgotten because that slot was full. It says nothing of other slots."""

    def add(self, version: Version, slot: int, *, is_slot_full: bool = False) -> None:
        """Note the version of a slot's ghost. `is_slot_full` says that the per-slot limit has pushed it out."""
        self.count += 1
        self.newest = max(self.newest, version)
        newest = self._newest_of_full.setdefault(slot, NewestVersions()) if is_slot_full else self._newest
        newest.add(version)

    def not_signed_by(self, slot: int, signature: bytes) -> Version:
        """Return the highest version without this signature that a key of a slot may have had."""
        of_slot = self._newest_of_full.get(slot, self._newest)
        return max(self._newest.not_signed_by(signature), of_slot.not_signed_by(signature))

    def is_all_before(self, slot: int, removal: bytes) -> bool:
        """Return whether no write after a removal has been forgotten."""
        newest = max(self._newest.first, self._newest_of_full.get(slot, self._newest).first)
        return not self.count or newest < removal[:TIME_BYTES]
