"""Notes the times in which the other members may have written without this node: its pauses, and its cuts.

An outage stays on record until this node has heard all members for `--lease-ttl`, because it may learn only later that
they have removed it. `zephyr.replication.repair.stale_check` then looks for the values whose deletion it has missed.

A node cannot tell a cut from the death of the others. So each suspicion begins an outage, which has no effect unless
this node loses its place. A cut began after the last packet from any suspect. Further suspects make that time more
exact, until they are half of the ring.
"""

from __future__ import annotations

from math import inf

from zephyr.config import Settings
from zephyr.gossip.swim import Swim
from zephyr.membership.ownership import LongPause
from zephyr.protocol.model import ClusterView, Instant, NodeId
from zephyr.ring.outage import Outage
from zephyr.ring.record import RingRecord
from zephyr.store.record import CLOCK_DRIFT_MAX_MS


class OutageWatch:
    """Follows this node's pauses and suspicions, and says when its values must be checked."""

    def __init__(self, settings: Settings, swim: Swim) -> None:
        self._own_id = settings.id
        self._lasts_s = settings.lease_ttl
        self._swim = swim
        self._last: Outage | None = None
        self._ends_s = inf
        """When the last outage ceases to count; inf while a member is not heard."""
        self._is_cut_off = False
        """Whether half of the ring or more is silent."""

    def on_pause(self, pause: LongPause, record: RingRecord | None) -> Outage | None:
        """Return the outage that a pause is. `record` is the newest from before it."""
        if record is None or record.owner_place(self._own_id) is None:
            return None
        began_ms = pause.began_unix_ms
        doubted_ms = max(began_ms + CLOCK_DRIFT_MAX_MS, pause.ended_unix_ms - CLOCK_DRIFT_MAX_MS)
        outage, last = Outage(began_ms - CLOCK_DRIFT_MAX_MS, doubted_ms, record, is_pause=True), self._last
        if last is None or pause.ended_s - pause.length_s >= self._ends_s:
            self._last = outage
        elif last.is_pause:
            self._last = last.joined(outage)
        elif not self._is_cut_off:
            self._last = outage
        self._ends_s = inf if last is not None and self._ends_s == inf else pause.ended_s + self._lasts_s
        return outage

    def on_view(self, view: ClusterView, record: RingRecord | None, now: Instant) -> Outage | None:
        """Return the last outage, if it has now cost this node its place."""
        last = self._last if now.monotonic_s < self._ends_s else None
        if record is None or (last is not None and not last.has_stayed(self._own_id, record)):
            self._last = None
            return None if last is None else last._replace(has_lost_place=True)
        members = [row for row in view.members if row.in_ring]
        silent = [row for row in members if row.gossip != "alive"]
        if last is None or not (last.is_pause or self._is_cut_off):
            last = self._cut([row.member.id for row in silent if row.gossip != "left"], record, now) or last
        self._last, self._is_cut_off = last, 2 * len(silent) >= len(members)
        self._ends_s = inf if silent else min(self._ends_s, now.monotonic_s + self._lasts_s)
        return None

    def _cut(self, suspects: list[NodeId], record: RingRecord, now: Instant) -> Outage | None:
        """Return the outage that began when this node last heard one of the members that it suspects."""
        heard_s = max((status.heard_s for status in map(self._swim.status, suspects) if status), default=-inf)
        if heard_s == -inf or record.owner_place(self._own_id) is None:
            return None
        since_ms = now.unix_ms - round((now.monotonic_s - heard_s) * 1000) - CLOCK_DRIFT_MAX_MS
        return Outage(since_ms, since_ms, record, is_pause=False)
