"""The watermarks of a store: three versions that say what its silence about a key is worth.

    forgotten up to    for each slot   no newer write has left the slot without a trace, here or at the owners from
                                       which this node has inherited it
    verified up to     for each slot   no acknowledged write up to this version has replaced a value that the slot holds
    closed up to       for the node    the node acknowledges no further write up to this version

A value is known to be current up to its own version, and up to the version to which its holder has verified the slot.
An owner without a value of the key *confirms* it if it has forgotten nothing newer than that. For example, a node that
holds a value from 12:00 and has verified its slot up to 12:05 is confirmed by an owner that has forgotten up to 12:03,
but not by one that has forgotten up to 12:07. That owner may have forgotten the key's deletion.

`admit` is the gate that every new value passes. It lets in only what this store confirms. So a store that has forgotten
a write never holds an older value of its key, and whatever it holds can confirm the values of others.

`zephyr.replication.confirmation` counts the confirmations of a slot's owners.
"""

from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.model import Instant, Version
from zephyr.store.record import (
    CLOCK_DRIFT_MAX_MS,
    VERSION_BYTES,
    VERSION_MAX,
    VERSION_ZERO,
    version_after,
    version_unix_ms,
)

_AHEAD_MAX_MS: Final = 2 * CLOCK_DRIFT_MAX_MS
"""A watermark that is further ahead of the wall clock is from before the clock was set back."""


class _Fall:
    """The watermarks from before the clock was set back. They are right again if the new time was the wrong one."""

    def __init__(self, forgotten: list[Version], closed: Version, now: Instant) -> None:
        self.forgotten = forgotten
        self.closed = closed
        self.at = now


