"""Since when a replica has owned a slot without a break, and so has seen the Paxos rounds of that slot.

A lineage query asks a majority of a slot's owners whether a round has run (`zephyr.replication.paxos.lineage`). The
answer is right only if that majority shares an owner with the majority that took part in the round. Within one ring,
any two majorities do. Across a change of the ring, they do if the owners that answer were owners before it too, and
would have been a majority there.

For example, n1, n2 and n3 own a slot, and n3 dies and is replaced by n4. n1 and n2 were a majority before and after, so
their period reaches back beyond the change, and writes that compete at that moment still learn their outcome. The
period of n4 begins with the change.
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
        """Return the version above which the owner `node_id` can answer for all rounds of a slot.

        That is `began`, or the beginning of an earlier period. An earlier period counts if the node owned the slot in
        all of its rings, and if as many owners as make a majority now were more than half of the owners then.
        """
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
