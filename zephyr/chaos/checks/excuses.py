"""The exceptions of the manual that allow a miss or a stale value, as one table for all judges.

A judge that meets a wrong answer collects *facts*, and asks this table. The first row whose facts all hold, and which
allows that kind of answer, excuses it. Each row names the section of the manual that tells users of it. If the answer
is wrong because copies of a write are gone, the judge asks once for each copy, and each needs a row.

A fact is something that the scenario did or saw. A simulated judge may also look at which node has stored or evicted
which version. It never takes the product's word for a fact: neither its log of ghosts, nor its reports, nor its
deadlines. The one exception is a slot's *forgotten up to*, where it matches a deletion that the scenario has made. A
judge that does not collect a fact is merely stricter than the manual.

    judge                                                    its facts come from
    `operate`, and the scenarios `restarts` and `losses`     `zephyr.chaos.sim.loss_watch`
    the checks of a history's versions                       `zephyr.chaos.checks.facts`
    the checks of a history's values                         `zephyr.chaos.checks.troubles`

An excused answer must still lie in a slot that the cluster has reported, unless `UNREPORTED` says otherwise. A history
has no reports of lost data, so only the judges of the first row can demand one.
"""

import enum
from collections.abc import Iterable
from functools import cache
from typing import Final, Literal, NamedTuple, TypeAlias

EXIT_RESERVE_S: Final = 2.0
"""The time for a stop has run out when less than this is left of it, because the node must still exit."""

LIMITS: Final = "docs/guarantees.md"
EXCEPTIONS: Final = "docs/internals/exceptions.md"

Anomaly: TypeAlias = Literal["miss", "stale", "repeat"]
"""In a *repeat*, reads see a write while it runs, then another value, and then that write again."""

LossFact: TypeAlias = Literal[
    "owner lost", "drain timeout ran out", "stop missed", "no owner stayed", "unchecked file",
    "sole owner stopped",
]  # fmt: skip
"""The fault by which one copy of the key's last write has gone.

    owner lost              its node was killed, was removed while unresponsive, lost its file, or could not hand off
    drain timeout ran out   that is why it could not hand off
    stop missed             it saved without etcd, and a member that has missed that, and does not wait, has changed
                            the ring
    no owner stayed         it saved while etcd was down, no owner kept running, and another member has changed the ring
    unchecked file          it saved in a single or unrecorded stop, and has passed no check since. Losses have left
                            the slot with no owner in sync, and with fewer than N-W+1 such files
    sole owner stopped      the cluster has one replica, and the node stopped during another change of the ring
"""
CopyFact: TypeAlias = Literal[
    "copy in a file", "file outdated", "minority left", "no copy left", "another copy lost", "second owner lost",
    "older copy left", "all owners removed",
]  # fmt: skip
"""What else was true of that copy, or of the write, when no owner had it in memory any more.

    copy in a file       the copy was saved, and has not been in memory since
    file outdated        its node has lost its place since, or was still fetching the slot when it saved
    minority left        the copies that count are not a majority of the owners
    no copy left         no owner had it in memory
    another copy lost    one of its copies has gone by a fault
    second owner lost    two owners were killed, or removed while unresponsive, and healing did not end in between
    older copy left      an owner that may decide the slot alone had the value that the read has returned. With etcd
                         and three replicas or more, only a bare majority had acknowledged the write
    all owners removed   each owner has lost its place while it still had its process or its file
"""
ForgettingFact: TypeAlias = Literal["deletions forgotten", "too few can confirm", "sole owner removed"]
"""The scenario has deleted more keys than nodes remember, while a node still lacked the key's last write.

    too few can confirm   that node is an owner, and has no value of the key. Before its repair, an owner that had the
                          write was lost, so that only a minority has it
    sole owner removed    the cluster has one replica, and that node had the value that the read has returned. It
                          had been removed, and did not serve the slot again yet
"""
RequestFact: TypeAlias = Literal[
    "weak quorum", "sloppy write", "plain write", "w=1 write from a wrong clock", "unknown outcome",
    "version without its value", "flush runs",
]  # fmt: skip
ClusterFact: TypeAlias = Literal["founder", "evicted", "ring changes", "fault"]
"""`founder`: the key was written before a ring that a stranger had founded met that of the members."""
ReportFact: TypeAlias = Literal["nobody can know", "one replica", "nothing dropped yet"]
"""These excuse nothing, and only say why no report can be expected.

`nobody can know`: a new cluster was founded after the write, when no process and no file of its own was left.
`nothing dropped yet`: an owner still has the write, and the cluster has not healed.
"""
Fact: TypeAlias = LossFact | CopyFact | ForgettingFact | RequestFact | ClusterFact | ReportFact

MISS: Final[tuple[Anomaly, ...]] = ("miss",)
STALE: Final[tuple[Anomaly, ...]] = ("stale",)
REPEAT: Final[tuple[Anomaly, ...]] = ("repeat",)
BOTH: Final = MISS + STALE


