"""A replica's ownership period: since when it has owned a slot without a break, and so knows that slot's Paxos rounds.

A lineage query relies on any two majorities having an owner in common (`zephyr.replication.paxos.lineage`). That holds
across a change of the ring for owners that were in every group before it. So the removal of a dead member does not make
the survivors forget, and writes that compete at that moment still learn their outcome.
"""

from typing import Final, NamedTuple

from zephyr.protocol.model import NO_RING, NodeId, RingVersion, Version
from zephyr.ring.record import is_next_version
from zephyr.ring.transition import AnyRing
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, version_after, version_unix_ms

PERIODS_MAX: Final = 4
"""Enough for the three steps of a change, and the ring before them."""
KEPT_MS: Final = 5000
"""Earlier rings take memory, and no request asks about them for longer."""


class _Period(NamedTuple):
    rings: tuple[AnyRing, ...]
    began: Version


class OwnershipPeriod:
    """Follows the rings that a replica uses."""

    def __init__(self) -> None:
        self.began: Version = b""
        """All rounds above this version have run under the current rings. Clocks may be ahead."""
        self._rings: tuple[AnyRing, ...] = ()
        self._version = NO_RING
        self._earlier: list[_Period] = []

    def begin(self, unix_ms: int) -> None:
        """Start a new period, and forget the earlier ones."""
        self.began = version_after(unix_ms + CLOCK_DRIFT_MAX_MS)
        self._earlier = []

    def follow(self, rings: tuple[AnyRing, ...], version: RingVersion, unix_ms: int) -> None:
        """Note the rings in use. A record that this node has skipped may have had other owners."""
        if rings != self._rings:
            earlier = [*self._earlier, _Period(self._rings, self.began)]
            self.begin(unix_ms)
            if is_next_version(self._version, version):
                self._earlier = earlier[-PERIODS_MAX:]
        self._rings = rings
        self._version = version

    def began_for(self, node_id: NodeId, slot: int) -> Version:
        """Like `began`, as far back as a majority of owners like this one was a majority of each group."""
        began = self.began
        for period in reversed(self._earlier):
            majority = min([min(ring.owners_per_slot // 2 + 1, len(ring.owners(slot))) for ring in self._rings])
            if not all(node_id in ring.owners(slot) and 2 * majority > ring.owners_per_slot for ring in period.rings):
                break
            began = period.began
        return began

    def poll(self, unix_ms: int) -> None:
        """Let go of the earlier rings."""
        if self._earlier and unix_ms > version_unix_ms(self.began) + KEPT_MS:
            self._earlier = []
