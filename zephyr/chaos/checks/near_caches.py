"""Judges the copies that tracking clients have kept, by guarantee 11 and by the watermarks of change streams.

It knows only what clients see: when a request began and ended, its value and its version, and when a copy was dropped.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Literal

from zephyr.chaos.checks.history import Fault
from zephyr.chaos.checks.verdicts import Verdict
from zephyr.protocol.model import NodeId, Version

TOLD_WITHIN_S = 3.0
REMOVED_WITHIN_S = 21.0
"""BCAST hears of an expiry only when an owner removes the value (docs/redis-reference.md#client-tracking)."""
AGE_SLACK_S = 0.2
"""The maximum age is enforced at the next tick, and the reply may have waited."""


@dataclass(eq=False)
class Change:
    """A write, a deletion or a flush."""

    kind: Literal["write", "deletion", "flush"]
    key: bytes
    """For a flush, the prefix."""
    invoked_s: float
    is_strict: bool = True
    ttl_s: float = inf
    acknowledged_s: float = inf
    version: Version = b""

    def __str__(self) -> str:
        """Name it in a violation."""
        return f"the {self.kind} of {self.invoked_s:.3f} to {self.acknowledged_s:.3f}"


@dataclass(eq=False)
class Copy:
    """What a client has kept of one read."""

    client: str
    node_id: NodeId
    key: bytes
    invoked_s: float
    read_s: float
    """When its node had the outcome."""
    stored_s: float
    is_miss: bool
    source: Change | None
    """The write that has made its value, if the value tells."""
    version: Version
    """Empty if unknown."""
    is_broadcast: bool
    dropped_s: float = inf
    watermark_s: float = -inf
    """The latest watermark of a change stream that it has survived."""

    def __str__(self) -> str:
        """Name it in a violation."""
        return f"the copy of {self.key!r} that {self.client} read at {self.node_id} from {self.invoked_s:.3f} on"


def check_near_caches(
    copies: Sequence[Copy], changes: Sequence[Change], faults: Sequence[Fault], *, max_age_s: float, evicts: bool
) -> list[Verdict]:
    """Return the verdicts. Each copy is judged by its age, and so is all that the guarantee leaves out."""
    told, expired, aged = verdicts = [Verdict(name) for name in ("told of changes", "told of expiry", "maximum age")]
    by_key = _changes_by_key(copies, changes)
    for copy in copies:
        pauses = sorted(
            (item.at_s, item.until_s) for item in faults if item.fault == "pause" and copy.node_id in item.nodes
        )
        _judge(aged, copy, copy.stored_s, max_age_s + AGE_SLACK_S, pauses, "its maximum age")
        if (source := copy.source) is not None and (ended_s := source.acknowledged_s + source.ttl_s) < inf:
            within_s = TOLD_WITHIN_S + REMOVED_WITHIN_S * copy.is_broadcast
            _judge(expired, copy, ended_s, within_s, pauses, f"the TTL of {source}")
        for change in by_key[copy.key]:
            if not (
                change.is_strict and copy.invoked_s < change.acknowledged_s < inf and change.invoked_s < copy.dropped_s
            ):
                continue
            if _outdates(change, copy, by_key[copy.key], evicts=evicts):
                _judge(told, copy, change.acknowledged_s, TOLD_WITHIN_S, pauses, str(change))
    return [verdict.close() for verdict in verdicts]


def check_watermarks(copies: Sequence[Copy], changes: Sequence[Change], *, evicts: bool) -> Verdict:
    """Judge the copies of change streams: none survives a watermark that follows a change which outdates it."""
    verdict, by_key = Verdict("watermark"), _changes_by_key(copies, changes)
    for copy in copies:
        for change in by_key[copy.key]:
            if not (change.is_strict and copy.invoked_s < change.acknowledged_s < inf):
                continue
            if change.invoked_s < copy.dropped_s and _outdates(change, copy, by_key[copy.key], evicts=evicts):
                verdict.judged += 1
                if change.acknowledged_s < copy.watermark_s:
                    verdict.add(f"{copy} outlived {change}, and the watermark {copy.watermark_s:.3f}")
    return verdict.close()


def _changes_by_key(copies: Sequence[Copy], changes: Sequence[Change]) -> dict[bytes, list[Change]]:
    return {
        key: [item for item in changes if (key.startswith(item.key) if item.kind == "flush" else item.key == key)]
        for key in {copy.key for copy in copies}
    }


def _outdates(change: Change, copy: Copy, others: list[Change], *, evicts: bool) -> bool:
    """Return whether a change, which was acknowledged after a read began, is certainly not in its result."""
    is_later = change.invoked_s > copy.read_s
    if change.kind == "flush":
        source = copy.source
        return not copy.is_miss and (is_later or (source is not None and source.acknowledged_s < change.invoked_s))
    if not copy.is_miss:
        return is_later or (change is not copy.source and b"" < copy.version < change.version)
    if change.kind == "deletion" or is_later:
        return change.kind == "write"
    removals = [other for other in others if other.kind != "write" or other.ttl_s < inf]
    may_follow = [
        other for other in removals if other.invoked_s < copy.read_s and other.acknowledged_s > change.invoked_s
    ]
    return not (evicts or may_follow)


def _judge(  # noqa: PLR0917
    verdict: Verdict, copy: Copy, since_s: float, within_s: float, pauses: list[tuple[float, float]], cause: str
) -> None:
    """A node that is paused tells nobody, so that time does not count."""
    since_s = max(since_s, copy.stored_s)
    due_s = since_s + within_s
    for at_s, until_s in pauses:
        if at_s <= due_s and until_s > since_s:
            due_s += until_s - max(at_s, since_s)
    verdict.judged += 1
    if copy.dropped_s > due_s:
        verdict.add(f"{copy} outlived {cause}, until {copy.dropped_s:.3f}")
