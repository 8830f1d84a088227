"""The ownership lease, which fences this node: it may act as an owner only until the lease expires.

A node that was paused or cut off may have lost its slots without knowing it. So a node acts as an owner only while a
membership source confirms that its ring is still the newest one. The node computes this lease locally; it is not the
etcd lease of its registration. Either source can renew it:

- etcd, if it has the record of the ring, and a comparison of the local mirror with etcd found nothing new. The
  comparison counts for `zephyr.etcd.lease.confirmed_for_s`, from the time at which it was sent.
- Members with more than half of the ring's votes, this one included, if they reported the same ring within
  `confirm_max`. A new process counts only once it is *proven*: it has registered, or a majority without it has its
  ring, or all voters have. Until then, the end of its predecessor may count for the other side of a partition.

In any case, the lease ends when this node is outvoted (`zephyr.membership.majority_check`). In a cluster without etcd,
that is the only limit, and a new process is proven by the first round of that check.

The states are:

    state          when                                                          until    must refetch
    out            the newest record has no place for this node                  -        -
    owner          a source confirms the ring                                    t        no
    unconfirmed    no source does, this node is outvoted, or its id is contested past     no
    returning      this node was removed and added again, and its peers          past     yes; it is an owner again when
                   wrote without it in between                                            the new ring is in use

While it depends on the members, a node renews their confirmation when half of its duration is left. It asks a majority
and `SPARE_MEMBERS` more, and the remaining members only if that is not enough.

A node that saves its state retires: it is unconfirmed from then on, so that its state file has every write that it
acknowledged.

A process that was paused for more than half of `lease_ttl` ignores all replies to earlier requests, because they may
have waited as long.
"""

from functools import partial
from math import inf
from typing import Literal, NamedTuple, TypeAlias

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership, confirmed_for_s
from zephyr.gossip.swim import Swim
from zephyr.membership.majority import SPARE_MEMBERS, Majority
from zephyr.membership.majority_check import MajorityCheck
from zephyr.membership.progress import RingProgress
from zephyr.membership.votes import voting_groups
from zephyr.protocol.model import NO_RING, Instant, NodeId
from zephyr.ring.record import RingRecord
from zephyr.version_10 import partitions

ASK_AGAIN_MIN_S = 0.05
"""Time after a change of the ring at which the other members are asked a second time which ring they use."""

OwnershipState: TypeAlias = Literal["out", "owner", "unconfirmed", "returning"]


class LongPause(NamedTuple):
    """A time of more than half of `lease_ttl` in which this process did not run. The defaults stand for none."""

    ended_s: float = -inf
    """In monotonic seconds."""
    ended_unix_ms: int = 0
    length_s: float = 0.0

    @property
    def began_unix_ms(self) -> int:
        """The time of the last event before it."""
        return self.ended_unix_ms - round(self.length_s * 1000)


