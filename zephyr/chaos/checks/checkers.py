"""Consistency checkers: they tell whether a run kept the guarantees of the data plane.

The input is a history: all operations of the clients, the faults, and samples of the nodes. Each check is a pure
function from the history to a verdict: green, red or unknown. A red verdict names the operations that broke the
promise. An unknown one means that the history does not show enough. A run that served too little is never green.

A check leaves a wrong answer out only if `excuses` allows it. The checks share these terms:

*Outcomes.* A refused write (`fail`) was never applied by any replica. A write with an unknown outcome (`info`) may take
effect at any later time, by a hint or a repair. It explains what it could have caused, and breaks no promise itself.

*Strict.* An operation is strict if it needed at least a majority of the replicas. Two strict operations meet in one
replica or more. Checks that also judge other operations say so.

*Settled.* While nodes take over another table of owners, the ring is not stable: from the first node to the last, give
or take a sample. Checks of quorums do not judge operations that touch such a time. A write then counts like one with an
unknown outcome. A node that is cut off may keep an old table. This does not unsettle the ring, because the node must
refuse requests or answer them correctly.

*Divided.* If only a minority reaches etcd, both sides serve, each with its own ring (docs/internals/membership.md). The
ring is not stable while one node has a newer ring and a majority of an older ring's members still uses the old one. A
delete on one side then says nothing about the other side.

*Losses.* An acknowledged write is safe while fewer replicas are lost than acknowledged it, counted until all replicas
are in sync again. A node loses its data when it is killed or removed from the ring. A node that leaves gracefully hands
its data over, unless another fault touches it meanwhile. When more are lost, a new *era* begins. Writes from before it
promise nothing any more. In a ring of one member, a single replica has acknowledged them.

*Absences.* A key may be absent because it was deleted or has expired. A read that finds nothing is right if such a
reason is at least as new as the version that it should have found. If the version of a delete is unknown, the clocks
bound it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from math import inf
from typing import Literal, NamedTuple, TypeAlias

from zephyr.chaos.checks.atomicity import conflicts
from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.excuses import Fact, allows_anything, excuse_for, facts_of_unseen_copies
from zephyr.chaos.checks.history import HINT_COUNTS, Death, Fault, History, Holding, Operation
from zephyr.chaos.checks.periods import Periods, fault_periods
from zephyr.protocol.model import NodeId, Version
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, VERSION_MAX, version_unix_ms

SERVED_LEAST = 100
"""Acknowledged operations that a run needs to show anything."""
SERVED_SHARE_LEAST = 0.2
"""Share of all operations that must be acknowledged."""
VIOLATIONS_MAX = 20
"""Limit of the violations that a check keeps. It counts all of them."""
EXPIRED_GRACE_S = 0.5
"""Time for which a value may still be read after its deadline. The promises allow this much clock skew."""
DEATH_EXCUSED_S = 30.0
"""Time after a fault in which a death is excused if the fault touched the dead member or the observer."""
SAMPLE_GAP_MAX_S = 1.0
"""Longest gap between two samples of a node before its state counts as unknown."""

DOWNTIMES = ("kill", "leave", "restart")
"""The faults at whose end a node starts."""
CUTS = ("partition", "isolation", "one-way")

Colour: TypeAlias = Literal["green", "red", "unknown"]


class Violation(NamedTuple):
    """A sentence about a broken promise, and the operations that show it."""

    text: str
    operations: tuple[Operation | Call, ...] = ()


@dataclass(slots=True)
class Verdict:
    """Result of one check."""

    name: str
    colour: Colour = "unknown"
    judged: int = 0
    """Number of cases that could have been a violation."""
    unknown: int = 0
    """Number of cases for which the history does not show enough."""
    violations: list[Violation] = field(default_factory=list)
    violation_count: int = 0
    figures: dict[str, float] = field(default_factory=dict)
    """Other counts and times. Each name ends with its unit."""
    note: str = ""
    """Reason why the verdict is unknown."""

    def add(self, text: str, *operations: Operation | Call) -> None:
        """Record a violation."""
        self.violation_count += 1
        if len(self.violations) < VIOLATIONS_MAX:
            self.violations.append(Violation(text, operations))

    def close(self, note: str = "nothing could be judged") -> Verdict:
        """Set the colour. `note` is the reason of an unknown verdict when nothing was judged."""
        if self.violation_count:
            self.colour = "red"
        elif self.judged:
            self.colour = "green"
        else:
            self.note = note
        return self


def judged_share(judged: float, unjudged: float) -> str:
    """Return which share of its cases a check has judged."""
    return f"{judged / (judged + unjudged):.1%}" if judged + unjudged else "-"


class Kept(NamedTuple):
    """An operation, and what its time says about it."""

    operation: Operation
    is_judged: bool
    """Whether it was strict, and the ring was stable."""
    era: int
    """Era at the beginning of a write, or at the end of a read."""


# --- facts for all checks ---------------------------------------------------------------------------------


class Facts:
    """Facts that all checks need, computed once from the history."""

    def __init__(self, history: History) -> None:
        """`history` must be sorted (`History.sort`)."""
        assert all(one.invoked_s <= other.invoked_s for one, other in pairwise(history.operations)), "in order"
        self.history = history
        self.run = history.run
        self.quorum = self.run.replicas // 2 + 1
        changes = list(_ring_changes(history))
        self.divided = _divided(history)
        """Periods with two rings in use, sorted and disjoint."""
        self.unsettled = _merged(_waves(changes, self.run.settle_s) + self.divided)
        """Periods without a stable ring, sorted and disjoint."""
        self.losses = _losses(history, changes)
        """When each node has lost its data, or its place in the ring. They are sorted."""
        self._lone = _lone_members(history)
        self.eras_s = self.eras_of(self.losses)
        """Moments at which more replicas were lost than the promises allow."""
        self.faults = fault_periods(history)
        self.clock_faults = [fault for fault in history.faults if fault.fault == "clock"]
        self.may_miss = excuse_for("miss", ["evicted"] if self.run.evicts else []) is not None
        """Whether any read may find nothing."""
        self.spoiled_s = self._keys_of_wrong_clocks()
        """Key -> the second from which it promises nothing. Its later operations are left out."""
        self.by_key: dict[str, list[Kept]] = {}
        for operation in history.operations:
            if operation.completed_s >= self.spoiled_s.get(operation.key, inf) < inf:
                if operation.kind == "get":
                    continue
                operation = operation._replace(outcome="info")  # noqa: PLW2901 - earlier reads may have seen it
            is_judged = not allows_anything(self._facts_of(operation))
            at_s = operation.completed_s if operation.kind == "get" else operation.invoked_s
            kept = Kept(operation, is_judged, bisect_right(self.eras_s, at_s) if self.eras_s else 0)
            self.by_key.setdefault(operation.key, []).append(kept)
        ends = [item.until_s if item.until_s != inf else item.at_s for item in history.faults]
        self.healed_s = max(ends, default=0.0)
        """End of the last fault, or its beginning if it never ended."""

    def eras_of(self, losses: list[tuple[float, NodeId]]) -> list[float]:
        """Return `eras_s` for some of the losses."""
        return eras(self.history, losses, self.run.replicas, self._lone)

    def _facts_of(self, operation: Operation) -> list[Fact]:
        facts: dict[Fact, bool] = {
            "weak quorum": not self.is_strict(operation),
            "sloppy write": operation.is_sloppy,
            "ring changes": not self.is_settled(operation),
            "split brain": not self.is_one(operation),
        }
        return [fact for fact, holds in facts.items() if holds]

    def _keys_of_wrong_clocks(self) -> dict[str, float]:
        spoiled_s: dict[str, float] = {}
        for operation in self.history.operations if self.clock_faults else ():
            if allows_anything(["w=1 write from a wrong clock"] if self._is_from_wrong_clock(operation) else []):
                spoiled_s.setdefault(operation.key, operation.invoked_s)
        return spoiled_s

    def _is_from_wrong_clock(self, write: Operation) -> bool:
        """Return whether a write with w=1 went to a node that was cut off, and had started with a wrong clock."""
        if write.kind == "get" or write.outcome == "fail" or write.quorum != "1":
            return False
        faults = [item for item in self.history.faults if write.coordinator in item.nodes]
        meanwhile = [item for item in faults if item.at_s <= write.completed_s and item.until_s >= write.invoked_s]
        starts_s = [item.until_s for item in faults if item.fault in DOWNTIMES and item.until_s <= write.completed_s]
        clocks = [item for item in meanwhile if item.fault == "clock"]
        is_cut_off = any(item.fault in CUTS for item in meanwhile)
        return is_cut_off and any(item.at_s <= start_s for item in clocks for start_s in starts_s)

    def is_strict(self, operation: Operation) -> bool:
        """Return whether the operation asked for at least a majority of the replicas."""
        return operation.quorum in ("quorum", "all") or int(operation.quorum) >= self.quorum

    def is_settled(self, operation: Operation) -> bool:
        """Return whether the ring was stable during the whole operation."""
        return not self.unsettled or _is_outside(operation, self.unsettled)

    def is_one(self, operation: Operation) -> bool:
        """Return whether all serving nodes had the same ring, or were about to have it."""
        return not self.divided or _is_outside(operation, self.divided)

    def has_bad_clock(self, operation: Operation) -> bool:
        """Return whether the coordinator's clock is or was further off than the promises allow."""
        return any(
            operation.coordinator in item.nodes and operation.completed_s >= item.at_s for item in self.clock_faults
        )

    def least_version(self, operation: Operation) -> Version:
        """Return a lower bound for the version of an acknowledged write, or the version itself if it is known."""
        if operation.version or self.has_bad_clock(operation):
            return operation.version
        return self._stamp(operation.invoked_s, -self.run.clock_skew_max_ms)

    def greatest_version(self, operation: Operation) -> Version:
        """Return an upper bound for the version of a write, or the version itself if it is known."""
        if operation.version:
            return operation.version
        if operation.completed_s == inf or self.has_bad_clock(operation):
            return VERSION_MAX
        return self.latest_version(operation.completed_s)

    def latest_version(self, at_s: float) -> Version:
        """Return an upper bound for all versions stamped until then by a correct clock."""
        return self._stamp(at_s, self.run.clock_skew_max_ms + CLOCK_DRIFT_MAX_MS + 1) + b"\xff" * 8

    def _stamp(self, at_s: float, offset_ms: int) -> bytes:
        unix_ms = max(0, self.run.unix_ms_at_zero + int(at_s * 1000) + offset_ms)
        return (unix_ms << 16).to_bytes(8, "big")


