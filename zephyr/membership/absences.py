"""Tracks an absence, which is a planned restart: which members are still away, and how long to wait for them.

The ring does not change while its record has an absence (`zephyr.ring.absence`). The absence ends in one of two ways:

- Every member has seen the record, and knows that all members are back. The next record has the same ring, and no
  absence. A member that still knew only the graceful leave of an earlier generation would remove the restarted member
  as soon as the absence is gone.
- The wait is over. The next record removes the members that are still away, as if they had died.

The wait is over after the grace time, or when an operator evicts a member. A single machine's absence also ends when
any other member dies or leaves, or when an operator drains a member, because keys then have too few copies. A full stop
outlasts these events, because its state files are the only copies. For the same reason, its grace time ends nothing
while any slot has too few owners back to meet every write quorum.

Each node counts the grace time on its own clock. The time starts again whenever one more member is back, so that
sequential starts may take as long as they need.
"""

from collections.abc import Container
from functools import partial
from math import inf
from typing import Final

from zephyr.config import SLOTS, Settings
from zephyr.membership.progress import RingProgress
from zephyr.protocol.model import Instant, NodeId
from zephyr.ring.record import RingRecord
from zephyr.ring.ring import Ring

ASK_FIRST_S: Final = 0.02
ASK_MAX_S: Final = 0.5
"""First and longest pause between two ping rounds that check whether all members are back."""


class AbsenceTracker:
    """Tracks which members of the newest record's absence are back, and when the grace time ends."""

    def __init__(self, settings: Settings, progress: RingProgress) -> None:
        self.away: frozenset[NodeId] = frozenset()
        """The members that are not back."""
        self.until_s = inf
        """Monotonic second at which the grace time ends."""
        self.is_cut_short = False
        """Whether the departure or death of a member ends the wait."""
        self.ring: Ring | None = None
        """The ring in use."""
        self._settings = settings
        self._own_id = settings.id
        self._is_full_stop = False
        self._enough_for: tuple[Ring | None, frozenset[NodeId], bool] = (None, frozenset(), False)
        """A ring and the members that are away, and whether each slot then has enough owners."""
        self._progress = progress
        self._stop = ""
        self._fewest = 0

    def follow(self, record: RingRecord | None, back: Container[NodeId], now: Instant, *, is_held: bool) -> None:
        """Take note of the members that run again. `is_held`: a stopped process still waits for its signal."""
        absence = None if record is None else record.absence
        self._is_full_stop = absence is not None and absence.is_full_stop
        if absence is None:
            self.away, self.until_s, self._stop = frozenset(), inf, ""
            self._progress.unwatch("absence")
            return
        self.away = frozenset(item for item in absence.ids if item not in back)
        if is_held:
            self.until_s, self._stop = inf, ""
        elif absence.stop != self._stop or len(self.away) < self._fewest:
            self.until_s, self._stop, self._fewest = now.monotonic_s + absence.grace, absence.stop, len(self.away)

    @property
    def may_expire(self) -> bool:
        """Whether the end of the grace time removes the members that are still away."""
        ring, away = self.ring, self.away
        if not self._is_full_stop or ring is None:
            return not self._is_full_stop
        if self._enough_for[0] is not ring or self._enough_for[1] != away:
            away_max = ring.owners_per_slot - self._settings.confirmations(ring.owners_per_slot)
            groups = set(ring.owners_of_range(range(SLOTS)))
            self._enough_for = ring, away, all(len(away.intersection(owners)) <= away_max for owners in groups)
        return self._enough_for[2]

    def on_members_judged(self, *, is_cut_short: bool) -> None:
        """Take note of whether the other members' states end the wait early."""
        self.is_cut_short = is_cut_short

    def are_all_back(self, record: RingRecord, now: Instant, *, pause_factor: float = 1.0) -> bool:
        """Return whether every member reports this record, and knows that all are back. If not, keep asking.

        `pause_factor` stretches the pauses between the ping rounds.
        """
        if record.absence is None or self.away:
            self._progress.unwatch("absence")
            return False
        awaited = partial(self._unaware, record)
        self._progress.watch(
            "absence", record.version, ASK_FIRST_S * pause_factor, ASK_MAX_S * pause_factor, now, awaited=awaited
        )
        return not awaited()

    def _unaware(self, record: RingRecord) -> list[NodeId]:
        reports = {item: self._progress.report(item) for item in record.ids if item != self._own_id}
        return [
            item for item, report in reports.items() if report.ring_version != record.version or report.misses_members
        ]
