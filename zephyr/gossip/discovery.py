"""Discovery: joins through seeds, schedules the periodic push-pull, and reconnects after a partition.

Probes and broadcasts reach only members that a node knows to be alive. For as long as it runs, a node also contacts:

- its seeds, to join, and to find the other half of a cluster after a partition;
- members that another membership source names, such as etcd;
- a member that names one which this node has never heard of;
- dead members, which may be alive after all;
- one live member from time to time, to learn what broadcasts have missed.
"""

import random
from collections.abc import Iterable
from functools import partial
from math import inf, log2

from zephyr.gossip.codec import encode_message
from zephyr.gossip.id_conflicts import IdConflicts
from zephyr.gossip.local import GossipContext
from zephyr.gossip.seeds import Seeds
from zephyr.gossip.table import MemberEntry
from zephyr.protocol.events import ResolveSeeds, SeedsResolved
from zephyr.protocol.gossip import Packet, Ping
from zephyr.protocol.model import Address, Instant, Member, NodeId

SYNC_SCALE_MEMBERS = 32
"""Up to this many members, the profile's push-pull interval applies. Each doubling of the cluster adds one interval."""
DEAD_PING_INTERVAL_S = 5.0
"""Interval at which a node pings one of its dead members with the dead message. A member that is running refutes the
message, so the cluster heals after a partition."""
LEFT_PING_SHARE = 0.2
"""Share of these pings that go to members that left. They are not expected to be running, but a new generation may use
their address."""
LOST_SEED_PING_INTERVAL_S = 1.0
"""Interval at which a node without etcd pings the seeds that are dead or have left. A seed often has no seeds itself,
and must hear of its cluster after a restart before it founds an empty one."""
SEED_RETRY_FIRST_S = 0.25
SEED_RETRY_MAX_S = 5.0
"""First and longest pause between two attempts to join while this node knows no live member. The pause doubles each
time."""
SEED_REVISIT_S = 30.0
"""Interval at which a node that has joined contacts the seeds that belong to no live member."""
JOIN_ADDRESSES_MAX = 8
"""Limit of addresses that a node contacts in one attempt. One reply is enough, and the next attempt takes the rest."""
INTRODUCE_RETRY_S = 2.0
"""Pause between two attempts to reach members that etcd names and gossip does not know."""


