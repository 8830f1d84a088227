"""What a frozen round does after it has read the key again (docs/write-protocol.md).

A round is *frozen* from the moment at which it sends its record, because others may build on that. Its updates and
their outcomes then stay as they are. It thaws only if every owner is known to have refused each copy.
"""

from __future__ import annotations

from enum import Enum, auto

from zephyr.protocol.model import Outcome, Version


class FrozenStep(Enum):
    """The next step of a frozen round."""

    WRITE_AGAIN = auto()
    WRITE_TOMBSTONE = auto()
    SUCCEED = auto()
    DOUBT = auto()
    """Ask the owners whether there was a rival. If that has been done, end all updates as unknown."""


class Proposal:
    """What a round has decided."""

    def __init__(self, base: Version, record: bytes, outcomes: list[Outcome], versions: list[Version]) -> None:
        self.base = base
        """Version of the record that it built on. Empty for an absent key."""
        self.record = record
        self.outcomes = outcomes
        self.versions = versions
        """The ballots under which a replica may have the record, in ascending order."""
        self.is_guess = False
        """Whether it is unknown if any quorum had the base. The record may then have missed an acknowledged write."""

    def next_step(self, found: Version, mark: Version, *, had_no_rival: bool) -> FrozenStep:
        """Return the step after a read that has found this version, and this highest mark of a ghost or a flush.

        `had_no_rival`: it is certain that no other node has run a round of the key since the first ballot.
        """
        if self.follows(found, mark):
            return FrozenStep.WRITE_AGAIN
        if self.is_guess or not had_no_rival:
            return FrozenStep.DOUBT  # A rival may have built on the record, or may have overwritten it unseen.
        if found > self.versions[-1]:
            return FrozenStep.SUCCEED  # That is a plain write, which counts as having come just after the round.
        if mark > self.versions[-1]:
            return FrozenStep.WRITE_TOMBSTONE  # Likewise, but it is gone, and no older copy may return.
        return FrozenStep.WRITE_AGAIN

    def follows(self, found: Version, mark: Version) -> bool:
        """Return whether the key has this record, or still the one that it built on."""
        return found in self.versions or (found == self.base and mark < min(self.versions))
