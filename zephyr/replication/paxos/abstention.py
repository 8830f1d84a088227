"""Abstention: while a proposer waits for its first acknowledgement, its replica promises nothing to concurrent rounds.

The proposer stores its record last. A promise to a concurrent round before then would cost it its own vote, and leave
its proposal in doubt. With that vote safe and three owners, one acknowledgement decides a round, and two refusals prove
that nobody has the record. So concurrent rounds cause retries, and no unknown outcomes
(docs/internals/write-protocol.md).
"""

from math import inf
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant, Version

CONTENDED_S: Final = 10.0
CONTENDED_KEYS_MAX: Final = 1024


class Abstentions:
    """Tracks the keys for which this replica abstains, and those for which other writers have lately competed."""

    def __init__(self) -> None:
        self.ballots: dict[Key, Version] = {}
        """Key -> the ballot for which this replica keeps its vote."""
        self._contended: dict[int, float] = {}
        """Hash of the key -> the monotonic second until which it counts as contended. The oldest come first."""

    def begin(self, key: Key, ballot: Version) -> None:
        """Keep the vote for a ballot that no promise has passed."""
        self.ballots[key] = ballot

    def end(self, key: Key) -> None:
        """Promise again, because the vote is cast or given up."""
        del self.ballots[key]

    def note_contention(self, key: Key, now: Instant) -> None:
        """Close the fast path of a key for a while.

        If one peer refuses a fast accept and the other hangs, the outcome is unknown. And a replica whose rounds all
        take that path abstains without a break, so that a concurrent round would starve.
        """
        self._contended.pop(hash(key), None)
        self._contended[hash(key)] = now.monotonic_s + CONTENDED_S
        if len(self._contended) > CONTENDED_KEYS_MAX:
            del self._contended[next(iter(self._contended))]

    def is_contended(self, key: Key, now: Instant) -> bool:
        """Return whether the fast path of a key is closed."""
        return len(self._contended) > 0 and now.monotonic_s < self._contended.get(hash(key), -inf)