class Limit(NamedTuple):
    """One exception of the manual."""

    page: str
    anchor: str
    """Its section on that page."""
    facts: tuple[Fact, ...]
    allows: tuple[Anomaly, ...]


class Excuse(enum.Enum):
    """The table, in the order in which its rows are tried."""

    FOUNDER = Limit(LIMITS, "a-new-cluster-beside-a-stopped-one", ("founder",), BOTH)
    EVICTED = Limit(LIMITS, "when-memory-is-full", ("evicted",), MISS)
    UNKNOWN_WRITE = Limit(LIMITS, "after-an-unknown-outcome", ("version without its value",), MISS)
    VANISHED_WRITE = Limit(LIMITS, "after-an-unknown-outcome", ("unknown outcome",), STALE)
    WRONG_CLOCK = Limit(EXCEPTIONS, "a-clock-that-no-peer-checks", ("w=1 write from a wrong clock",), BOTH)

    LATE_HAND_OFF = Limit(EXCEPTIONS, "1-write-survival", ("drain timeout ran out", "no copy left"), MISS)
    OWNERS_REMOVED = Limit(EXCEPTIONS, "1-write-survival", ("all owners removed", "owner lost", "no copy left"), MISS)
    OWNERS_KILLED = Limit(EXCEPTIONS, "1-write-survival", ("owner lost", "no copy left"), MISS)
    SOLE_OWNER_STOPS = Limit(EXCEPTIONS, "1-write-survival", ("sole owner stopped", "no copy left"), MISS)
    UNCONFIRMED_WRITE = Limit(EXCEPTIONS, "1-write-survival", ("deletions forgotten", "too few can confirm"), MISS)
    SLOPPY_WRITE = Limit(EXCEPTIONS, "1-write-survival", ("sloppy write",), BOTH)
    RING_CHANGE = Limit(EXCEPTIONS, "4-read-your-writes-and-monotonic-reads", ("ring changes",), BOTH)
    WEAK_QUORUM = Limit(EXCEPTIONS, "4-read-your-writes-and-monotonic-reads", ("weak quorum",), BOTH)

    ONLY_STALE_OWNER = Limit(EXCEPTIONS, "5-no-resurrection", ("owner lost", "no copy left", "older copy left"), STALE)
    STALE_BESIDE_OUTDATED_FILE = Limit(
        EXCEPTIONS, "5-no-resurrection", ("file outdated", "another copy lost", "older copy left"), STALE
    )
    REMOVED_SOLE_OWNER = Limit(EXCEPTIONS, "5-no-resurrection", ("deletions forgotten", "sole owner removed"), STALE)

    RUNNING_FLUSH = Limit(EXCEPTIONS, "7-complete-flushes", ("flush runs",), MISS)
    WRITE_DURING_FAULT = Limit(EXCEPTIONS, "9-one-order-for-each-key", ("plain write", "fault"), REPEAT)

    KILL_AND_RESTART = Limit(
        EXCEPTIONS, "10-saved-restarts", ("copy in a file", "file outdated", "minority left", "another copy lost"), MISS
    )
    SECOND_OWNER_LOST = Limit(EXCEPTIONS, "10-saved-restarts", ("file outdated", "second owner lost"), MISS)
    EMPTIED_SLOT = Limit(EXCEPTIONS, "10-saved-restarts", ("unchecked file", "no copy left"), MISS)
    STOP_WITHOUT_ETCD = Limit(EXCEPTIONS, "10-saved-restarts", ("no owner stayed", "no copy left"), MISS)
    MISSED_STOP = Limit(EXCEPTIONS, "10-saved-restarts", ("stop missed", "no copy left"), MISS)
    STALE_AFTER_MISSED_STOP = Limit(
        EXCEPTIONS, "10-saved-restarts", ("stop missed", "no copy left", "older copy left"), STALE
    )

    def __str__(self) -> str:
        """Return the row in words."""
        limit = self.value
        return f"{' or '.join(limit.allows)}: {', '.join(limit.facts)} ({limit.page}#{limit.anchor})"


UNREPORTED: Final[dict[tuple[Fact, ...], tuple[Anomaly, ...]]] = {
    ("evicted",): MISS,
    ("version without its value",): MISS,
    ("unknown outcome",): STALE,
    ("founder",): BOTH,
    ("nobody can know",): BOTH,
    ("one replica",): STALE,
    ("too few can confirm", "nothing dropped yet"): MISS,
}
"""The facts after which the wrong answer to a strict read needs no report."""


def needs_report(anomaly: Anomaly, facts: Iterable[Fact]) -> bool:
    """Return whether the cluster must report the slot of a wrong answer that the table excuses."""
    known = frozenset(facts)
    return not any(anomaly in anomalies and known.issuperset(needed) for needed, anomalies in UNREPORTED.items())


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


def has_timed_out(left_s: float) -> bool:
    """Return whether a stop has run out of time, or has stalled, so long before the node must have exited."""
    return left_s < EXIT_RESERVE_S
