"""Closing: an owner promises to acknowledge no further write up to a version, so that a check can rely on its answer.

Without that, an older write that is still on its way could be acknowledged after a check has verified the value that it
replaces (`zephyr.store.watermarks`). Owners close at the clock minus a *lag*. Hardly any write is that late. One that
is gets the same refusal as below a Paxos promise, and its coordinator stamps it again
(`zephyr.replication.plain_writes`).

Verification must stay ahead of forgetting, or the last copies in a full cache would be unverified. So the lag takes at
most half of the time for which the owners remember, and the interval between two rounds of anti-entropy a quarter.

A node closes only at a version that two clocks accept: a peer has asked for it, or has answered with it. By its own
clock alone, a node that is an hour ahead would refuse every write.

A promise binds only the owners of the ring. Two owners that were cut off together and removed could still close each
other, while their successors acknowledge writes. So the clock of a check stands still without the ownership lease.
"""

from math import inf
from typing import Final

from zephyr.context import NodeContext
from zephyr.protocol.model import Instant, Version
from zephyr.store.record import VERSION_ZERO, version_after, version_unix_ms
from zephyr.store.store import Store

LAG_MAX_S: Final = 60.0
LAG_MIN_S: Final = 1.0
INTERVAL_MAX_S: Final = 60.0
INTERVAL_MIN_S: Final = 2.0
"""Limits of the time from the start of one round of anti-entropy to the start of the next."""


class Closing:
    """Chooses the version at which owners close, and closes this node's store."""

    def __init__(self, node: NodeContext, store: Store) -> None:
        self._clock = node.clock
        self._grace_s = node.settings.tombstone_grace
        self._store = store
        self._watermarks = store.watermarks
        self._peers_forgotten: Version = VERSION_ZERO
        """The newest ghost that another owner has forgotten."""
        self._closed_ms = 0  # pragma: no mutate (it is read only after a closing)
        self._closed_s = inf
        """The time of the version at which this node last closed, and the monotonic second at which it did."""
        self._lease_until_s = inf
        self._owner_unix_ms = 0
        """The last time at which this node was seen to have the ownership lease."""

    @property
    def has_forgotten(self) -> bool:
        """Whether this node or another owner is known to have forgotten anything."""
        return max(self._watermarks.forgotten_anywhere, self._peers_forgotten) > VERSION_ZERO

    def note_forgotten(self, version: Version) -> None:
        """Take note of the newest ghost that another owner has forgotten."""
        self._peers_forgotten = max(self._peers_forgotten, version)

    def _remembered_s(self, now: Instant) -> float:
        """Return for how long the owners remember a deletion. A flush is remembered for its grace time."""
        if version_unix_ms(self._peers_forgotten) > now.unix_ms + 1000 * LAG_MIN_S:
            self._peers_forgotten = VERSION_ZERO  # One of the clocks is wrong.
        forgotten_ms = version_unix_ms(max(self._store.forgotten.newest, self._peers_forgotten))
        remembered_s = abs(now.unix_ms - forgotten_ms) / 1000
        return min(remembered_s, self._grace_s) if self._store.flush_marks else remembered_s

    def interval_s(self, now: Instant) -> float:
        """Return the time from the start of one round of anti-entropy to the start of the next."""
        return min(max(self._remembered_s(now) / 4, INTERVAL_MIN_S), INTERVAL_MAX_S)

    def follow_lease(self, until_s: float, now: Instant) -> None:
        """Take note of the end of the ownership lease (`zephyr.membership.ownership`)."""
        self._lease_until_s = until_s
        if now.monotonic_s < until_s:
            self._owner_unix_ms = now.unix_ms

    def proposal(self, now: Instant) -> Version:
        """Return the version at which a check asks the owners to close, and up to which it may verify.

        It is empty at cluster version 10.
        """
        has_lease = now.monotonic_s < self._lease_until_s
        return self._lagging(now.unix_ms if has_lease else min(self._owner_unix_ms, now.unix_ms), now)

    def _lagging(self, unix_ms: int, now: Instant) -> Version:
        lag_s = min(max(self._remembered_s(now) / 2, LAG_MIN_S), LAG_MAX_S)
        return version_after(max(0, unix_ms - round(1000 * lag_s))) if self._watermarks.is_in_force else b""

    def close(self, version: Version, now: Instant) -> None:
        """Close at a version that a peer has named, unless it is too far ahead."""
        if version > self._watermarks.closed and self._clock.observe(version, now.unix_ms):
            self._watermarks.close(version)
            self._closed_ms, self._closed_s = version_unix_ms(version), now.monotonic_s

    def on_new_ring(self, now: Instant) -> None:
        """Close at the lag, because a write quorum of the new ring need not include an owner that a check has closed.

        The time since the last closing is measured by the monotonic clock, which cannot be wrong.
        """
        if self._closed_s < inf and self._watermarks.is_in_force:
            passed_ms = round(1000 * (now.monotonic_s - self._closed_s))
            version = min(self._lagging(now.unix_ms, now), version_after(self._closed_ms + passed_ms))
            self.close(version, now)
            self._watermarks.closed_by_ring = min(version, self._watermarks.closed)