class _Change(NamedTuple):
    """A node took over another table of owners between two of its samples."""

    node: NodeId
    from_s: float
    until_s: float
    before: tuple[NodeId, ...]
    after: tuple[NodeId, ...]


def _ring_changes(history: History) -> Iterator[_Change]:
    """Yield changes of owners. A node that has just started has no table before its first one.

    A node without samples for a while did not answer. It took over its table when it answered again.
    """
    last: dict[NodeId, tuple[float, tuple[NodeId, ...]]] = {}
    for sample in history.samples:
        seen_s, before = last.get(sample.node, (sample.at_s, ()))
        if sample.owners and sample.owners != before:
            from_s = max(seen_s, sample.at_s - SAMPLE_GAP_MAX_S)
            yield _Change(sample.node, from_s, sample.at_s, before, sample.owners)
        last[sample.node] = (sample.at_s, sample.owners)


def _waves(changes: list[_Change], settle_s: float) -> list[tuple[float, float]]:
    """Return the periods in which nodes took over a ring, from the first node to the last."""
    spans = []
    waves: dict[tuple[NodeId, ...], tuple[float, float]] = {}
    current: tuple[NodeId, ...] = ()
    for change in changes:
        if not change.before and change.after == current:
            continue  # The node has just started, and takes the ring that the others use.
        from_s, until_s = waves.get(change.after, (inf, -inf))
        if change.from_s > until_s + settle_s:
            if until_s != -inf:
                spans.append((from_s, until_s))
            from_s, until_s = change.from_s, change.until_s
        waves[change.after] = (min(from_s, change.from_s), max(until_s, change.until_s))
        current = change.after
    return spans + list(waves.values())