class Discovery:
    """Contacts seeds, dead members and the members that etcd names, each on a timer of its own."""

    def __init__(self, context: GossipContext, id_conflicts: IdConflicts, rng: random.Random) -> None:
        self._own = context.own
        self._id_conflicts = id_conflicts
        self._pace = context.pace
        self._settings = context.settings
        self._table = context.table
        self._timers = context.timers
        self._outbox = context.outbox
        self._rng = rng
        self.seeds = Seeds(context)
        self._seed_failures = 0
        self._resolving_s = inf
        """When the lookup of the seeds began, while one is under way."""
        self._introducing = False
        self._introduced: tuple[Member, ...] = ()

    def start(self, now: Instant) -> None:
        """Set the timers, and resolve the seeds."""
        self._timers.at(now.monotonic_s + self._sync_interval_s() * (0.5 + self._rng.random()), self._sync_with_any)
        self._timers.at(now.monotonic_s + DEAD_PING_INTERVAL_S * (0.5 + self._rng.random()), self._ping_a_dead)
        if self._settings.join:
            self._resolve_seeds(now)
            if not self._settings.etcd:
                self._ping_lost_seeds(now)

    def _sync_interval_s(self) -> float:
        return self._pace.sync_interval_s * (1.0 + max(0.0, log2(self._table.size / SYNC_SCALE_MEMBERS)))

    def _sync_with_any(self, now: Instant) -> None:
        interval_s = self._sync_interval_s() * (0.9 + 0.2 * self._rng.random())
        self._timers.at(now.monotonic_s + interval_s, self._sync_with_any)
        for record in self._table.some(1):
            self._outbox.sync_with(record.member.gossip)

    def _ping_a_dead(self, now: Instant) -> None:
        """Ping one dead member with the dead message, so that the member can refute if it is running.

        Some of these pings go to a member that left, because this node may have missed its next generation.
        """
        self._timers.at(now.monotonic_s + DEAD_PING_INTERVAL_S, self._ping_a_dead)
        if len(self._table.members) == len(self._table.live) or self._own.is_leaving:
            return
        wanted = "left" if self._rng.random() < LEFT_PING_SHARE else "dead"
        gone = [record for record in self._table.members.values() if record.live_index < 0]
        chosen = [record for record in gone if record.state == wanted] or gone
        if chosen:
            record = chosen[int(self._rng.random() * len(chosen))]
            self._ping_with_accusation(record)
            if record.member.gossip in self.seeds.addresses:  # It may have restarted and founded another cluster.
                self._outbox.sync_with(record.member.gossip, by_join=True)

    def _ping_lost_seeds(self, now: Instant) -> None:
        self._timers.at(now.monotonic_s + LOST_SEED_PING_INTERVAL_S, self._ping_lost_seeds)
        if len(self._table.members) == len(self._table.live) or self._own.is_leaving:
            return
        lost = {*self.seeds.addresses} - {self._own.member.gossip, *[item.member.gossip for item in self._table.live]}
        records = {item.member.gossip: item for item in self._table.members.values() if item.member.gossip in lost}
        for record in list(records.values())[:JOIN_ADDRESSES_MAX]:
            self._ping_with_accusation(record)

    def _ping_with_accusation(self, record: MemberEntry) -> None:
        ping = encode_message(Ping(self._outbox.next_sequence(), record.member.id))
        messages = [ping, record.accusation(self._own.member.id), self._own.alive_message]
        self._outbox.send(record.member.gossip, messages, with_broadcasts=False)

    def _resolve_seeds(self, now: Instant) -> None:
        """Resolve the seeds again, and set the timer for the next time."""
        if self._own.is_leaving:
            return
        self.ask_for_addresses(now)
        if self._table.live and (self._settings.etcd or self._own.identity.ids):  # A founder needs most of its seeds.
            self._seed_failures = 0
            pause_s = SEED_REVISIT_S
        else:
            pause_s = min(SEED_RETRY_FIRST_S * 2 ** min(self._seed_failures, 16), SEED_RETRY_MAX_S)
            self._seed_failures += 1
        self._timers.at(now.monotonic_s + pause_s * (0.75 + 0.5 * self._rng.random()), self._resolve_seeds)

    def ask_for_addresses(self, now: Instant) -> None:
        """Look the seeds up, unless a lookup is under way."""
        if self._settings.join and self._resolving_s == inf:
            self._resolving_s = now.monotonic_s
            self._outbox.effects.append(ResolveSeeds(self._settings.join))

    def on_seeds_trusted(self, now: Instant) -> None:
        """Ask the seeds again, because this node has refused their replies while it waited for etcd.

        A node that is alone does so anyway. One that has met another newcomer would wait for `SEED_REVISIT_S`.
        """
        if self._table.live and not self._own.is_leaving:
            self.ask_for_addresses(now)

    def on_seeds_resolved(self, event: SeedsResolved, now: Instant) -> None:
        """Make a push-pull with seeds at which no live member is known."""
        self.seeds.on_resolved(event, min(self._resolving_s, now.monotonic_s))
        self._resolving_s = inf
        living = {record.member.gossip: None for record in self._table.live}
        wanted = [item for item in event.addresses if item not in living and item != self._own.member.gossip]
        self._rng.shuffle(wanted)
        wanted.sort(key=self.seeds.heard().__contains__)  # Members that announce a name are known by their replies.
        for address in wanted[:JOIN_ADDRESSES_MAX]:
            self._outbox.sync_with(address, by_join=True, on_reply=partial(self._on_seed_replied, address))
        if not self._table.live and self._seed_failures == 1:
            for failure in event.failures:
                self._outbox.note(now, "seed-unresolved", "", failure)

    def _on_seed_replied(self, address: Address, packet: Packet) -> None:
        self.seeds.on_answered(address, packet.sender, packet.epoch)

    def introduce(self, members: Iterable[Member], now: Instant) -> None:
        """Contact those of `members` that gossip does not know yet.

        The members come from another source, such as etcd. They replace those of the last call.
        """
        self._introduced = tuple(members)
        if not self._introducing:
            self._introduce(now)

    def _introduce(self, now: Instant) -> None:
        """Make a push-pull with each introduced member that is unknown, or known only in an earlier generation.

        The method repeats itself until no such member is left.
        """
        self._introducing = False
        strangers = [member for member in self._introduced if self.is_stranger(member)]
        strangers.sort(key=lambda member: member.id != self._own.member.id)
        if not strangers or self._own.is_leaving:
            return
        self._introducing = True
        for member in strangers[:JOIN_ADDRESSES_MAX]:
            if member.id == self._own.member.id:
                self._id_conflicts.on_other_generation(member, now)
            else:
                self._outbox.sync_with(member.gossip)
        self._timers.at(now.monotonic_s + INTRODUCE_RETRY_S, self._introduce)

    def ask_about(self, node_ids: Iterable[NodeId], witness: NodeId) -> None:
        """Make a push-pull with a member that has named these ids, if gossip does not know all of them."""
        members, record = self._table.members, self._table.members.get(witness)
        has_missed = any(node_id not in members and node_id != self._own.member.id for node_id in node_ids)
        if has_missed and record is not None and record.live_index >= 0 and not self._own.is_leaving:
            self._outbox.sync_with(record.member.gossip)

    def on_connected(self, member: Member) -> None:
        """Make a push-pull with an unknown member that has connected: it may have started without knowing any other.

        A node that starts meets all members in this way, and a few of their replies name the rest.
        """
        if self.is_stranger(member) and not self._own.is_leaving and len(self._outbox.streams) < JOIN_ADDRESSES_MAX:
            self._outbox.sync_with(member.gossip)

    def is_stranger(self, member: Member) -> bool:
        """Return whether gossip does not know this generation of a member."""
        if member.id == self._own.member.id:
            known = (self._own.member.epoch, *self._id_conflicts.silent_generations)
            return member.gossip != self._own.member.gossip and member.epoch not in known
        record = self._table.members.get(member.id)
        # The known earlier generation may die. No node would contact the later generation then.
        return record is None or record.member.epoch < member.epoch