class Watermarks:
    """Keeps the three watermarks of a store, and admits values by them."""

    def __init__(self) -> None:
        self.is_in_force = True
        """False at cluster version 10, whose nodes verify nothing (`zephyr.version_10.stale_values`)."""
        self.closed: Version = VERSION_ZERO
        self.closed_by_ring: Version = VERSION_ZERO
        """The version at which the last change of the ring has closed."""
        self.verified: list[Version] = [VERSION_ZERO] * SLOTS
        """No slot is verified beyond `closed`."""
        self.forgotten_everywhere: Version = VERSION_ZERO
        """The version up to which every slot has forgotten. The end of a flush mark raises it."""
        self.forgotten_anywhere: Version = VERSION_ZERO
        """The highest version that any slot has forgotten."""
        self.highest: Version = VERSION_ZERO
        """No watermark is above this version, so the writes above it need no check."""
        self.lowest_admitted: dict[int, Version] = {}
        """Slot -> the version up to which all values are known to be current that it has admitted during a check."""
        self._forgotten = bytearray(VERSION_BYTES * SLOTS)
        """Packed, because 16,384 objects that are replaced one by one would keep much of the heap from being freed."""
        self._fall: _Fall | None = None

    # --- forgotten up to ------------------------------------------------------------------------------

    def forgotten(self, slot: int) -> Version:
        """Return the version up to which a slot has forgotten."""
        if self.forgotten_anywhere == self.forgotten_everywhere:
            return self.forgotten_everywhere
        start = slot * VERSION_BYTES
        return max(bytes(self._forgotten[start : start + VERSION_BYTES]), self.forgotten_everywhere)

    def forget(self, slot: int, version: Version) -> None:
        """Note that a write of this version may have left a slot without a trace."""
        if version > self.forgotten_anywhere:
            self.forgotten_anywhere, self.highest = version, max(self.highest, version)
        elif version <= self.forgotten(slot):
            return
        start = slot * VERSION_BYTES
        self._forgotten[start : start + VERSION_BYTES] = version

    def forget_everywhere(self, version: Version) -> None:
        """Like `forget`, for all slots."""
        self.forgotten_everywhere = max(self.forgotten_everywhere, version)
        self.forgotten_anywhere, self.highest = max(self.forgotten_anywhere, version), max(self.highest, version)

    def _limit_forgotten(self, limit: Version) -> None:
        """Lower each slot that has forgotten beyond a version to that version."""
        if self.forgotten_anywhere > limit:
            self._forgotten = bytearray(b"".join([min(self.forgotten(slot), limit) for slot in range(SLOTS)]))
            self.forgotten_everywhere, self.forgotten_anywhere = min(self.forgotten_everywhere, limit), limit

    # --- the gate -------------------------------------------------------------------------------------

    def of_sender(self, verified: Version) -> Version:
        """Return the version up to which a copy counts as current, if its sender has verified it so far."""
        return verified if self.is_in_force else VERSION_MAX

    def confirms(self, slot: int, known: Version) -> bool:
        """Return whether a slot without a value of a key confirms one that is known to be current up to a version."""
        return known >= self.forgotten_anywhere or known >= self.forgotten(slot)

    def admit(self, slot: int, known: Version) -> bool:
        """Return whether a value that is current up to `known` may enter a slot without a value of its key."""
        if known >= self.highest:
            return True
        if not self.confirms(slot, known):
            return False
        self.unverify(slot, known)
        if known < self.lowest_admitted.get(slot, VERSION_MAX):
            self.lowest_admitted[slot] = known
        return True

    # --- verified up to, and closed up to -------------------------------------------------------------

    def unverify(self, slot: int, known: Version) -> None:
        """Note that a slot holds a value that is known to be current only up to this version."""
        self.verified[slot] = min(self.verified[slot], known)

    def unverify_all(self) -> None:
        """Count no slot as verified."""
        self.verified = [VERSION_ZERO] * SLOTS

    def watch_admissions(self, version: Version) -> None:
        """Let `lowest_admitted` see all values below this version, up to which a check is about to verify."""
        self.highest = max(self.highest, version)

    def verify(self, slots: list[int], version: Version) -> None:
        """Note that enough owners have confirmed the values of these slots, apart from those admitted meanwhile."""
        verified, admitted, version = self.verified, self.lowest_admitted, min(version, self.closed)
        for slot in slots:
            reached = min(version, admitted[slot]) if slot in admitted else version
            verified[slot] = max(verified[slot], reached)

    def close(self, version: Version) -> None:
        """Acknowledge no further write up to this version."""
        self.closed, self.highest = max(self.closed, version), max(self.highest, version)

    # --- clocks ---------------------------------------------------------------------------------------

    def follow_write(self, version: Version, now: Instant) -> None:
        """Fall with a wall clock that was set back. Otherwise the node would refuse all writes until it caught up.

        That takes a write whose clock agrees. If only this node's clock is behind, the watermarks are still right.
        """
        limit_ms = now.unix_ms + _AHEAD_MAX_MS
        if version_unix_ms(version) <= limit_ms < version_unix_ms(self.highest):
            self._fall_to(version_after(now.unix_ms - _AHEAD_MAX_MS), now)

    def follow_clock(self, now: Instant) -> None:
        """Undo a fall if the wall clock jumps forward again, because the earlier time was then the right one."""
        fall = self._fall
        if fall is None:
            return
        if now.unix_ms - fall.at.unix_ms > 1000 * (now.monotonic_s - fall.at.monotonic_s) + _AHEAD_MAX_MS:
            limit, fall.at = version_after(now.unix_ms - 1), now
            self.close(min(fall.closed, limit))
            for slot, version in enumerate(fall.forgotten):
                self.forget(slot, min(version, limit))

    def _fall_to(self, limit: Version, now: Instant) -> None:
        forgotten, closed = [self.forgotten(slot) for slot in range(SLOTS)], self.closed
        if self._fall is not None:
            forgotten, closed = (
                list(map(max, forgotten, self._fall.forgotten, strict=True)),  # pragma: no mutate (equal lengths)
                max(closed, self._fall.closed),
            )
        self._fall = _Fall(forgotten, closed, now)
        self._limit_forgotten(limit)
        self.verified = [version if version <= limit else VERSION_ZERO for version in self.verified]
        self.closed, self.closed_by_ring, self.highest = min(self.closed, limit), min(self.closed_by_ring, limit), limit