def _lone_members(history: History) -> dict[NodeId, Periods]:
    """Return the periods in which each node was the only member of its ring, from the first request on."""
    firsts_s = [item.invoked_s for item in history.operations[:1]] + [item.invoked_s for item in history.calls[:1]]
    spans: dict[NodeId, list[tuple[float, float]]] = defaultdict(list)
    since_s: dict[NodeId, float] = {}
    for sample in history.samples:
        if sample.owners == (sample.node,):
            since_s.setdefault(sample.node, sample.at_s)
        elif sample.owners and (from_s := since_s.pop(sample.node, inf)) < inf and sample.at_s > min(firsts_s or [inf]):
            spans[sample.node].append((from_s, sample.at_s))
    for node, from_s in since_s.items():
        spans[node].append((from_s, inf))
    return {node: Periods(periods) for node, periods in spans.items()}


def _divided(history: History) -> list[tuple[float, float]]:
    """Return the periods in which a node had a newer ring while a majority of an older ring's members used that."""
    spans = []
    seen: dict[NodeId, tuple[float, tuple[NodeId, ...]]] = {}
    begun_s: dict[tuple[NodeId, ...], float] = {}
    since_s = earlier_s = inf
    for sample in history.samples:
        seen[sample.node] = (sample.at_s, sample.owners)
        users: Counter[tuple[NodeId, ...]] = Counter()
        for node, (at_s, owners) in seen.items():
            if node in owners and sample.at_s - at_s <= SAMPLE_GAP_MAX_S:
                users[owners] += 1
        begun_s = {owners: begun_s.get(owners, sample.at_s) for owners in users}
        newest_s = max(begun_s.values(), default=inf)
        is_divided = any(2 * count > len(owners) and begun_s[owners] < newest_s for owners, count in users.items())
        if is_divided and since_s == inf:
            since_s = min(earlier_s, sample.at_s)
        elif not is_divided and since_s != inf:
            spans.append((since_s, sample.at_s))
            since_s = inf
        earlier_s = sample.at_s
    return _merged([*spans, (since_s, inf)] if since_s != inf else spans)


def _merged(spans: list[tuple[float, float]]) -> list[tuple[float, float]]:
    """Sort periods, and join those that touch."""
    merged: list[tuple[float, float]] = []
    for from_s, until_s in sorted(spans):
        if merged and from_s <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], until_s))
        else:
            merged.append((from_s, until_s))
    return merged


def _is_outside(operation: Operation, spans: list[tuple[float, float]]) -> bool:
    """Return whether an operation touches none of these periods, which are sorted and disjoint."""
    at = bisect_left(spans, (operation.completed_s, inf))
    return at == 0 or spans[at - 1][1] < operation.invoked_s