class OwnershipLease:
    """Computes until when this node may act as an owner, and whether it must refetch its data first."""

    def __init__(
        self, settings: Settings, etcd: EtcdMembership | None, swim: Swim, progress: RingProgress, now: Instant,
        *, check: MajorityCheck,
    ) -> None:  # fmt: skip
        self.until_s = -inf
        """Monotonic seconds until which this node may act as an owner."""
        self.outvoted_s = inf
        """Monotonic second from which this node serves nothing, because it is outvoted."""
        self.must_refetch = False
        """Whether this node's data is out of date, because the other owners wrote without it."""
        self.is_retired = False
        self.last_pause = LongPause()
        """Replies count only if their requests were sent after its end."""
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._progress = progress
        self._check = check
        self._gap_max_s = settings.lease_ttl / 2
        self._etcd_s = confirmed_for_s(settings)
        self._event_s = now.monotonic_s
        self._held: tuple[int, int] | None = None
        """The place for which this process holds the data: (creation of the cluster, number of the record that added
        the place)."""
        self._is_out = True
        self._compared_s = -inf
        """Monotonic second of the last comparison with an etcd that has the record of the ring."""
        self._version = NO_RING
        self._majorities: list[Majority] = []
        """The members and the voters of the ring with that version."""
        self._ask_s = inf
        """Monotonic second at which the members must be asked, unless a membership source renews the confirmation."""
        self._asked_s = -inf

    def deadline(self) -> float:
        """Return the monotonic second at which `update` has work."""
        return self._ask_s

    def on_report(self, node_id: NodeId) -> None:
        """Count a member's new report. A call of `update` follows."""
        report = self._progress.report(node_id)
        confirms = report.ring_version == self._version and not report.is_unproven
        for majority in self._majorities:
            majority.note(node_id, report.asked_s if confirms else -inf)

    def state(self, now: Instant) -> OwnershipState:
        """Return the state, for operators."""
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
        self.last_pause = LongPause(now.monotonic_s, now.unix_ms, gap_s)
        return True

    def retire(self) -> None:
        """Never act as an owner again."""
        self.is_retired, self.until_s = True, -inf

    def refetched(self) -> None:
        """End the refetch: the new ring is in use, and this node has compared all its data with the other owners."""
        self.must_refetch = False

    def update(self, record: RingRecord | None, now: Instant, *, is_built: bool = True) -> None:
        """Compute until when this node is an owner, from the newest known record.

        Until its ring `is_built`, the node asks nobody: the other members are building that ring too, and cannot
        confirm it yet. The method must cost next to nothing, because each event calls it.
        """
        self._check.update(record, now)
        self.outvoted_s = inf if record is None or partitions.applies_to(record) else self._check.until_s
        if record is not None and self._progress.own.is_unproven and self._is_proven(record, now):
            self._progress.note_proven()
            self._version = NO_RING
        place = record.owner_place(self._settings.id) if record is not None else None
        self._is_out, self._ask_s = place is None, inf
        if record is None or place is None or self.is_retired or self._swim.is_id_contested:
            self.until_s = -inf
            self._rest()
            return
        held = (record.created_unix_ms, place.since)
        if held != self._held:
            self.must_refetch, self._held = self._held is not None, held
        until_s = inf if self._etcd is None else self._by_etcd(self._etcd, record)
        pause_s = self._settings.confirm_max / 2
        if until_s - pause_s <= now.monotonic_s:
            until_s = max(until_s, min(self._by_majority(record), now.monotonic_s + self._settings.confirm_max))
        if until_s - pause_s > now.monotonic_s:
            self._ask_s = until_s - pause_s
            self._rest()
        elif is_built:
            self._watch(record, until_s, now)
        else:
            self._rest()
        is_alone = self._etcd is None and len(record.places) == 1 and record.former is None
        awake_until_s = inf if is_alone else now.monotonic_s + self._gap_max_s  # Others can remove a paused node.
        self.until_s = -inf if self.must_refetch else min(until_s, self.outvoted_s, awake_until_s)

    def _is_proven(self, record: RingRecord, now: Instant) -> bool:
        if self._etcd is None:
            return self._check.succeeded_s > -inf
        if (self._etcd.registered and self._etcd.listed) or self._by_majority(record) > now.monotonic_s:
            return True
        others = [item for item in record.voters if item != self._settings.id]
        return self._progress.count_using(others, record.version) == len(others)

    def _by_etcd(self, etcd: EtcdMembership, record: RingRecord) -> float:
        if etcd.ring_version >= record.version:
            self._compared_s = etcd.verified_sent_s
        if not etcd.reachable or self._compared_s < self.last_pause.ended_s:
            return -inf
        return self._compared_s + self._etcd_s

    def _by_majority(self, record: RingRecord) -> float:
        """Return the time until which majorities of the members and of the voters confirm the ring.

        Without a majority of the voters, the remaining voters could remove this node. Without a majority of the new
        ring, its remaining members could complete the change.
        """
        if record.version != self._version:
            self._version = record.version
            own_id, is_proven = self._settings.id, not self._progress.own.is_unproven
            self._majorities = [Majority(votes, own_id, counts_self=is_proven) for votes in voting_groups(record)]
            for node_id in {*record.voters, *record.ids}:
                self.on_report(node_id)
        confirmed_s = min(majority.confirmed_s for majority in self._majorities)
        return -inf if confirmed_s < self.last_pause.ended_s else confirmed_s + self._settings.confirm_max

    def _watch(self, record: RingRecord, until_s: float, now: Instant) -> None:
        """Ping the members. A renewal never waits. After the lease has lapsed, the pings are rate-limited."""
        progress, pause_s = self._progress, self._settings.confirm_max / 2
        awaited = partial(self._awaited, until_s, now)
        if now.monotonic_s < until_s:
            progress.unwatch("unconfirmed")
            progress.watch("ownership", record.version, pause_s / 2, pause_s, now, awaited=awaited)
        else:
            progress.unwatch("ownership")
            progress.watch("unconfirmed", record.version, ASK_AGAIN_MIN_S, pause_s, now, awaited=awaited)

    def _rest(self) -> None:
        self._progress.unwatch("ownership")
        self._progress.unwatch("unconfirmed")

    def _awaited(self, until_s: float, now: Instant) -> list[NodeId]:
        """Return the members to ask in this round."""
        renewal_s = until_s - self._settings.confirm_max / 2
        is_first_try = self._asked_s < renewal_s
        self._asked_s = now.monotonic_s
        # Reports that are about to be too old are renewed in the same round.
        outdated_s = max(now.monotonic_s - self._settings.confirm_max / 2 + ASK_AGAIN_MIN_S, self.last_pause.ended_s)
        awaited: list[NodeId] = []
        for majority in self._majorities:
            members, needed = majority.outdated(outdated_s)
            live = [node_id for node_id in members if self._swim.is_live(node_id)]
            if needed > 0:
                awaited += live[: needed + SPARE_MEMBERS] if is_first_try else live
        return awaited
