"""The witness: an acceptor that keeps a receipt for each forward in an accept, and refuses fenced forwards.

No copy of a proposal exists before a witness has its receipts. So a forward that all its witnesses have fenced has had
no effect, and never will (`zephyr.replication.paxos.takeover`).

A receipt is a *vote* if the proposer may count the reply towards its quorum. An entry of the table has the ballot, the
version of the ring under which the witness has voted or else `NO_RING`, and the reply.

The table is kept only in memory. So a new process treats all forwards from before its start as forgotten.
"""

from typing import Final

from zephyr.protocol.calls import Services
from zephyr.protocol.model import NO_RING, Instant, RingVersion, Version
from zephyr.protocol.operations.refusals import Refusal, bad_request
from zephyr.protocol.operations.single_keys import Written
from zephyr.protocol.operations.updates import AcceptDifference, AcceptWithReceipts, Fence, FenceReply
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import JobContext
from zephyr.replication.paxos.difference import patched
from zephyr.replication.paxos.forward_ids import ID_BYTES, REPLY_AT, split_receipts
from zephyr.replication.paxos.receipts import FENCED, ReceiptTable
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, version_after, version_is_of_update

_RING_END: Final = VERSION_BYTES + len(NO_RING)


class Witness:
    """Serves accepts with receipts, and fences."""

    def __init__(self, context: JobContext) -> None:
        self.table = ReceiptTable(context.ledger.accounts["receipts"], context.settings.request_timeout)
        self._replica = context.replica
        self._started = context.replica.started
        self._first_id = version_after(self._started.unix_ms)

    def register(self, services: Services) -> None:
        """Register the operations."""
        services.add(AcceptWithReceipts, self.serve_accept)
        services.add(AcceptDifference, self.serve_difference)
        services.add(Fence, self.serve_fence)

    def serve_accept(self, request: AcceptWithReceipts, version: RingVersion, now: Instant) -> Written | Refusal:
        """Refuse a proposal with a fenced forward, before any promise. Otherwise let the replica answer."""
        receipts, record = split_receipts(request.receipts), request.record
        if receipts is None or len(version) != len(NO_RING):
            return bad_request("not a list of receipts")
        if fenced := self._fenced_ids(receipts, now):
            return Refusal(Status.FENCED, (fenced,))
        if mark := request.mark:
            reply = self._replica.accept_fast(request.key, record, version, now, base=request.base, base_mark=mark)
        else:
            reply = self._replica.accept(request.key, record, version, now)
        ballot = record[:VERSION_BYTES]
        if type(reply) is not Written:
            if isinstance(reply, Refusal) and reply.status == Status.NO_BODY:
                self._keep(receipts, ballot + NO_RING, now)
        elif reply.applied:
            self._keep(receipts, ballot + version, now)
        elif reply.newest <= ballot:
            self._keep(receipts, ballot + NO_RING, now)
        elif not mark and not version_is_of_update(reply.newest):
            self._keep(receipts, ballot + version, now)  # The proposer counts a newer plain write as a vote.
        return reply

    def serve_difference(self, request: AcceptDifference, version: RingVersion, now: Instant) -> Written | Refusal:
        """Make the record from this replica's own, and serve the accept as if that record had arrived."""
        replica, key, base, mark = self._replica, request.key, request.base, request.mark
        record = patched(replica.store.stored(key_slot(key), key) or b"", request.difference)
        if not record:
            return Refusal(Status.NO_BASE)
        if request.receipts:
            return self.serve_accept(AcceptWithReceipts(key, record, base, mark, request.receipts), version, now)
        if mark:
            return replica.accept_fast(key, record, version, now, base=base, base_mark=mark)
        return replica.accept(key, record, version, now)

    def keep_own(self, packed: bytes, ballot: Version, now: Instant) -> bytes:
        """Witness a proposal of this node, to which another has passed its forwards. Return the fenced ids instead."""
        receipts = split_receipts(packed)
        assert receipts is not None
        fenced = self._fenced_ids(receipts, now)
        if not fenced:
            self._keep(receipts, ballot + NO_RING, now)
        return fenced

    def serve_fence(self, request: Fence, _version: RingVersion, now: Instant) -> FenceReply:
        """Return the receipt of a forward, or fence it. Any ring's members remember what they have seen."""
        forward_id = request.forward_id
        entry = self.table.get(forward_id)
        if entry is None:
            if self.table.may_be_forgotten(forward_id) or self._predates_start(forward_id, now):
                return FenceReply(is_fenced=False)
            self.table.fence(forward_id, now)
        if entry is None or entry == FENCED:
            return FenceReply(is_fenced=True)
        return FenceReply(entry[_RING_END:], entry[:VERSION_BYTES], entry[VERSION_BYTES:_RING_END])

    def _fenced_ids(self, receipts: list[bytes], now: Instant) -> bytes:
        fenced = b""
        for receipt in receipts:
            forward_id = receipt[:ID_BYTES]
            if self.table.may_be_fenced(forward_id) or self._predates_start(forward_id, now):
                fenced += forward_id
        return fenced

    def _keep(self, receipts: list[bytes], header: bytes, now: Instant) -> None:
        for receipt in receipts:
            self.table.add(receipt[:ID_BYTES], header + receipt[REPLY_AT:], now)

    def _predates_start(self, forward_id: bytes, now: Instant) -> bool:
        """Date the start by today's clock too, because the clock may have been far ahead then."""
        if forward_id >= self._first_id:
            return False
        uptime_ms = int((now.monotonic_s - self._started.monotonic_s) * 1000)
        return forward_id < version_after(max(0, now.unix_ms - uptime_ms))