def _losses(history: History, changes: list[_Change]) -> list[tuple[float, NodeId]]:
    kills = [item for item in history.faults if item.fault == "kill"]
    leaves = [item for item in history.faults if item.fault == "leave" and not _is_disturbed(item, history.faults)]
    losses = [(item.at_s, node) for item in kills for node in item.nodes]
    for change in changes:
        for node in change.before:
            is_down = any(node in item.nodes and item.at_s <= change.until_s <= item.until_s for item in kills + leaves)
            if node not in change.after and not is_down:
                losses.append((change.until_s, node))
    return sorted(losses)


def eras(
    history: History, losses: list[tuple[float, NodeId]], replicas: int, lone: dict[NodeId, Periods]
) -> list[float]:
    """Return the moments at which so many replicas were lost that a key may hold anything.

    The count restarts when all replicas are in sync again. `lone` says when a node has had the only replica.
    """
    recovered_s = [item.at_s for item in history.recoveries]
    eras_s = []
    lost: dict[NodeId, bool] = {}
    epoch = 0
    for at_s, node in losses:
        if bisect_right(recovered_s, at_s) != epoch:
            epoch, lost = bisect_right(recovered_s, at_s), {}
        lost[node] = True
        was_alone = node in lone and lone[node].touch(recovered_s[epoch - 1] if epoch else -inf, at_s)
        if allows_anything(facts_of_unseen_copies(len(lost), 1 if was_alone else replicas)):
            eras_s.append(at_s)
            lost = {}
    return eras_s


def _is_disturbed(leave: Fault, faults: list[Fault]) -> bool:
    """Return whether another fault touched a node while it left, for which the others may have given it up."""
    return any(
        item is not leave
        and item.fault not in ("etcd", "clock")
        and item.at_s <= leave.until_s
        and item.until_s >= leave.at_s
        and (not item.nodes or leave.nodes[0] in item.nodes)
        for item in faults
    )


class _Absences:
    """Reasons why a key may be absent: deletes and deadlines."""

    def __init__(self, facts: Facts, operations: Iterable[Kept]) -> None:
        skew_s = 2 * facts.run.clock_skew_max_ms / 1000  # One clock sets the deadline, another one checks it.
        reasons = []
        for item, _, _ in operations:
            if item.kind == "get" or item.outcome == "fail":
                continue
            if item.kind == "delete":
                reasons.append((item.invoked_s, facts.greatest_version(item)))
            elif item.ttl_ms:  # To a clock that is far ahead, every deadline has passed.
                wait_s = 0.0 if facts.clock_faults else max(0.0, item.ttl_ms / 1000 - skew_s)
                reasons.append((item.invoked_s + wait_s, facts.greatest_version(item)))
        reasons.sort()
        self._from_s = [from_s for from_s, _ in reasons]
        self._newest = list(accumulate((version for _, version in reasons), max))

    @property
    def is_any(self) -> bool:
        """Whether the key has any reason to be absent at any time."""
        return bool(self._from_s)

    def explain(self, at_s: float, floor: Version) -> bool:
        """Return whether a key may be absent at that time, although `floor` was written."""
        at = bisect_left(self._from_s, at_s)
        return at > 0 and self._newest[at - 1] >= floor


class _Raise(NamedTuple):
    """A lower bound that rises: from this moment on, reads must find at least this version."""

    at_s: float
    who: str
    """Process whose reads are bound. Empty: all processes."""
    era: int
    version: Version
    operation: Operation


def _raised(facts: Facts, operations: Iterable[Kept], *, by_process: bool = False) -> list[_Raise]:
    """Return the lower bounds that judged, acknowledged writes set for later reads of a key, sorted by time.

    A delete with an unknown version is newer than all writes that were acknowledged before it began.
    """
    known = sorted(
        (kept.operation.completed_s, kept.era, kept.operation.version)
        for kept in operations
        if kept.is_judged and kept.operation.kind != "get" and kept.operation.outcome == "ok" and kept.operation.version
    )
    highest: dict[int, Version] = {}
    at = 0
    found = []
    for kept in operations:
        item = kept.operation
        if not kept.is_judged or item.kind == "get" or item.outcome != "ok":
            continue
        version = item.version
        if not version:
            while at < len(known) and known[at][0] < item.invoked_s:
                _, era, newer = known[at]
                highest[era] = max(highest.get(era, b""), newer)
                at += 1
            version = max(facts.least_version(item), highest.get(kept.era, b"") + b"\0")
        found.append(_Raise(item.completed_s, item.process if by_process else "", kept.era, version, item))
    found.sort(key=lambda item: item.at_s)
    return found


class _Below(NamedTuple):
    read: Operation
    floor: Operation


