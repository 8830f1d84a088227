"""Checks of the data plane, which judge reads, writes and copies by their versions. `facts` explains their terms.

*Absences.* A key may be absent because it was deleted or has expired. A read that finds nothing is right if such a
reason is at least as new as the version that it should have found. If the version of a delete is unknown, the clocks
bound it.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate
from math import inf
from typing import NamedTuple

from zephyr.chaos.checks.atomicity import conflicts
from zephyr.chaos.checks.facts import Facts, Kept
from zephyr.chaos.checks.history import HINT_COUNTS, Holding, Operation
from zephyr.chaos.checks.verdicts import Verdict
from zephyr.protocol.model import NodeId, Version
from zephyr.store.record import version_unix_ms

EXPIRED_GRACE_S = 0.5
"""Time for which a value may still be read after its deadline. The promises allow this much clock skew."""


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
            existing = floors.get((step.who, step.era))
            if existing is None or step.version > existing.version:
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
            if bisect_right(facts.eras_s, item.invoked_s) == len(facts.eras_s) and key not in facts.spoiled_s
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
    verdict, eras_s = Verdict("monotonic-reads"), facts.read_eras_s()
    for operations in facts.by_key.values():
        absences = None if facts.may_miss else _Absences(facts, operations)
        reads = [
            kept._replace(era=bisect_right(eras_s, kept.operation.completed_s))
            for kept in _judged_reads(verdict, facts, operations)
        ]
        raised = [
            _Raise(read.completed_s, read.process, era, read.version, read)
            for read, _, era in reads
            if read.value is not None and facts.binds_later_reads(read)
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
            if item.kind == "delete" and item.outcome == "ok" and facts.is_strict(item) and not item.is_sloppy
        ]
        deletes.sort(key=lambda item: item.at_s)
        reads = [
            kept for kept in _reads(operations) if facts.is_strict(kept.operation) and kept.operation.value is not None
        ]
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
                existing = floors.get(raised[at].era)
                if existing is None or raised[at].version > existing.version:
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
            if not facts.binds_later_reads(kept.operation):
                verdict.unknown += 1
            elif kept.operation.value is not None or (is_absence_first and kept.era == 0):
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
