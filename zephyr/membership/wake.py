"""What a node with a state folder does after a long pause, of which it knows as little as of the time before its start.

The others may have written and then saved, without etcd knowing. If the node removed them, their files would no longer
count, and its own values would replace the writes that it has missed. So `WakeWait` proposes no ring record until half
of the voters, this node included, have answered a new ping. Older packets do not count, because they may have waited in
a socket. The wait also ends by an operator's eviction, and when the node has run for `--restart-grace`.

Without etcd, the node proposes nothing during the first round of pings either, even if it is half of the voters itself.
No compare-and-swap would stop a record that follows an outdated one, and it could outrank the record of the others.
"""

from math import inf
from typing import Final

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership, absent_max_s
from zephyr.gossip.swim import Swim
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.ownership import LongPause
from zephyr.membership.progress import RingProgress
from zephyr.membership.startup_wait import AnnouncedWait, awaited_members
from zephyr.membership.turns import ANSWER_S, ASK_AGAIN_S
from zephyr.protocol.model import NO_RING, Instant, NodeId
from zephyr.ring.record import RingRecord

FIRST_ROUND_S: Final = ASK_AGAIN_S
"""Time after a pause in which the node reads its sockets, learns the newest record, and gets the first answers."""


def _is_half(answered: list[NodeId], record: RingRecord) -> bool:
    return 2 * len(answered) >= len(record.voters)


class WakeWait:
    """Keeps a node from changing the ring after a long pause, until half of the voters have answered it."""

    def __init__(self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress) -> None:
        self.announced: AnnouncedWait | None = None
        self.blocks_proposals = False
        self.due_s = inf
        """When `observe` would find something new without an event."""
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._liveness = MemberLiveness(settings.id, swim)
        self._pause = LongPause()
        self._until_s = -inf
        """The end of the grace time; -inf unless the node waits."""
        self._known_stop = ""
        """The full stop in the record from before the pause. One that is learned later has a wait of its own."""

    def on_pause(self, pause: LongPause, record: RingRecord) -> None:
        """Begin to wait. A pause during the wait does not use up its time."""
        if self.blocks_proposals:
            self._until_s += pause.length_s
        else:
            self._until_s = pause.ended_s + self._settings.restart_grace
        self._pause, self.blocks_proposals, self.due_s = pause, True, -inf
        self._known_stop = "" if record.full_stop is None else record.full_stop.stop

    def on_report(self) -> None:
        """Look at an ack at once, even if it says nothing new."""
        if self.blocks_proposals:
            self.due_s = -inf

    def end(self) -> None:
        """Wait no longer."""
        self.announced, self.blocks_proposals, self.due_s, self._until_s = None, False, inf, -inf
        self._progress.unwatch("pause")

    def observe(self, record: RingRecord | None, now: Instant) -> None:
        """Update the wait from the newest record and the answers, and ping the voters that have not answered."""
        if self._until_s == -inf or record is None:
            return
        answered = [item for item in record.voters if self._has_answered(item, record)]
        silent = [item for item in record.voters if item not in answered]
        is_alone, first_round_s = not _is_half(answered, record), self._pause.ended_s + FIRST_ROUND_S
        if now.monotonic_s >= (self._until_s if is_alone else first_round_s):
            self.end()
            return
        is_unsure = is_alone or self._etcd is None
        self.blocks_proposals = is_unsure and (record.full_stop is None or record.full_stop.stop == self._known_stop)
        announce_s = self._until_s - self._settings.restart_grace + absent_max_s(self._settings)
        is_announced = is_alone and record.full_stop is None and now.monotonic_s >= announce_s
        awaited = awaited_members(silent, self._etcd) if is_announced else ()
        self.announced = AnnouncedWait(awaited, self._until_s, is_blocking=True, has_woken=True) if awaited else None
        self.due_s = min(at_s for at_s in (first_round_s, announce_s, self._until_s, inf) if at_s > now.monotonic_s)
        asked = tuple(item for item in silent if is_alone and self._swim.is_live(item))
        if asked:
            self._progress.watch("pause", (self._pause, asked), ANSWER_S, ASK_AGAIN_S, now, awaited=lambda: asked)
        else:
            self._progress.unwatch("pause")

    def _has_answered(self, node_id: NodeId, record: RingRecord) -> bool:
        """Count a member only once this node knows its ring. One that is back with a file may know of a stop."""
        knows_ring = NO_RING < self._progress.report(node_id).ring_version <= record.version
        return node_id == self._settings.id or (knows_ring and self._liveness.has_acked(node_id, self._pause.ended_s))
