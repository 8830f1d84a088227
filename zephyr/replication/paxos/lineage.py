"""Finds out whether an earlier write is part of the value that a Paxos round has read, so that none applies twice.

A round asks this about contested plain writes. The origin field of the record that it found usually tells
(`zephyr.store.record`); docs/internals/write-protocol.md has the cases.

If a newer plain write, a ghost or a flush hides that, the round makes a lineage query. A round that succeeded has
written to a majority, so an owner that answered this round's read remembers that earlier round. A recovering round
makes a lineage query too, to learn whether another node has run a round, and so does the round of a late write to a
collection.
"""

from collections.abc import Callable
from typing import Any

from zephyr.protocol.model import Instant, NodeId, Outcome, ReadRequest, Version
from zephyr.protocol.operations.message import Message
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.updates import Recall, Recalled
from zephyr.replication.jobs import QuorumJob
from zephyr.replication.paxos.phases import Prepare
from zephyr.replication.placement import ReplicaPlacement
from zephyr.store.record import VERSION_MAX, record_origin


def is_applied(version: Version, read: Prepare, base: bytes, inquiry: LineageQuery | None) -> bool | None:
    """Return whether a write has been applied, or None if that is unknown. `base` is what flushes left of the read."""
    if read.newest() < version:
        # The round's promises keep it out. But it may have been read, and then deleted and forgotten.
        return False if read.forgotten() < version else None
    if base and record_origin(base) <= version:
        return record_origin(base) == version  # With an older origin, a round has overwritten it unseen.
    if read.context.history.origins.has(version) or (inquiry is not None and version in inquiry.origins):
        return True
    return False if inquiry is not None and inquiry.horizon < version else None


class LineageQuery(QuorumJob[ReadRequest]):
    """Asks the owners that have promised to a round about earlier rounds. A missing reply makes it inconclusive."""

    def __init__(
        self, read: Prepare, versions: tuple[Version, ...], done: Callable[[Any, Outcome, Instant], None]
    ) -> None:
        """Ask which of these plain writes a round has built on."""
        super().__init__(read.context, ReadRequest(read.request.key), read.slot, read.deadline_s, done)
        self.read = read
        self.origins: set[Version] = set()
        self.horizon: Version = b""
        """The owners know all rounds and writes above this version."""
        self.unfulfilled: Version = b""
        """The highest ballot with another signature whose round may have left the key as it was."""
        self._concurrent_ballot: Version = b""
        self._recall = Recall(read.request.key, read.ballot, versions)

    def excludes_concurrent_rounds(self, version: Version) -> bool:
        """Return whether no other node has run a round of the key after the one with this version."""
        return max(self.horizon, self._concurrent_ballot) < version

    def admit(self, _placement: ReplicaPlacement) -> Outcome | None:
        """Refuse nothing, because any ring's members remember what they saw."""
        return None

    def begin(self, now: Instant) -> None:
        """Ask the owners."""
        replica = self.context.replica
        for owner in self.read.promisers():
            if owner == self.context.id:
                self.take(owner, replica.serve_recall(self._recall, replica.version, now), now)
            else:
                self.ask_alone(owner, self._recall, now)
        self.advance(now)

    def take(self, _node_id: NodeId, reply: Message | Refusal, _now: Instant) -> None:
        """Add what an owner remembers."""
        if isinstance(reply, Recalled):
            self.origins.update(reply.origins)
            self.horizon = max(self.horizon, reply.horizon)
            self._concurrent_ballot = max(self._concurrent_ballot, reply.concurrent_ballot)
            self.unfulfilled = max(self.unfulfilled, reply.unfulfilled or max(reply.horizon, reply.concurrent_ballot))
        else:
            self.horizon = self.unfulfilled = VERSION_MAX

    def advance(self, now: Instant) -> None:
        """End with the last reply."""
        if self.waiting:
            self.wake_at(self.deadline_s)
        else:
            self.end(Outcome(), now)

    def timed_out(self) -> Outcome:
        """Return any outcome, because `horizon` is the result."""
        return Outcome()

    def fail(self, _outcome: Outcome, now: Instant) -> None:
        """End without all replies."""
        self.horizon = self.unfulfilled = VERSION_MAX
        self.stop_waiting()
        self.end(Outcome(), now)