def _below(
    verdict: Verdict,
    raised: list[_Raise],
    reads: Iterable[Kept],
    absences: _Absences | None,
    *,
    by_process: bool = False,
) -> Iterator[_Below]:
    """Yield reads that found less than their lower bound. Count the judged reads in the verdict.

    `reads` is sorted by the beginning of the reads. If `absences` is None, reads that find nothing are not judged.
    """
    floors: dict[tuple[str, int], _Raise] = {}
    at = 0
    for kept in reads:
        read = kept.operation
        while at < len(raised) and raised[at].at_s < read.invoked_s:
            step = raised[at]
            standing = floors.get((step.who, step.era))
            if standing is None or step.version > standing.version:
                floors[step.who, step.era] = step
            at += 1
        floor = floors.get((read.process if by_process else "", kept.era))
        if floor is None:
            continue
        if read.value is None:
            if absences is None:
                verdict.unknown += 1
                continue
            verdict.judged += 1
            if not absences.explain(read.completed_s, floor.version):
                yield _Below(read, floor.operation)
            continue
        verdict.judged += 1
        if read.version < floor.version:
            yield _Below(read, floor.operation)


def _reads(operations: Iterable[Kept]) -> Iterator[Kept]:
    return (kept for kept in operations if kept.operation.kind == "get" and kept.operation.outcome == "ok")


def _judged_reads(verdict: Verdict, facts: Facts, operations: Iterable[Kept]) -> list[Kept]:
    """Return the strict reads of a key during a stable ring. Count the other strict reads as unknown."""
    found = []
    for kept in _reads(operations):
        if kept.is_judged:
            found.append(kept)
        elif facts.is_strict(kept.operation):
            verdict.unknown += 1
    return found


# --- the data plane ---------------------------------------------------------------------------------------


def check_phantoms(facts: Facts) -> Verdict:
    """Check that each value read, with any quorum, belongs to a write of that key that was not refused."""
    verdict = Verdict("phantom")
    for operations in facts.by_key.values():
        attempted: dict[str | None, Operation] = {}
        for kept in operations:
            if kept.operation.kind == "put":
                attempted[kept.operation.value] = kept.operation
        for kept in _reads(operations):
            read = kept.operation
            if read.value is None:
                continue
            verdict.judged += 1
            write = attempted.get(read.value)
            if write is None:
                verdict.add("a value was read that no client wrote to this key", read)
            elif write.outcome == "fail":
                verdict.add("a value was read although its write was refused", read, write)
            elif write.invoked_s > read.completed_s:
                verdict.add("a value was read before it was written", read, write)
    return verdict.close("no value was read")


def check_acknowledged_lost(facts: Facts) -> Verdict:
    """Check that no acknowledged write is lost after the last fault.

    Each owner in sync must have the acknowledged version or a newer one. Each strict read must return it.
    """
    verdict = Verdict("acknowledged-lost")
    if facts.may_miss:
        return verdict.close("entries may have been evicted")
    holdings: dict[str, list[Holding]] = defaultdict(list)
    for holding in facts.history.holdings:
        if holding.is_owner and holding.is_in_sync:
            holdings[holding.key].append(holding)
    verdict.figures = {"keys_lost": 0, "keys_behind": 0}
    healed_s = max((item.at_s for item in facts.history.recoveries if item.at_s >= facts.healed_s), default=inf)
    for key, operations in facts.by_key.items():
        acknowledged = [
            kept.operation for kept in operations
            if kept.operation.kind != "get" and kept.operation.outcome == "ok" and not kept.operation.is_sloppy
            and facts.is_strict(kept.operation)
        ]  # fmt: skip
        counted = [
            item for item in acknowledged
            if bisect_right(facts.eras_s, item.invoked_s) == len(facts.eras_s) and facts.is_one(item)
            and key not in facts.spoiled_s
        ]  # fmt: skip
        verdict.unknown += len(acknowledged) - len(counted)
        if not counted:
            continue
        highest = max(counted, key=facts.least_version)
        if key in holdings:
            verdict.judged += len(counted)
            _check_kept(verdict, facts, holdings[key], highest, operations)
        else:
            verdict.unknown += len(counted)
        _check_read_back(verdict, facts, healed_s, highest, operations)
    return verdict.close("the history does not show what the nodes held at the end")


def _check_kept(
    verdict: Verdict, facts: Facts, holdings: list[Holding], highest: Operation, operations: list[Kept]
) -> None:
    """Judge what the owners in sync hold of a key at the end."""
    floor, absences = facts.least_version(highest), _Absences(facts, operations)
    late = dict.fromkeys(item.node for item in holdings if not _holds(item, floor, absences))
    if late.keys() == {item.node for item in holdings}:
        verdict.figures["keys_lost"] += 1
        verdict.add(f"{highest.key} is lost: no owner in sync has the acknowledged version or a newer one", highest)
    elif late:
        verdict.figures["keys_behind"] += 1
        verdict.add(f"{highest.key} is behind: {', '.join(late)} has an older version than was acknowledged", highest)


def _check_read_back(
    verdict: Verdict, facts: Facts, healed_s: float, highest: Operation, operations: list[Kept]
) -> None:
    """Judge the strict reads of a key after the last fault."""
    floor, absences = facts.least_version(highest), _Absences(facts, operations)
    for kept in _reads(operations):
        read = kept.operation
        if facts.is_strict(read) and read.invoked_s > max(healed_s, highest.completed_s):
            verdict.judged += 1
            is_less = not absences.explain(inf, floor) if read.value is None else read.version < floor
            if is_less:
                verdict.add(f"{read.key} was read after healing with less than was acknowledged", read, highest)


