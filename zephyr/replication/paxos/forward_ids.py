"""Forwards: their ids, and the receipts that an accept carries for them (docs/internals/write-protocol.md#takeover).

A *forward* is one attempt of a coordinator to hand an update to the owner that will propose it. It names its
*witnesses*: the other owners that the coordinator can reach. Its id has 16 bytes, and the ids of one series rise:

    0..8    48 bits of the coordinator's wall clock in unix ms, and a counter
    8..16   the series. Each process has its own, and begins another if its clock is set back

The receipts of an accept are one string of bytes. Each has an id, a length in two bytes, and the update's reply.
"""

from typing import Final

from zephyr.protocol.limits import FRAME_OVERHEAD_BYTES, PAYLOAD_BYTES_MAX
from zephyr.protocol.model import Instant, NodeId, Outcome
from zephyr.replication.paxos.queue import QUEUED_UPDATES_MAX, QueuedUpdate
from zephyr.store.record import node_tag
from zephyr.updates.codec import pack_outcome

ID_BYTES: Final = 16
SERIES_AT: Final = 8
REPLY_AT: Final = ID_BYTES + 2
REPLY_BYTES_MAX: Final = 16 << 10
REPLIES_BYTES_MAX: Final = 128 << 10
"""Limits of one reply, and of all in an accept. Beyond them, a receipt has only its id."""
assert QUEUED_UPDATES_MAX * REPLY_AT <= FRAME_OVERHEAD_BYTES // 2, "the ids fit beside any record"


class ForwardIds:
    """Makes the ids of one coordinator's forwards."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._series = b""
        self._last = 0

    def next(self, now: Instant) -> bytes:
        """Return an id that no forward has had."""
        if not self._series or now.unix_ms < self._last >> 16:
            self._series = node_tag(f"{self._node_id} {self._series.hex()} {now.unix_ms} {now.monotonic_s}")
            self._last = 0
        self._last = max(self._last + 1, now.unix_ms << 16)
        return self._last.to_bytes(SERIES_AT, "big") + self._series


class Receipts:
    """The receipts of a proposal, and the nodes that are witnesses of all its forwards."""

    def __init__(self, packed: bytes, witnesses: tuple[NodeId, ...]) -> None:
        self.packed = packed
        self.witnesses = witnesses


def receipts_of(batch: list[QueuedUpdate], outcomes: list[Outcome], record: bytes) -> Receipts | None:
    """Return the receipts of a batch, or None if it has no forward."""
    parts: list[bytes] = []
    witnesses: tuple[NodeId, ...] = ()
    room_bytes = min(REPLIES_BYTES_MAX, PAYLOAD_BYTES_MAX - len(record))
    for at, update in enumerate(batch):
        if not update.forward_id:
            continue
        if not parts:
            witnesses = update.witnesses
        elif update.witnesses != witnesses:
            witnesses = tuple([witness for witness in witnesses if witness in update.witnesses])
        reply = pack_outcome(outcomes[at], min(REPLY_BYTES_MAX, room_bytes))
        room_bytes -= len(reply)
        parts.append(update.forward_id + len(reply).to_bytes(2, "big") + reply)
    return Receipts(b"".join(parts), witnesses) if parts else None


def split_receipts(packed: bytes) -> list[bytes] | None:
    """Return each receipt of an accept, or None if they are malformed."""
    receipts: list[bytes] = []
    at = 0
    while at + REPLY_AT <= len(packed) and len(receipts) < QUEUED_UPDATES_MAX:
        end = at + REPLY_AT + (packed[at + ID_BYTES] << 8 | packed[at + ID_BYTES + 1])
        receipts.append(packed[at:end])
        at = end
    return receipts if at == len(packed) else None


def split_ids(packed: bytes) -> set[bytes]:
    """Return the ids in a refusal."""
    return {packed[at : at + ID_BYTES] for at in range(0, len(packed), ID_BYTES)}
