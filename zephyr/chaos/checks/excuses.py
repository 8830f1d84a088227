"""The exceptions of the manual that allow a miss or a stale value, as one table for all judges.

A judge that meets a wrong answer collects *facts*, and asks this table. The first row whose facts all hold, and which
allows that kind of answer, excuses it. Each row names the section of the manual that tells users of it.

A fact is something that the scenario did or saw. A simulated judge may also look at which node has stored or evicted
which version. It never takes the product's word for a fact: neither its log of ghosts, nor its reports, nor its
deadlines. A judge that does not collect a fact is merely stricter than the manual.

    judge                                                    its facts come from
    `operate`, and the scenarios `restarts` and `losses`     `zephyr.chaos.sim.loss_watch`
    the checks of a history's versions                       `zephyr.chaos.checks.facts`
    the checks of a history's values                         `zephyr.chaos.checks.troubles`

A history has no reports of lost data, so only the judges of the first row can demand one.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from functools import cache
from typing import Final, Literal, NamedTuple, TypeAlias

EXIT_RESERVE_S: Final = 2.0
"""A drain timeout has run out when less than this is left of it, because the node must still exit."""

LIMITS: Final = "docs/limits.md"
EXCEPTIONS: Final = "docs/internals/exceptions.md"

Anomaly: TypeAlias = Literal["miss", "stale"]

LossFact: TypeAlias = Literal["owner lost", "drain timeout ran out", "stop missed", "no owner stayed", "woke alone"]
"""What has become of a node that had the key's last write, since all owners last had that write.

    owner lost              it was killed, was removed while paused or cut off, lost its file, or could not hand off
    drain timeout ran out   that is why it could not hand off
    stop missed             it saved without etcd, and a member that was paused or down meanwhile, and that hears
                            half of the ring, has changed it
    no owner stayed         it saved while etcd was down, no owner kept running, and another member has changed the ring
    woke alone              it has a state folder, less than half of the ring was there after its long pause, and then
                            a member was removed
"""
CopyFact: TypeAlias = Literal["minority left", "no copy left", "copy in a file", "older copy left"]
"""Which owners had the write after such a loss. The older copy is the one that the read has returned."""
ForgettingFact: TypeAlias = Literal["deletions forgotten", "place kept", "no witness"]
"""The scenario has deleted more keys than nodes remember, while an owner with an older copy was still unrepaired.

That owner has kept its place. Or it was removed, and at its return no other owner has had the slot all the time, or
another node that was removed has a value of the key too.
"""
RequestFact: TypeAlias = Literal[
    "weak quorum", "sloppy write", "w=1 write from a wrong clock", "unknown outcome", "version without its value",
    "flush runs", "TTL ends during an update", "client gave up", "request delayed on its way", "local copy",
]  # fmt: skip
ClusterFact: TypeAlias = Literal[
    "split brain", "evicted", "ring changes", "fault", "downtime below the skew", "cut off beyond the grace",
    "client's clocks stopped", "URL leads to another cluster",
]  # fmt: skip
Fact: TypeAlias = LossFact | CopyFact | ForgettingFact | RequestFact | ClusterFact

MISS: Final[tuple[Anomaly, ...]] = ("miss",)
STALE: Final[tuple[Anomaly, ...]] = ("stale",)
BOTH: Final = MISS + STALE


class Limit(NamedTuple):
    """One exception of the manual."""

    page: str
    anchor: str
    """Its section on that page."""
    facts: tuple[Fact, ...]
    allows: tuple[Anomaly, ...]
    demands_report: bool = False
    """Whether the cluster must report the key's slot as lost or at risk."""


