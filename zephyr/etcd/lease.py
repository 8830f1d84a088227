"""This node's registration in etcd, and its copy of what etcd says about the cluster.

Each node has a *lease* in etcd, and writes its *registration* under this lease. When a node dies, its lease ends and
etcd deletes the registration. One more key has the ring's record. Each node reads all these keys once and then watches
them, so it has a copy of the registrations and of the record.

`EtcdMembership` is a pure state machine. It decides which calls to etcd are needed, and keeps the copy. It does not
decide which members own data (`zephyr.membership` does). Each kind of call is a *duty*, which has at most one call
under way and retries with back-off:

    snapshot      list all keys with their values, then watch them from that revision on
    check         list all keys without values, and compare them with the copy
    grant         get a lease
    keep alive    renew the lease
    register      write the registration under the lease
    propose       write the ring's next record
    revoke        end the lease, because this node leaves

The copy is *synced* after a snapshot. It is no longer synced when the watch ends, a check finds a difference, the lease
is lost, or another process has changed the registration. The node then makes a new snapshot.

The copy stays correct by these rules. All but the first follow from the behaviour of a real etcd:

- Only an answer of etcd removes a registration. The copy stays as it is while etcd is silent.
- The watch cannot notice that etcd was wiped: a watch from a future revision is accepted, and stays silent. At least
  every third of a TTL, a check therefore compares one linearizable listing of the keys with the copy.
- A revision below one that this node knew *before it sent the call* means that etcd was wiped or restored. A revision
  that arrived during the call proves nothing, because answers can overtake each other.
- A lease lives at least for its TTL, counted from the time at which its last acknowledged keep-alive was *sent*.
- An etcd that is out of space or read-only refuses to write, but answers all other calls. It counts as reachable.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from types import MappingProxyType

from zephyr.config import Settings
from zephyr.etcd.registration import Keyspace, decode_registration, encode_registration
from zephyr.protocol.events import (
    CheckKeys,
    Effect,
    EtcdCallFailed,
    EtcdEffect,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    GrantLease,
    KeepLeaseAlive,
    KeyValue,
    LeaseGranted,
    LeaseKeptAlive,
    Note,
    ReadSnapshot,
    RevokeLease,
    TransactKey,
    WatchKeys,
)
from zephyr.protocol.model import EtcdStatus, Instant, Member, NodeId, Registration, RingVersion, TimelineEntry
from zephyr.ring.record import RingRecord, decode_record, version_of

REASON_AT_START = "not asked yet"
RETRY_FIRST_S = 0.1
"""First pause after a failed call. The pause doubles up to `RETRY_MAX_S`."""
RETRY_MAX_S = 1.0
"""Longest pause. The members must find a returning etcd within seconds."""
REGISTER_PAUSE_S = 0.2
"""Shortest time between two registrations of this node, so that two processes with one id do not write without
pause."""
CHECK_PAUSE_S = 0.2
"""Shortest time between two requested checks. Each request that a peer refuses because of its ring asks for a check."""
LEAVE_MAX_S = 1.0
"""Time that a leaving node waits for etcd. If etcd does not answer, the lease still ends after its TTL."""
SILENCE_MIN_S = 4.0
"""Shortest time after which gossip calls a silent member dead: one probe interval and the shortest suspicion."""


def confirmed_for_s(settings: Settings) -> float:
    """Return for how long a comparison with etcd confirms the ring.

    No member is removed within this time after a comparison. Gossip first needs `SILENCE_MIN_S` to call a member dead,
    and `evict_after` must pass after that.
    """
    return min(settings.lease_ttl * 2 / 3, SILENCE_MIN_S + settings.evict_after)


def absent_max_s(settings: Settings) -> float:
    """Return for how long a member keeps its place in the ring while it is neither registered nor heard.

    A living member registers again within a lease, because it compares its copy with etcd more often. Gossip hears a
    living member that is cut off from etcd.
    """
    return min(settings.lease_ttl, settings.unknown_timeout)


@dataclass(slots=True)
class _Duty:
    """One kind of call to etcd, which is needed once or repeatedly. At most one such call is under way."""

    due_s: float = inf
    in_flight: bool = False
    failures: int = 0

    def want(self, at_s: float) -> None:
        """Plan the call for this time, or leave it at an earlier one. A running back-off is not shortened."""
        if self.failures == 0:
            self.due_s = min(self.due_s, at_s)
        elif self.due_s == inf:
            self.due_s = at_s

    def start(self) -> None:
        self.in_flight, self.due_s = True, inf

    def succeed(self) -> None:
        self.in_flight, self.failures = False, 0

    def fail(self, now_s: float, rng: random.Random) -> None:
        self.in_flight = False
        pause_s = min(RETRY_FIRST_S * 2 ** min(self.failures, 16), RETRY_MAX_S)
        self.failures += 1
        self.due_s = now_s + pause_s * rng.uniform(0.75, 1.25)

    def cancel(self) -> None:
        self.due_s, self.failures = inf, 0


class EtcdMembership:
    """This node's side of etcd: its registration, its lease, and its copy of the keys.

    The caller passes in the events and carries out the effects. `deadline` returns the time of the next `poll`.
    """

    def __init__(self, settings: Settings, member: Member, rng: random.Random, now: Instant) -> None:
        self.settings = settings
        self.keyspace = Keyspace(settings.cluster)
        self.member = self._registered = member
        """`member` is this node as it should be registered. `_registered` is the value of the last write."""
        self.registrations: dict[NodeId, Registration] = {}
        """Registrations by node id, as etcd last reported them. They stay while etcd is silent."""
        self.record: RingRecord | None = None
        """The ring's record in etcd. None: etcd has none, or an unreadable one."""
        self.revision = 0
        self.change_count = 0
        """Grows with each change that matters to other modules."""
        self.wiped_s = -inf
        """Monotonic second at which this node saw that etcd had lost data. Members need time to register again."""
        self.listed = False
        """Whether this process has received at least one snapshot."""
        self.lease_id = 0
        self.lease_deadline_s: float | None = None
        self.verified_sent_s = -inf
        """Monotonic seconds at which this node sent the last snapshot or check that confirmed its copy."""
        self.left = False
        """Whether this node has left: etcd ended the lease, or did not answer in time."""
        self._rng = rng
        self._keys: dict[bytes, int] = {}
        self._watch_id = 0
        self._revision_when_sent = 0
        self._snapshot_sent_s = self._check_sent_s = -inf
        self._synced = self._leaving = False
        self._leave_deadline_s = inf
        self._register_pause_until_s = -inf
        self._outlived: tuple[int, ...] = ()
        self._proposed: tuple[RingRecord, int] | None = None
        """Next record, and the revision of the record that it replaces."""
        self._reason = REASON_AT_START
        self._reason_since_s: float | None = now.monotonic_s
        self.refusal = ""
        """Reason why etcd refuses to write; empty when it does not refuse."""
        self._snapshot, self._check, self._keep_alive, self._grant = (_Duty() for _ in range(4))
        self._register, self._propose, self._revoke = (_Duty() for _ in range(3))

    # --- state for other modules --------------------------------------------------------------------

    @property
    def registered(self) -> bool:
        """Whether etcd has a registration of this life of this node, as far as this node knows."""
        own = self.registrations.get(self.member.id)
        return own is not None and own.member.epoch == self.member.epoch and own.lease_id == self.lease_id != 0

    @property
    def reachable(self) -> bool:
        """Whether etcd answered the last call and the copy is synced."""
        return self._reason_since_s is None

    @property
    def ring_version(self) -> RingVersion:
        """Version of the ring's record in etcd; `NO_RING` without a readable one."""
        return version_of(self.record)

    def status(self) -> EtcdStatus:
        """Return the state of this node's contact with etcd, for views and pages."""
        if not self.reachable:
            return EtcdStatus("unreachable", self._reason)
        reason = f"etcd refuses to write: {self.refusal}" if self.refusal else ""
        return EtcdStatus("connected", reason)

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has something to do."""
        due_s = min((duty.due_s for duty in self._duties() if not duty.in_flight), default=inf)
        return min(due_s, self._leave_deadline_s)

    def _duties(self) -> tuple[_Duty, ...]:
        return (
            self._snapshot,
            self._check,
            self._keep_alive,
            self._grant,
            self._register,
            self._propose,
            self._revoke,
        )

    # --- requests of other modules ------------------------------------------------------------------

    def start(self, now: Instant) -> list[Effect]:
        """Start with a snapshot."""
        self._snapshot.want(now.monotonic_s)
        return self.poll(now)

    def announce(self, member: Member, now: Instant, silent_lives: tuple[int, ...] = ()) -> list[Effect]:
        """Register this node with its new state, address, weight, zone or epoch.

        `silent_lives` has the epochs of other lives of its id that did not answer when gossip asked them.
        """
        if (member is self.member or member == self.member) and silent_lives == self._outlived:
            return []
        self.member, self._outlived = member, silent_lives
        self.change_count += 1
        return self._plan(now)

    def propose(self, record: RingRecord, now: Instant) -> list[Effect]:
        """Write the ring's next record, unless another record has been written since the last one known here.

        The watch reports the result. While an earlier proposal is under way, this one waits for the reply, because the
        watch may report the earlier record first.
        """
        if not self._synced:
            return []
        self._proposed = record, self._keys.get(self.keyspace.ring, 0)
        self._propose.want(now.monotonic_s)
        return [self._note(now, "ring-proposed", "", str(record)), *self.poll(now)]

    def verify(self, now: Instant) -> None:
        """Renew the lease and check the copy as soon as possible, because this process was paused."""
        self._unconfirm_lease(now)
        self.request_check(now)

    def request_check(self, now: Instant) -> None:
        """Check the copy soon, because another member's view differs from this node's."""
        if self._synced:
            self._check.want(max(now.monotonic_s, self._check_sent_s + CHECK_PAUSE_S))

    def leave(self, now: Instant) -> list[Effect]:
        """End the lease, which removes the registration. The node stops waiting after `LEAVE_MAX_S`."""
        if not self._leaving:
            self._leaving = True
            self._leave_deadline_s = now.monotonic_s + LEAVE_MAX_S
        return self._plan(now)

    # --- results of calls ---------------------------------------------------------------------------

    def on_snapshot(self, event: EtcdSnapshotRead, now: Instant) -> list[Effect]:
        """Replace the copy with a full listing, and watch the keys from that revision on."""
        self._snapshot.succeed()
        self._synced = True
        notes = self._reached(now)
        is_wiped = event.revision < self._revision_when_sent
        previous, version = self.registrations, self.ring_version
        self.registrations, self._keys, self.record = {}, {}, None
        for pair in event.pairs:
            notes += self._take(pair, now, previous)
        for node_id in previous:
            if node_id not in self.registrations:
                notes.append(self._gone(previous[node_id].member, now))
        self.revision = event.revision
        self.verified_sent_s = self._snapshot_sent_s
        self.listed = True
        self.change_count += 1
        if is_wiped or self.ring_version < version:
            self.wiped_s = now.monotonic_s
        if is_wiped:
            self._unconfirm_lease(now)
            notes.append(self._note(now, "etcd-wiped", "", f"revision went back to {event.revision}"))
        self._watch_id += 1
        self._check.succeed()
        self._check.want(now.monotonic_s + confirmed_for_s(self.settings) / 2)
        return [*notes, WatchKeys(self._watch_id, event.revision + 1), *self._plan(now)]

    def on_watched(self, event: EtcdWatched, now: Instant) -> list[Effect]:
        """Apply the changes of one revision."""
        if event.watch_id != self._watch_id or not self._synced or event.revision < self.revision:
            return []
        notes = self._reached(now)
        for change in event.changes:
            if change.value is not None:
                notes += self._take(KeyValue(change.key, change.value, change.mod_revision, change.lease_id), now)
            else:
                notes += self._drop(change.key, now)
        self.revision = event.revision
        self.change_count += 1
        return [*notes, *self._plan(now)]

    def on_watch_ended(self, event: EtcdWatchEnded, now: Instant) -> list[Effect]:
        """Make a new snapshot, because this node may have missed changes."""
        if event.watch_id != self._watch_id:
            return []
        self._synced = False
        return [self._note(now, "etcd-watch-ended", "", f"{event.reason}; listing again"), *self._plan(now)]

    def on_checked(self, event: EtcdKeysChecked, now: Instant) -> list[Effect]:
        """Compare a linearizable listing of the keys with the copy."""
        self._check.succeed()
        self._check.want(now.monotonic_s + confirmed_for_s(self.settings) / 2)
        notes = self._reached(now)
        went_back = event.revision < self._revision_when_sent
        differs = self.revision <= event.revision and dict(event.keys) != self._keys
        if went_back or differs:
            self._synced = False
        elif self.revision <= event.revision:
            self.verified_sent_s = self._check_sent_s
        return [*notes, *self._plan(now)]

    def on_granted(self, event: LeaseGranted, now: Instant) -> list[Effect]:
        """Use a new lease."""
        self._grant.succeed()
        self.lease_id, self.lease_deadline_s = event.lease_id, event.sent_s + event.ttl_s
        self._keep_alive.cancel()
        self._keep_alive.want(now.monotonic_s + self._period_s)
        self.refusal = ""
        return [*self._reached(now), *self._plan(now)]

    def on_kept_alive(self, event: LeaseKeptAlive, now: Instant) -> list[Effect]:
        """Record how long the lease lives, or that etcd no longer knows it."""
        self._keep_alive.succeed()
        if event.lease_id != self.lease_id:
            return self._plan(now)
        notes = self._reached(now)
        if event.ttl_s > 0:
            self.lease_deadline_s = event.sent_s + event.ttl_s
            self._keep_alive.want(now.monotonic_s + self._period_s)
            return [*notes, *self._plan(now)]
        self.lease_id, self.lease_deadline_s = 0, None
        # The registration ended with the lease. A snapshot shows what else changed, before this node registers again.
        self._synced = False
        notes.append(self._note(now, "lease-lost", self.member.id, "etcd no longer knows the lease; registering again"))
        return [*notes, *self._plan(now)]

    def on_transacted(self, event: EtcdTransactionDone, now: Instant) -> list[Effect]:
        """Handle the result of a write: of this node's registration, or of the ring's record."""
        notes = self._reached(now)
        self.refusal = ""
        duty = self._propose if event.tag == "ring" else self._register
        if duty is self._propose:
            duty.succeed()
            self.request_check(now)  # The watch reports the record. The check notices a watch that reports nothing.
            return [*notes, *self._plan(now)]
        if not event.succeeded:
            duty.fail(now.monotonic_s, self._rng)
            self._synced = False  # Another value is there. A snapshot shows it.
            return [*notes, *self._plan(now)]
        duty.succeed()
        self._register_pause_until_s = now.monotonic_s + REGISTER_PAUSE_S
        key = self.keyspace.member(self.member.id)
        # The watch will report the same. With this copy, the node knows at once that it is registered.
        own = self.registrations.get(self.member.id)
        if own is None or own.mod_revision < event.revision:
            self._keys[key] = event.revision
            self.registrations[self.member.id] = Registration(
                self._registered, event.revision, self.lease_id, self._shape
            )
            self.change_count += 1
        notes.append(self._note(now, "registered", self.member.id, f"state {self._registered.state}"))
        return [*notes, *self._plan(now)]

    def on_revoked(self, now: Instant) -> list[Effect]:
        """Finish leaving, because etcd has ended the lease."""
        self._revoke.succeed()
        self.left = True
        return [self._note(now, "left", self.member.id, "lease revoked"), *self._plan(now)]

    def on_failed(self, event: EtcdCallFailed, now: Instant) -> list[Effect]:
        """Report a failed call, and plan the next try."""
        duty = self._duty_of(event.effect)
        if duty is None or not duty.in_flight:
            return []
        if isinstance(event.effect, KeepLeaseAlive) and event.effect.lease_id != self.lease_id:
            duty.in_flight = False  # A call for a former lease says nothing about the current one.
            return self._plan(now)
        duty.fail(now.monotonic_s, self._rng)
        if duty is self._propose:
            duty.cancel()  # A member proposes the change again if it is still needed.
        if event.definite and duty in (self._register, self._propose, self._grant):
            return [*self._refused(duty, event.reason, now), *self._plan(now)]
        notes: list[Effect] = []
        if self.reachable:
            self._reason_since_s = now.monotonic_s
            self.change_count += 1
            notes.append(self._note(now, "etcd-unreachable", "", event.reason))
        elif self._reason != event.reason:
            self.change_count += 1
            if self._reason == REASON_AT_START:
                notes.append(self._note(now, "etcd-unreachable", "", f"{event.reason}; retrying"))
        self._reason = event.reason
        return [*notes, *self._plan(now)]

    def _refused(self, duty: _Duty, reason: str, now: Instant) -> list[Effect]:
        """Handle an answer in which etcd refuses to write.

        The lease may have ended, or etcd may have no space left.
        """
        if duty is self._register:
            # A keep-alive shows whether the lease lives. When keep-alives have failed lately, the next one may still
            # wait for an etcd that was away. A new lease is quicker then.
            if self._keep_alive.failures:
                self.lease_id, self.lease_deadline_s = 0, None
            else:
                self._unconfirm_lease(now)
        if self.refusal == reason:
            return []
        self.refusal = reason
        self.change_count += 1
        return [self._note(now, "etcd-refuses", "", reason)]

    # --- the next calls -----------------------------------------------------------------------------

    def poll(self, now: Instant) -> list[Effect]:
        """Start all calls that are due. More calls of this method change nothing."""
        effects: list[Effect] = []
        if now.monotonic_s >= self._leave_deadline_s and not self.left:
            self._leave_deadline_s = inf
            self.left = True
            effects.append(self._note(now, "left", self.member.id, "no answer from etcd; the lease ends by itself"))
        for duty, build in (
            (self._snapshot, self._start_snapshot),
            (self._check, self._start_check),
            (self._keep_alive, self._start_keep_alive),
            (self._grant, self._start_grant),
            (self._propose, self._start_propose),
            (self._register, self._start_register),
            (self._revoke, self._start_revoke),
        ):
            if duty.due_s <= now.monotonic_s and not duty.in_flight:
                duty.start()
                effects.append(build(now))
        return effects

    @property
    def _period_s(self) -> float:
        """Interval of the keep-alives. A lease survives two lost ones."""
        return self.settings.lease_ttl_s / 3

    @property
    def _shape(self) -> tuple[int, int]:
        return self.settings.replicas, self.settings.virtual_nodes

    def _plan(self, now: Instant) -> list[Effect]:
        """Decide which calls are needed now, then start those that are due."""
        at_s = now.monotonic_s
        if self.left:
            for duty in self._duties():
                if duty is not self._propose:  # The last members that leave still take themselves out of the ring.
                    duty.cancel()
            self._leave_deadline_s = inf
            return self.poll(now)
        if not self._synced:
            self._snapshot.want(at_s)
            for duty in (self._check, self._register, self._propose):
                duty.cancel()
        if self._leaving:
            self._register.cancel()
            if not self.lease_id:
                self.left = True
                return self._plan(now)
            self._revoke.want(at_s)
        elif self._synced:
            self._plan_registration(at_s)
        return self.poll(now)

    def _plan_registration(self, at_s: float) -> None:
        own = self.registrations.get(self.member.id)
        if self.lease_id:
            self._grant.cancel()  # It may have been planned again while it was under way.
        if not self.lease_id:
            self._register.cancel()
            self._grant.want(at_s)
        elif self._is_taken() or (self.registered and own is not None and own.member == self.member):
            self._register.cancel()
        else:
            self._register.want(max(at_s, self._register_pause_until_s))

    def _is_taken(self) -> bool:
        """Return whether another process is registered under this node's id, and gossip has not found it silent.

        A registration with this node's address belongs to a life that has ended, because two processes cannot share an
        address.
        """
        own = self.registrations.get(self.member.id)
        return (
            own is not None
            and own.member.gossip != self.member.gossip
            and own.member.epoch != self.member.epoch
            and own.member.epoch not in self._outlived
        )

    def _start_snapshot(self, now: Instant) -> EtcdEffect:
        self._revision_when_sent, self._snapshot_sent_s = self.revision, now.monotonic_s
        return ReadSnapshot()

    def _start_check(self, now: Instant) -> EtcdEffect:
        self._revision_when_sent, self._check_sent_s = self.revision, now.monotonic_s
        return CheckKeys()

    def _start_keep_alive(self, _now: Instant) -> EtcdEffect:
        return KeepLeaseAlive(self.lease_id)

    def _start_grant(self, _now: Instant) -> EtcdEffect:
        return GrantLease(self.settings.lease_ttl_s)

    def _start_propose(self, _now: Instant) -> EtcdEffect:
        assert self._proposed is not None
        record, followed_revision = self._proposed
        return TransactKey("ring", self.keyspace.ring, record.text, 0, followed_revision)

    def _start_register(self, _now: Instant) -> EtcdEffect:
        own = self.registrations.get(self.member.id)
        self._registered = self.member
        return TransactKey(
            "register",
            self.keyspace.member(self.member.id),
            encode_registration(self.member, self._shape),
            self.lease_id,
            own.mod_revision if own else 0,
        )

    def _start_revoke(self, _now: Instant) -> EtcdEffect:
        return RevokeLease(self.lease_id)

    def _duty_of(self, effect: EtcdEffect) -> _Duty | None:
        match effect:
            case ReadSnapshot():
                return self._snapshot
            case CheckKeys():
                return self._check
            case GrantLease():
                return self._grant
            case KeepLeaseAlive():
                return self._keep_alive
            case RevokeLease():
                return self._revoke
            case TransactKey(tag="ring"):
                return self._propose
            case TransactKey():
                return self._register
            case WatchKeys():
                return None  # A watch can end, but not fail.

    def _unconfirm_lease(self, now: Instant) -> None:
        """Ask etcd at once whether the lease still lives."""
        if self.lease_id:
            self._keep_alive.want(now.monotonic_s)

    def _reached(self, now: Instant) -> list[Effect]:
        """Record that etcd is reachable again, once the copy is synced."""
        if self._reason_since_s is None or not self._synced:
            return []
        away_s = now.monotonic_s - self._reason_since_s
        self._reason_since_s = None
        self.change_count += 1
        return [self._note(now, "etcd-connected", "", f"after {away_s:.1f} s")]

    # --- keys -----------------------------------------------------------------------------------------

    def _take(
        self, pair: KeyValue, now: Instant, previous: Mapping[NodeId, Registration] = MappingProxyType({})
    ) -> list[Effect]:
        """Add one key to the copy.

        `previous` has the registrations from before a snapshot, which reports all keys again.
        """
        is_new = pair.key not in self._keys
        self._keys[pair.key] = pair.mod_revision
        kind, name = self.keyspace.kind(pair.key)
        try:
            if kind == "members":
                return self._take_member(name, pair, previous.get(name, self.registrations.get(name)), now)
            if kind == "ring":
                self.record = decode_record(pair.value)
        except (ValueError, RecursionError) as error:
            lost: Registration | RingRecord | None
            if kind == "members":
                lost = self.registrations.pop(name, None)
            else:
                lost, self.record = self.record, None
            if lost is None and not is_new:
                return []  # Its value was unusable before. A program may write it many times a second.
            return [self._note(now, "unusable-key", name[:64], f"{pair.key[:200]!r}: {error}")]
        return []

    def _take_member(self, name: str, pair: KeyValue, before: Registration | None, now: Instant) -> list[Effect]:
        member, shape = decode_registration(name, pair.value)
        self.registrations[name] = Registration(member, pair.mod_revision, pair.lease_id, shape)
        if before is None or before.member != member:
            return [self._note(now, "registration", name, f"{member.state}, epoch {member.epoch}")]
        return []

    def _drop(self, key: bytes, now: Instant) -> list[Effect]:
        """Remove a deleted key from the copy."""
        self._keys.pop(key, None)
        kind, name = self.keyspace.kind(key)
        if kind == "ring":
            self.record = None
        elif kind == "members" and name in self.registrations:
            return [self._gone(self.registrations.pop(name).member, now)]
        return []

    def _gone(self, member: Member, now: Instant) -> Note:
        manner = "it left" if member.state == "leaving" else "its lease ended"
        return self._note(now, "registration-gone", member.id, manner)

    def _note(self, now: Instant, kind: str, member: NodeId, detail: str) -> Note:
        return Note(TimelineEntry(now.unix_ms, kind, member, "etcd", detail))
