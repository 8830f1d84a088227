"""Reports of lost data: their content, how they merge, and their encoding.

Each owner finds only the losses of its own slots (`zephyr.replication.loss`). `merge_reports` joins these findings into
one report for each incident. Neither their order nor a repetition changes the result, so all members come to the same
reports without a coordinator.

A set of slots is an integer with one bit for each slot.
"""

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from msgpack import Timestamp
from msgspec import DecodeError, Meta, Struct, ValidationError, msgpack

from zephyr.config import MEMBERS_MAX, SLOTS
from zephyr.protocol.limits import FRAME_OVERHEAD_BYTES, PAGE_RANGES_MAX, RING_RECORD_BYTES_MAX, SHARED_BYTES_MAX
from zephyr.protocol.member import Id
from zephyr.protocol.model import NodeId

ALL_SLOTS: Final = int.from_bytes(b"\xff" * (SLOTS // 8))
RETENTION_MS: Final = 24 * 3600 * 1000
INCIDENT_GAP_MS: Final = 30_000
"""Findings that are at most this far apart belong to one incident. Nodes that die together are not removed together."""
REPORTS_MAX: Final = 8
"""Beyond this number, the oldest reports become one."""
NODES_NAMED_MAX: Final = 5
"""Limit of the ids in a summary."""
REPORT_BYTES_MAX: Final = 3 * SLOTS // 8 + 66 * MEMBERS_MAX + 64
assert REPORT_BYTES_MAX + PAGE_RANGES_MAX <= FRAME_OVERHEAD_BYTES // 2, "a page of rebalancing carries one report"
_COMPLETENESS_BYTES_MAX: Final = SLOTS + 66 * MEMBERS_MAX
"""What a state file says of its copies: a byte for each slot, and the members that are gone."""
assert REPORTS_MAX * REPORT_BYTES_MAX + _COMPLETENESS_BYTES_MAX + RING_RECORD_BYTES_MAX < SHARED_BYTES_MAX, (
    "a file's header"
)


class LossReport(Struct, frozen=True):
    """One incident of data loss: when it was found, which owners were missing, and which slots it affects."""

    first_unix_ms: int
    last_unix_ms: int
    """Times of the first and the last finding."""
    nodes: tuple[NodeId, ...]
    """The owners whose copies were missing, sorted. Empty if all members had left before any current one started."""
    affected: int
    """The slots that had too few copies left to be sure of every acknowledged write."""
    emptied: int = 0
    """The affected slots of which no copy was found."""
    survived: int = 0
    """The `emptied` slots of which another node has turned out to have a copy."""
    heard_unix_ms: int = 0
    """When the first of the `nodes` was last heard before that. 0 if no member knows."""

    @property
    def lost(self) -> int:
        """The slots that lost all their copies."""
        return self.emptied & ~self.survived

    @property
    def at_risk(self) -> int:
        """The other slots that may have lost acknowledged writes."""
        return self.affected & ~self.lost

    def is_current(self, now_unix_ms: int) -> bool:
        """Return whether the report is not yet forgotten."""
        return abs(now_unix_ms - self.last_unix_ms) < RETENTION_MS

    def state_of(self, slot: int) -> Literal["lost", "at-risk", ""]:
        """Return how a slot is affected."""
        return "lost" if self.lost >> slot & 1 else "at-risk" if self.affected >> slot & 1 else ""

    def summary(self) -> str:
        """Return a one-sentence summary. Health, the log, `zephyr explain` and `/debug` all show it."""
        first, last = _moment(self.first_unix_ms), _moment(self.last_unix_ms)
        is_brief = self.last_unix_ms - self.first_unix_ms <= INCIDENT_GAP_MS
        when = f"at {first}" if is_brief else f"between {first} and {last}"
        cause = f"with {_listed(self.nodes)}" if self.nodes else "after all nodes had stopped"
        risk = "may have lost acknowledged writes"
        heard = f" (last heard at {_moment(self.heard_unix_ms)})" if self.heard_unix_ms else ""
        if not self.lost:
            return f"Data may have been lost {cause}{heard} {when}: {_percent(self.at_risk)} of the slots {risk}"
        more = f", and another {_percent(self.at_risk)} {risk}" if self.at_risk else ""
        return f"Data was lost {cause}{heard} {when}: {_percent(self.lost)} of the slots lost all their copies{more}"


def slot_set(slots: Iterable[int]) -> int:
    """Return the set of these slots."""
    bits = bytearray(SLOTS // 8)
    for slot in slots:
        bits[slot >> 3] |= 1 << (slot & 7)
    return int.from_bytes(bits, "little")


def as_bits(slots: int) -> bytes:
    """Return a set as bytes: a bit for each slot, or no bytes if it is empty."""
    return slots.to_bytes(SLOTS // 8, "little") if slots else b""


def slot_share(slots: int) -> float:
    """Return the size of a set as a share of all slots."""
    return slots.bit_count() / SLOTS


def merge_reports(reports: Iterable[LossReport], now_unix_ms: int) -> tuple[LossReport, ...]:
    """Return one report for each incident that is not yet forgotten, the oldest first."""
    current = [item for item in reports if item.is_current(now_unix_ms)]
    merged: list[LossReport] = []
    for report in sorted(current, key=lambda item: item.first_unix_ms):
        if merged and report.first_unix_ms <= merged[-1].last_unix_ms + INCIDENT_GAP_MS:
            merged[-1] = _joined(merged[-1], report)
        else:
            merged.append(report)
    while len(merged) > REPORTS_MAX:
        merged[:2] = [_joined(*merged[:2])]
    return tuple(merged)


def _joined(one: LossReport, other: LossReport) -> LossReport:
    """Return the union. A later finding voids `survived`, because that owner may have died since."""
    last_ms = max(one.last_unix_ms, other.last_unix_ms)
    survived = [item.survived if item.last_unix_ms == last_ms else 0 for item in (one, other)]
    return LossReport(
        min(one.first_unix_ms, other.first_unix_ms),
        last_ms,
        tuple(sorted({*one.nodes, *other.nodes})[:MEMBERS_MAX]),
        one.affected | other.affected,
        one.emptied | other.emptied,
        survived[0] | survived[1],
        min([item.heard_unix_ms for item in (one, other) if item.heard_unix_ms], default=0),
    )


def _moment(unix_ms: int) -> str:
    return f"{Timestamp(unix_ms // 1000).to_datetime():%Y-%m-%d %H:%M:%S} UTC"


def _listed(nodes: tuple[NodeId, ...]) -> str:
    rest = len(nodes) - NODES_NAMED_MAX
    *others, last = (*nodes[:NODES_NAMED_MAX], f"{rest} more") if rest > 0 else nodes
    return f"{', '.join(others)} and {last}" if others else last


def _percent(slots: int) -> str:
    """Return a share in two digits. Only all slots are 100%."""
    share = slot_share(slots)
    return "100%" if share == 1 else f"{min(100 * share, 99):.2g}%"


# --- bytes, for peers and state files -----------------------------------------------------------------------

_UnixMs = Annotated[int, Meta(ge=0, lt=1 << 47)]
_Slots = Annotated[bytes, Meta(max_length=SLOTS // 8)]


class _PackedReport(Struct, array_like=True):
    first_unix_ms: _UnixMs
    last_unix_ms: _UnixMs
    nodes: Annotated[tuple[Id, ...], Meta(max_length=MEMBERS_MAX)]
    slot_sets: tuple[_Slots, _Slots, _Slots]
    heard_unix_ms: _UnixMs = 0


_decode = msgpack.Decoder(Annotated[list[_PackedReport], Meta(max_length=REPORTS_MAX)]).decode


def pack_reports(reports: Iterable[LossReport]) -> bytes:
    """Return reports as msgpack; no bytes for none."""
    packed = [_fields(item) for item in reports]
    return msgpack.encode(packed) if packed else b""


def _fields(report: LossReport) -> tuple[object, ...]:
    """Return the fields of a `_PackedReport`. Cluster version 10 lacks the last one, and msgspec would not omit it."""
    slot_sets = _bytes(report.affected), _bytes(report.emptied), _bytes(report.survived)
    fields = report.first_unix_ms, report.last_unix_ms, report.nodes, slot_sets
    return (*fields, report.heard_unix_ms) if report.heard_unix_ms else fields


def unpack_reports(data: bytes) -> list[LossReport]:
    """Read what `pack_reports` wrote. Raises ValidationError."""
    try:
        packed: list[_PackedReport] = _decode(data) if data else []
    except (DecodeError, ValueError, RecursionError) as error:
        raise ValidationError(f"reports of lost data: {error}") from None
    if any(item.first_unix_ms > item.last_unix_ms for item in packed):
        raise ValidationError("a report of lost data that ends before it begins")
    return [_unpacked(item) for item in packed]


def _unpacked(item: _PackedReport) -> LossReport:
    affected, emptied, survived = map(int.from_bytes, item.slot_sets)
    return LossReport(
        item.first_unix_ms, item.last_unix_ms, item.nodes, affected, emptied, survived, item.heard_unix_ms
    )


def _bytes(slots: int) -> bytes:
    return slots.to_bytes((slots.bit_length() + 7) // 8)