def _holds(holding: Holding, floor: Version, absences: _Absences) -> bool:
    """Return whether a node holds at least this version, or lacks the key for a reason that is at least as new."""
    return holding.version >= floor or (holding.state in ("absent", "ghost") and absences.explain(inf, floor))


def check_converged(facts: Facts) -> Verdict:
    """Check that all owners in sync held the same version of each key at the last inventory."""
    verdict = Verdict("replicas-converge")
    if facts.may_miss:
        return verdict.close("entries may have been evicted")
    last_s = {holding.key: holding.at_s for holding in facts.history.holdings}
    found: dict[str, dict[Version, list[NodeId]]] = defaultdict(lambda: defaultdict(list))
    for holding in facts.history.holdings:
        if holding.is_owner and holding.is_in_sync and holding.at_s == last_s[holding.key]:
            version = holding.version if holding.state in ("value", "tombstone") else b""
            found[holding.key][version].append(holding.node)
    for key, versions in found.items():
        if key in facts.spoiled_s:
            verdict.unknown += 1
            continue
        verdict.judged += 1
        if len(versions) > 1:
            texts = [f"{', '.join(nodes)}: {version.hex() or 'nothing'}" for version, nodes in versions.items()]
            verdict.add(f"the owners of {key} differ: {'; '.join(texts)}")
    return verdict.close("the history does not show what the nodes held at the end")


def check_stale_reads(facts: Facts) -> Verdict:
    """Check that a strict read finds each write that was acknowledged before the read began, or a newer one."""
    verdict = Verdict("stale-reads")
    for operations in facts.by_key.values():
        absences = None if facts.may_miss else _Absences(facts, operations)
        reads = _judged_reads(verdict, facts, operations)
        for read, write in _below(verdict, _raised(facts, operations), reads, absences):
            verdict.add("a read found an older version than was acknowledged before it", read, write)
    return verdict.close("no strict read came after a strict write")


def check_read_your_writes(facts: Facts) -> Verdict:
    """Check that each process reads its own writes, or newer ones."""
    verdict = Verdict("read-your-writes")
    for operations in facts.by_key.values():
        absences = None if facts.may_miss else _Absences(facts, operations)
        reads = _judged_reads(verdict, facts, operations)
        raised = _raised(facts, operations, by_process=True)
        for read, write in _below(verdict, raised, reads, absences, by_process=True):
            verdict.add("a process read an older version than it had written", read, write)
    return verdict.close("no process read what it wrote")


def check_monotonic_reads(facts: Facts) -> Verdict:
    """Check that no process reads an older version than it has read before."""
    verdict = Verdict("monotonic-reads")
    for operations in facts.by_key.values():
        absences = None if facts.may_miss else _Absences(facts, operations)
        reads = _judged_reads(verdict, facts, operations)
        raised = [
            _Raise(read.completed_s, read.process, era, read.version, read)
            for read, _, era in reads
            if read.value is not None
        ]
        raised.sort(key=lambda item: item.at_s)
        for read, earlier in _below(verdict, raised, reads, absences, by_process=True):
            verdict.add("a process read an older version than it had read before", read, earlier)
    return verdict.close("no process read a key twice")


def check_resurrections(facts: Facts) -> Verdict:
    """Check that no strict read finds a value that was deleted or has expired, whatever the ring is."""
    verdict = Verdict("resurrection")
    for operations in facts.by_key.values():
        deletes = [
            _Raise(item.completed_s, "", era, facts.least_version(item), item)
            for item, _, era in operations
            if item.kind == "delete"
            and item.outcome == "ok"
            and facts.is_strict(item)
            and not item.is_sloppy
            and facts.is_one(item)
        ]
        deletes.sort(key=lambda item: item.at_s)
        strict = [
            kept for kept in _reads(operations) if facts.is_strict(kept.operation) and kept.operation.value is not None
        ]
        reads = [kept for kept in strict if facts.is_one(kept.operation)]
        verdict.unknown += len(strict) - len(reads)
        for read, delete in _below(verdict, deletes, reads, None):
            verdict.add("a value was read after it had been deleted", read, delete)
        _check_deadlines(verdict, facts, operations, reads)
    return verdict.close("nothing was read after a delete or a deadline")


def _check_deadlines(verdict: Verdict, facts: Facts, operations: Iterable[Kept], reads: Iterable[Kept]) -> None:
    if facts.clock_faults:
        return
    deadlines = {
        item.version: item for item, _, _ in operations if item.kind == "put" and item.ttl_ms and item.outcome == "ok"
    }
    for kept in reads:
        write = deadlines.get(kept.operation.version)
        if write is not None:
            verdict.judged += 1
            if kept.operation.invoked_s > write.completed_s + write.ttl_ms / 1000 + EXPIRED_GRACE_S:
                verdict.add("a value was read after its deadline", kept.operation, write)