class Excuse(enum.Enum):
    """The table, in the order in which its rows are tried."""

    SPLIT_BRAIN = Limit(LIMITS, "split-brain", ("split brain",), BOTH)
    LONE_SLEEPER = Limit(
        LIMITS, "when-most-nodes-die-during-a-pause", ("woke alone", "no copy left"), MISS, demands_report=True
    )
    EVICTED = Limit(LIMITS, "when-memory-is-full", ("evicted",), MISS)
    WRONG_CLOCK = Limit(EXCEPTIONS, "a-clock-that-no-peer-checks", ("w=1 write from a wrong clock",), BOTH)

    LATE_HAND_OFF = Limit(
        EXCEPTIONS, "1-write-survival", ("drain timeout ran out", "no copy left"), MISS, demands_report=True
    )
    OWNERS_KILLED = Limit(EXCEPTIONS, "1-write-survival", ("owner lost", "no copy left"), MISS, demands_report=True)
    SLOPPY_WRITE = Limit(EXCEPTIONS, "1-write-survival", ("sloppy write",), BOTH)
    QUICK_RESTART = Limit(EXCEPTIONS, "3-last-write-wins", ("downtime below the skew",), BOTH)
    RING_CHANGE = Limit(EXCEPTIONS, "4-read-your-writes-and-monotonic-reads", ("ring changes",), BOTH)
    WEAK_QUORUM = Limit(EXCEPTIONS, "4-read-your-writes-and-monotonic-reads", ("weak quorum",), BOTH)

    ONLY_STALE_OWNER = Limit(
        EXCEPTIONS, "5-no-resurrection", ("owner lost", "no copy left", "older copy left"), STALE, demands_report=True
    )
    UNREPAIRED_OWNER = Limit(
        EXCEPTIONS, "5-no-resurrection", ("older copy left", "deletions forgotten", "place kept"), STALE
    )
    UNCHECKED_OWNER = Limit(
        EXCEPTIONS, "5-no-resurrection", ("older copy left", "deletions forgotten", "no witness"), STALE
    )

    RUNNING_FLUSH = Limit(EXCEPTIONS, "7-complete-flushes", ("flush runs",), MISS)
    MISSED_FLUSH = Limit(EXCEPTIONS, "7-complete-flushes", ("cut off beyond the grace",), STALE)
    ENDING_TTL = Limit(EXCEPTIONS, "9-one-order-for-each-key", ("TTL ends during an update",), MISS)
    WRITE_DURING_FAULT = Limit(EXCEPTIONS, "9-one-order-for-each-key", ("fault",), STALE)

    KILL_AND_RESTART = Limit(
        EXCEPTIONS, "10-saved-restarts", ("owner lost", "minority left", "copy in a file"), MISS, demands_report=True
    )
    MISSED_STOP = Limit(EXCEPTIONS, "10-saved-restarts", ("stop missed", "minority left"), MISS, demands_report=True)
    STOP_WITHOUT_ETCD = Limit(
        EXCEPTIONS, "10-saved-restarts", ("no owner stayed", "minority left"), MISS, demands_report=True
    )

    LOCAL_COPY = Limit(EXCEPTIONS, "11-fresh-near-caches", ("local copy",), BOTH)
    FROZEN_CLIENT = Limit(EXCEPTIONS, "13-fresh-copies-in-python", ("client's clocks stopped",), BOTH)
    MOVED_CLIENT = Limit(EXCEPTIONS, "13-fresh-copies-in-python", ("URL leads to another cluster",), BOTH)
    UNKNOWN_WRITE = Limit(LIMITS, "after-an-unknown-outcome", ("version without its value",), MISS)
    VANISHED_WRITE = Limit(LIMITS, "after-an-unknown-outcome", ("unknown outcome",), STALE)
    ABANDONED_BULK_WORK = Limit(EXCEPTIONS, "a-client-that-gives-up-during-bulk-work", ("client gave up",), BOTH)
    DELAYED_WRITE = Limit(EXCEPTIONS, "other-cases-without-protection", ("request delayed on its way",), BOTH)

    def __str__(self) -> str:
        """Return the row in words."""
        limit = self.value
        return f"{' or '.join(limit.allows)}: {', '.join(limit.facts)} ({limit.page}#{limit.anchor})"


def excuse_for(anomaly: Anomaly, facts: Iterable[Fact]) -> Excuse | None:
    """Return the first row that allows a miss, or a stale value, after these facts."""
    return _first_row(anomaly, frozenset(facts))


def allows_anything(facts: Iterable[Fact]) -> bool:
    """Return whether these facts allow both a miss and a stale value, so that a read shows nothing."""
    known = frozenset(facts)
    return all(_first_row(anomaly, known) is not None for anomaly in BOTH)


@cache
def _first_row(anomaly: Anomaly, facts: frozenset[Fact]) -> Excuse | None:
    return next((row for row in Excuse if anomaly in row.value.allows and facts.issuperset(row.value.facts)), None)


def facts_of_copies(copies: int, owners: int) -> set[Fact]:
    """Return the facts of a write that a loss has left with so many of its owners."""
    if 2 * copies > owners:
        return set()
    return {"minority left"} if copies > 0 else {"minority left", "no copy left"}


def facts_of_unseen_copies(lost: int, owners: int) -> set[Fact]:
    """Return the facts after so many owners were lost, for a judge that cannot see who has which version.

    It assumes the worst: only a majority had the write, and the other owners have an older value.
    """
    if not lost:
        return set()
    return {"owner lost", "older copy left", *facts_of_copies(owners // 2 + 1 - lost, owners)}


def has_timed_out(waited_s: float, drain_timeout_s: float) -> bool:
    """Return whether a node's drain timeout has run out, so long after its signal."""
    return waited_s > drain_timeout_s - EXIT_RESERVE_S
