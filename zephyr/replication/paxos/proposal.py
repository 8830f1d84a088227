"""A Paxos proposal, and how a round recovers it after another prepare phase (docs/internals/write-protocol.md).

A proposal is *in doubt* from the moment at which its record is sent, because other rounds may build on that record. The
proposal's updates and their outcomes then stay as they are. The round drops it only if every owner is known to have
refused each copy.
"""

from enum import Enum, auto

from zephyr.protocol.model import Outcome, Version
from zephyr.store.record import VERSION_BYTES


class Recovery(Enum):
    """What a round does about its in-doubt proposal."""

    WRITE_AGAIN = auto()
    WRITE_TOMBSTONE = auto()
    SUCCEED = auto()
    INQUIRE = auto()
    """Ask the owners whether there was a concurrent proposer. If they have been asked, end all updates as unknown."""


class Proposal:
    """The record that a round proposes, the outcomes of its updates, and the ballots under which it was sent."""

    def __init__(self, base: Version, record: bytes, outcomes: list[Outcome], ballots: list[Version]) -> None:
        self.base = base
        """Version of the record that the proposal builds on. Empty for an absent key."""
        self.record = record
        self.outcomes = outcomes
        self.ballots = ballots
        """The ballots under which a replica may have the record, in ascending order."""
        self.is_unconfirmed = False
        """Whether it is unknown if any quorum had the base. The record may then have missed an acknowledged write."""
        self.needs_receipts = False
        """Whether it has forwards, and no witness has acknowledged it. Each accept then carries their receipts."""
        self.has_witness = False
        """Whether a witness has kept the receipts without acknowledging, because it lacked only the body."""

    def add_ballot(self, ballot: Version) -> None:
        """Give the record this ballot as its version. A new record was already made with its first ballot."""
        if self.ballots:
            for outcome in self.outcomes:
                if outcome.version == self.record[:VERSION_BYTES]:
                    outcome.version = ballot
            self.record = ballot + self.record[VERSION_BYTES:]
        self.ballots.append(ballot)

    def recovery(self, found: Version, mark: Version, *, ran_alone: bool) -> Recovery:
        """Return what to do after a read that has found this version, and this version floor of a ghost or a flush.

        `ran_alone`: it is certain that no other node has run a round of the key since the first ballot.
        """
        if self.follows(found, mark):
            return Recovery.WRITE_AGAIN
        if self.is_unconfirmed or not ran_alone:
            # A concurrent round may have built on the record, or may have overwritten it unseen.
            return Recovery.INQUIRE
        if found > self.ballots[-1]:
            # That is a plain write, which counts as having come just after the round.
            return Recovery.INQUIRE if self.needs_receipts and not self.has_witness else Recovery.SUCCEED
        if mark > self.ballots[-1]:
            # A later write has been evicted or flushed since. The tombstone keeps older copies from returning.
            return Recovery.WRITE_TOMBSTONE
        return Recovery.WRITE_AGAIN

    def follows(self, found: Version, mark: Version) -> bool:
        """Return whether the key has this record, or still the one that it built on."""
        return found in self.ballots or (found == self.base and mark < min(self.ballots))