def check_versions(facts: Facts) -> Verdict:
    """Check that a version names one value, that later writes have later versions, and that no version is far ahead."""
    verdict = Verdict("versions")
    for operations in facts.by_key.values():
        named: dict[Version, Operation] = {}
        for kept in operations:
            item = kept.operation
            if not item.version or item.outcome != "ok":
                continue
            verdict.judged += 1
            first = named.setdefault(item.version, item)
            if first.value != item.value:
                verdict.add("a version names two values", first, item)
            if item.version > facts.latest_version(item.completed_s):
                ahead_s = version_unix_ms(item.version) / 1000 - facts.run.unix_ms_at_zero / 1000 - item.completed_s
                verdict.add(f"a version is {ahead_s:.1f} s ahead of the clock", item)
        raised = [item for item in _raised(facts, operations) if item.operation.version]
        floors: dict[int, _Raise] = {}
        at = 0
        for write in sorted(raised, key=lambda item: item.operation.invoked_s):
            while at < len(raised) and raised[at].at_s < write.operation.invoked_s:
                standing = floors.get(raised[at].era)
                if standing is None or raised[at].version > standing.version:
                    floors[raised[at].era] = raised[at]
                at += 1
            floor = floors.get(write.era)
            if floor is not None and write.version <= floor.version:
                verdict.add(
                    "a write has an older version than a write acknowledged before it", write.operation, floor.operation
                )
    return verdict.close("no version is known")


def check_atomic(facts: Facts) -> Verdict:
    """Check that the strict reads and writes of a key could have happened one after the other (`zones`).

    The check compares values. Only a write that overlaps a fault, or is not strict, may be seen, then another value,
    then that write again. A read that finds nothing takes part only if it must have come before all writes.

    A write that was never acknowledged may be gone after a change of the ring, and come back later. So all reads in one
    ring must agree, and across rings only the reads of acknowledged writes.
    """
    verdict = Verdict("atomic")
    for operations in facts.by_key.values():
        reads = _judged_reads(verdict, facts, operations)
        is_absence_first = not facts.may_miss and not _Absences(facts, operations).is_any
        by_era: dict[int, list[Operation]] = defaultdict(list)
        for kept in reads:
            if kept.operation.value is not None or (is_absence_first and kept.era == 0):
                by_era[kept.era].append(kept.operation)
        for era, found in by_era.items():
            present = [kept for kept in operations if kept.era == era]
            rings = dict.fromkeys(read.epoch for read in found)
            for ring in rings:
                _check_zones(verdict, facts, present, [read for read in found if read.epoch == ring])
            if len(rings) > 1:
                known = {kept.operation.version for kept in present if kept.operation.kind == "put"} - {b""}
                across = [read for read in found if read.value is None or read.version in known]
                _check_zones(verdict, facts, present, across)
    return verdict.close("no strict read was answered while the ring was stable")


def _check_zones(verdict: Verdict, facts: Facts, operations: list[Kept], reads: list[Operation]) -> None:
    """Judge the operations of one key in one era."""
    writes: dict[Version | Operation, tuple[float, float]] = {}
    by_value: dict[str | None, Operation] = {}
    once = {
        item.value: item.version or item
        for item, is_judged, _ in operations
        if item.kind == "put" and is_judged and not facts.faults.touch(item.invoked_s, item.completed_s)
    }
    for item, is_judged, _ in operations:
        if item.kind == "get" or item.outcome == "fail":
            continue
        if item.kind == "put":
            by_value[item.value] = item
        if item.outcome == "ok" and is_judged:
            writes[item.version or item] = (item.invoked_s, item.completed_s)
    spans = []
    for read in reads:
        label: Version | Operation = once.get(read.value, read.version)
        if read.value is None:
            writes[b""] = (-inf, -inf)
        elif label not in writes:
            write = by_value.get(read.value)
            if write is None:  # It is a phantom, or its write belongs to an earlier era.
                verdict.unknown += 1
                continue
            writes[label] = (write.invoked_s, inf)
        spans.append((label, read.invoked_s, read.completed_s))
    verdict.judged += len(spans)
    for kind, one, other in conflicts(((label, *span) for label, span in writes.items()), spans):
        seen = _of_cluster(operations, one) + (_of_cluster(operations, other) if other != one else [])
        verdict.add(f"{reads[0].key}: {_CONFLICTS[kind]}", *seen)


_CONFLICTS = {
    "future": "a value was read before it was written",
    "overlap": "two values were current at once: each was written or read before the last read of the other",
    "within": "a value was written or read between two operations that saw another value",
}


def _of_cluster(operations: list[Kept], label: object) -> list[Operation]:
    """Return the operation of a label that ended first, and the one that began last."""
    found = [
        kept.operation for kept in operations
        if kept.is_judged and kept.operation.outcome == "ok"
        and label in (kept.operation.version, kept.operation)
    ]  # fmt: skip
    if not found:
        return []
    first, last = min(found, key=lambda item: item.completed_s), max(found, key=lambda item: item.invoked_s)
    return [first] if first is last else [first, last]


