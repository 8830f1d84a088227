"""A model of etcd for the simulator: revisions, leases, transactions, watches, compaction and wipes.

It replaces etcd where virtual time is needed, and behaves as a real etcd was seen to behave:

- When a lease ends, its keys are deleted in one revision.
- After a restart, every lease has its full time again.
- A wiped etcd begins at revision 1.
- A watch from a future revision stays silent.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import ceil

from zephyr.protocol.events import (
    CheckKeys,
    EtcdCallFailed,
    EtcdEffect,
    EtcdEvent,
    EtcdKeysChecked,
    EtcdSnapshotRead,
    EtcdTransactionDone,
    EtcdWatched,
    EtcdWatchEnded,
    GrantLease,
    KeepLeaseAlive,
    KeyChange,
    KeyValue,
    LeaseGranted,
    LeaseKeptAlive,
    LeaseRevoked,
    ReadSnapshot,
    RevokeLease,
    TransactKey,
    WatchKeys,
)

Deliver = Callable[[EtcdEvent], None]


@dataclass
class EtcdModel:
    """One etcd. The simulator calls it in virtual time, and delivers its answers."""

    revision: int = 1
    pairs: dict[bytes, KeyValue] = field(default_factory=dict)
    leases: dict[int, tuple[int, float]] = field(default_factory=dict)
    """Lease id -> (time to live in seconds, monotonic second of its end)."""
    history: list[tuple[int, tuple[KeyChange, ...]]] = field(default_factory=list)
    watchers: dict[str, Deliver] = field(default_factory=dict)
    """Watcher's name -> the function that gets its events. Each name has one watch."""
    lease_count: int = 0
    raft_term: int = 1
    election_timeout_s: float = 0.0
    """A new leader adds it to each lease, and no lease is shorter than one and a half times as long."""
    is_read_only: bool = False
    """Whether it refuses writes, like an etcd without space."""
    wipe_count: int = 0
    compacted: int = 0
    """Last compacted revision. No watch can start at it or below."""

    def execute(self, name: str, effect: EtcdEffect, sent_s: float, now_s: float, deliver: Deliver) -> EtcdEvent | None:
        """Handle one call of the client `name`, and return the answer."""
        if self.is_read_only and isinstance(effect, GrantLease | TransactKey):
            return EtcdCallFailed(effect, "etcdserver: mvcc: database space exceeded", definite=True)
        match effect:
            case ReadSnapshot():
                return EtcdSnapshotRead(self.revision, tuple(self.pairs[key] for key in sorted(self.pairs)))
            case CheckKeys():
                keys = tuple((key, self.pairs[key].mod_revision) for key in sorted(self.pairs))
                return EtcdKeysChecked(self.revision, keys, self.raft_term)
            case WatchKeys(watch_id, revision):
                self._watch(name, watch_id, revision, deliver)
                return None
            case GrantLease(asked_s):
                ttl_s = max(asked_s, ceil(1.5 * self.election_timeout_s))
                self.lease_count += 1
                self.leases[self.lease_count] = (ttl_s, now_s + ttl_s)
                return LeaseGranted(self.lease_count, ttl_s, sent_s)
            case KeepLeaseAlive(lease_id):
                ttl_s = self.leases[lease_id][0] if lease_id in self.leases else 0
                if ttl_s:
                    self.leases[lease_id] = (ttl_s, now_s + ttl_s)
                return LeaseKeptAlive(lease_id, ttl_s, sent_s)
            case RevokeLease(lease_id):
                self._end_lease(lease_id)
                return LeaseRevoked(lease_id)
            case TransactKey():
                return self._transact(effect)

    def _transact(self, effect: TransactKey) -> EtcdEvent:
        if effect.lease_id and effect.lease_id not in self.leases:
            return EtcdCallFailed(effect, "requested lease not found", definite=True)
        existing = self.pairs.get(effect.key)
        if (existing.mod_revision if existing else 0) != effect.expected_mod_revision:
            return EtcdTransactionDone(effect.tag, succeeded=False, revision=self.revision)
        self.revision += 1
        self.pairs[effect.key] = KeyValue(effect.key, effect.value, self.revision, effect.lease_id)
        self._publish((KeyChange(effect.key, effect.value, self.revision, effect.lease_id),))
        return EtcdTransactionDone(effect.tag, succeeded=True, revision=self.revision)

    def expire(self, now_s: float) -> None:
        """End the leases whose time is over."""
        for lease_id in [item for item, (_, end_s) in self.leases.items() if end_s <= now_s]:
            self._end_lease(lease_id)

    def _end_lease(self, lease_id: int) -> None:
        if self.leases.pop(lease_id, None) is None:
            return
        keys = [key for key in sorted(self.pairs) if self.pairs[key].lease_id == lease_id]
        if keys:
            self.delete(*keys)

    def delete(self, *keys: bytes) -> None:
        """Delete keys in one revision, like the end of a lease or an operator."""
        self.revision += 1
        for key in keys:
            del self.pairs[key]
        self._publish(tuple(KeyChange(key, None, self.revision, 0) for key in keys))

    def compact(self) -> None:
        """Forget all past revisions."""
        self.compacted, self.history = self.revision, []

    def revoke_all(self) -> None:
        """End every lease, like an operator's mistake."""
        for lease_id in list(self.leases):
            self._end_lease(lease_id)

    def restart(self, now_s: float) -> None:
        """Return after a stop: all watches have ended, and a new leader has the leases."""
        self.watchers.clear()
        self.elect(now_s)

    def elect(self, now_s: float) -> None:
        """Elect a new leader, which gives every lease its full time again."""
        self.raft_term += 1
        from_s = now_s + self.election_timeout_s
        self.leases = {lease_id: (ttl_s, from_s + ttl_s) for lease_id, (ttl_s, _) in self.leases.items()}

    def wipe(self) -> None:
        """Lose all keys, all leases and the revision."""
        self.revision, self.pairs, self.leases, self.history, self.compacted = 1, {}, {}, [], 0
        self.watchers.clear()
        self.wipe_count += 1

    def _watch(self, name: str, watch_id: int, revision: int, deliver: Deliver) -> None:
        def forward(event: EtcdEvent) -> None:
            if isinstance(event, EtcdWatched) and event.revision >= revision:
                deliver(EtcdWatched(watch_id, event.revision, event.changes))

        if revision <= self.compacted:
            deliver(EtcdWatchEnded(watch_id, f"compacted at revision {self.compacted}"))
            return
        self.watchers[name] = forward
        for past_revision, changes in self.history:
            forward(EtcdWatched(watch_id, past_revision, changes))

    def _publish(self, changes: tuple[KeyChange, ...]) -> None:
        self.history.append((self.revision, changes))
        for forward in list(self.watchers.values()):
            forward(EtcdWatched(0, self.revision, changes))
