"""The permission of this node to act as an owner: until when, and whether it must refetch its data first.

A node that was paused or cut off may have lost its slots without knowing it. So a node acts as an owner only while a
witness confirms that its ring is still the newest one. There are two witnesses:

- etcd, if it has the record of the ring, and a comparison with it found nothing new. The comparison counts for
  `zephyr.etcd.lease.confirmed_for_s`, from the time at which it was sent.
- More than half of the ring's members, this one included, if they reported the same ring within `confirm_max`.

The states are:

    state          when                                                          until    must refetch
    out            the newest record has no place for this node                  -        -
    owner          a witness confirms the ring                                   t        no
    unconfirmed    no witness does, or another process with this id may live     past     no
    returning      this node was removed and added again, and the others         past     yes; it is an owner again when
                   wrote without it in between                                            the new ring is in use

A node that saves its state *retires*: it is unconfirmed from then on, so that its file has all that it acknowledged.

A process that was paused for more than half a lease ignores all answers to earlier questions, because they may have
waited as long. Without etcd, both sides of a split serve, and a node in the ring is always an owner.
"""

from __future__ import annotations

from math import inf
from typing import Literal, TypeAlias

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership, confirmed_for_s
from zephyr.gossip.swim import Swim
from zephyr.membership.progress import Progress
from zephyr.protocol.model import Instant, NodeId
from zephyr.ring.record import RingRecord, version_of

ASK_AGAIN_MIN_S = 0.05
"""Time after a change of the ring at which the other members are asked a second time which ring they use."""

OwnershipState: TypeAlias = Literal["out", "owner", "unconfirmed", "returning"]


class Ownership:
    """The end of this node's time as an owner, and whether it must refetch its data first."""

    def __init__(
        self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: Progress, now: Instant
    ) -> None:
        self.until_s = -inf
        """Monotonic seconds until which this node may act as an owner."""
        self.must_refetch = False
        """Whether this node's data is out of date, because the other owners wrote without it."""
        self.is_retired = False
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._gap_max_s = settings.lease_ttl / 2
        self._etcd_s = confirmed_for_s(settings)
        self._event_s = now.monotonic_s
        self._floor_s = -inf
        """Answers count only if their questions were sent after this time."""
        self._held: tuple[int, int] | None = None
        """The place for which this process holds the data: (creation of the cluster, number of the record that added
        the place)."""
        self._is_out = True
        self._compared_s = -inf
        """Monotonic second of the last comparison with an etcd that has the record of the ring."""
        self._seen: tuple[int, bytes, float] = (-1, b"", -inf)
        self._shown_until_s = -inf
        """Time until which the other members confirm the ring. It is computed again when one of its inputs has
        changed."""

    def state(self, now: Instant) -> OwnershipState:
        """Return the state, for people."""
        if self._is_out:
            return "out"
        if self.must_refetch:
            return "returning"
        return "owner" if now.monotonic_s < self.until_s else "unconfirmed"

    def was_paused(self, now: Instant) -> bool:
        """Record that this process runs, and return whether it was paused. Call this before each event."""
        gap_s, self._event_s = now.monotonic_s - self._event_s, now.monotonic_s
        if gap_s <= self._gap_max_s:
            return False
        self._floor_s = now.monotonic_s
        return True

    def retire(self) -> None:
        """Never act as an owner again."""
        self.is_retired, self.until_s = True, -inf

    def refetched(self) -> None:
        """End the refetch: the new ring is in use, and this node has compared all its data with the other owners."""
        self.must_refetch = False

    def update(self, record: RingRecord | None, now: Instant) -> None:
        """Compute until when this node is an owner, from the newest known record.

        The method must cost next to nothing, because each event calls it.
        """
        place = record.owner_place(self._settings.id) if record is not None else None
        self._is_out = place is None
        if record is None or place is None or self.is_retired or self._swim.is_id_contested:
            self.until_s = -inf
            self._progress.unwatch("ownership")
            return
        held = (record.created_unix_ms, place.since)
        if held != self._held:
            self.must_refetch, self._held = self._held is not None, held
        if self._etcd is None:
            self.until_s = -inf if self.must_refetch else inf
            return
        until_s = self._by_etcd(self._etcd, record)
        pause_s = self._settings.confirm_max / 2
        if until_s > now.monotonic_s + pause_s:
            self._progress.unwatch("ownership")
        else:
            until_s = max(until_s, min(self._by_majority(record), now.monotonic_s + self._settings.confirm_max))
            self._progress.watch("ownership", record.version, ASK_AGAIN_MIN_S, pause_s, now)
        self.until_s = -inf if self.must_refetch else min(until_s, now.monotonic_s + self._gap_max_s)

    def _by_etcd(self, etcd: EtcdMembership, record: RingRecord) -> float:
        if etcd.ring_version >= record.version:
            self._compared_s = etcd.verified_sent_s
        if not etcd.reachable or self._compared_s < self._floor_s:
            return -inf
        return self._compared_s + self._etcd_s

    def _by_majority(self, record: RingRecord) -> float:
        """Return the time until which more than half of the members and more than half of the voters confirm the ring.

        Without the voters, the others could remove this node. Without new members, the others could end the change.
        """
        seen = (self._progress.report_count, version_of(record), self._floor_s)
        if seen == self._seen:
            return self._shown_until_s
        self._seen = seen
        self._shown_until_s = min(self._confirmed_by(record, group) for group in {record.voters, record.ids})
        return self._shown_until_s

    def _confirmed_by(self, record: RingRecord, group: tuple[NodeId, ...]) -> float:
        own = self._settings.id
        reports = [self._progress.report(item) for item in group if item != own]
        shown_s = sorted((item.asked_s for item in reports if item.ring_version == record.version), reverse=True)
        others_needed = len(group) // 2 + (own not in group)
        if others_needed == 0:
            return inf
        if len(shown_s) < others_needed or shown_s[others_needed - 1] < self._floor_s:
            return -inf
        return shown_s[others_needed - 1] + self._settings.confirm_max