def check_hints(facts: Facts) -> Verdict:
    """Check that each queued hint is accounted for: delivered, redirected, expired, dropped or pending."""
    verdict = Verdict("hints-balance")
    for sample in facts.history.samples:
        if sample.hints:
            verdict.judged += 1
            queued, *others = sample.hints
            if queued != sum(others):
                counts = ", ".join(f"{name} {count}" for name, count in zip(HINT_COUNTS, sample.hints, strict=True))
                verdict.add(f"{sample.node} at {sample.at_s:.3f} s: {counts}")
    return verdict.close("no node reports its hints")


# --- membership -------------------------------------------------------------------------------------------


def check_false_deaths(facts: Facts) -> Verdict:
    """Check that each declared death has a fault that touched the member or the observer."""
    verdict = Verdict("false-deaths", judged=len(facts.run.nodes))
    for death in facts.history.deaths:
        if not any(_excuses(fault, death) for fault in facts.history.faults):
            verdict.add(
                f"{death.observer} declared {death.member} dead at {death.at_s:.3f} s, but no fault touched either"
            )
    verdict.figures = {"deaths": len(facts.history.deaths)}
    return verdict.close()


def _excuses(fault: Fault, death: Death) -> bool:
    if fault.fault == "leave":
        return False  # A node that leaves says so, so no node may be called dead because of it.
    is_near = fault.at_s <= death.at_s <= fault.until_s + DEATH_EXCUSED_S
    return is_near and (not fault.nodes or death.member in fault.nodes or death.observer in fault.nodes)


def check_rings(facts: Facts) -> Verdict:
    """Check that after the last fault all running nodes reach the same ring in time, and keep it."""
    verdict = Verdict("rings-converge")
    gone = {
        node for item in facts.history.faults if item.fault == "kill" and item.until_s == inf for node in item.nodes
    }
    last: dict[NodeId, tuple[float, str]] = {}
    equal_since_s = inf
    for sample in facts.history.samples:
        if sample.node in gone or sample.at_s < facts.healed_s:
            continue
        seen_s, _ = last.get(sample.node, (facts.healed_s, ""))
        if sample.at_s - seen_s > SAMPLE_GAP_MAX_S and sample.node in last:
            verdict.unknown += 1
        last[sample.node] = (sample.at_s, sample.digest)
        is_equal = len({digest for _, digest in last.values()}) == 1 and len(last) == len(facts.run.nodes) - len(gone)
        equal_since_s = min(equal_since_s, sample.at_s) if is_equal else inf
    if len(last) < len(facts.run.nodes) - len(gone) or verdict.unknown:
        verdict.note = "some nodes were not sampled all the time after the last fault"
        return verdict
    verdict.judged = len(last)
    took_s = equal_since_s - facts.healed_s
    verdict.figures = {"converged_s": took_s}
    if equal_since_s == inf:
        verdict.add(
            "the rings still differ at the end: "
            + ", ".join(f"{node} {digest}" for node, (_, digest) in sorted(last.items()))
        )
    elif took_s > facts.run.ring_within_s:
        verdict.add(f"rings were equal {took_s:.1f} s after the last fault, not within {facts.run.ring_within_s:g} s")
    return verdict.close()


CHECKS: tuple[Callable[[Facts], Verdict], ...] = (
    check_phantoms, check_acknowledged_lost, check_stale_reads, check_read_your_writes, check_monotonic_reads,
    check_resurrections, check_atomic, check_versions, check_converged, check_rings, check_false_deaths, check_hints,
)  # fmt: skip


def is_enough_served(operations: int, served: int, served_least: int = SERVED_LEAST) -> bool:
    """Return whether so many acknowledged operations can show anything."""
    return served >= max(served_least, SERVED_SHARE_LEAST * operations)


@dataclass(slots=True)
class Report:
    """All verdicts about one history."""

    verdicts: list[Verdict]
    operations: int
    served: int
    """Number of acknowledged operations."""
    served_least: int = SERVED_LEAST
    """Lower for a workload that sends few operations on purpose."""

    @property
    def is_served(self) -> bool:
        """Whether the run served enough operations to show anything."""
        return is_enough_served(self.operations, self.served, self.served_least)

    @property
    def red(self) -> list[Verdict]:
        """Return the verdicts on broken promises."""
        return [verdict for verdict in self.verdicts if verdict.colour == "red"]

    def verdict(self, name: str) -> Verdict:
        """Return the verdict of the check with this name."""
        return next(verdict for verdict in self.verdicts if verdict.name == name)


def check(history: History) -> Report:
    """Run all checks on a history."""
    facts = Facts(history)
    served = sum(item.outcome == "ok" for item in history.operations)
    report = Report([judge(facts) for judge in CHECKS], len(history.operations), served)
    if not report.is_served:
        for verdict in report.verdicts:
            if verdict.colour == "green":
                verdict.colour, verdict.note = "unknown", f"{served} of {report.operations} operations were served"
    return report
