"""Exchanges the ring record between peers, for nodes that cannot reach etcd and for clusters without etcd.

`RingRecordExchange` decides which peers this node asks for a newer record. It asks each peer once after a new
connection, because either side may have been cut off. After that, it asks a peer that shows a higher version. The peer
shows its version in gossip acks, or when it refuses a request because of its ring.

`zephyr.membership.trust` decides whether a record belongs to this cluster.
"""

from collections.abc import Iterable

from zephyr.protocol.calls import Calls, OnAnswered
from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations.cluster import RingText
from zephyr.protocol.operations.refusals import Refusal, bad_request, reply_of
from zephyr.ring.record import NewerRecordError, RingRecord, decode_record, version_of

CALL_TIMEOUT_S = 2.0
CALLS_MAX = 16
"""Limit of peers that are asked at the same time. The others wait."""


class RingRecordExchange:
    """Fetches newer ring records from peers, sends out this node's records, and serves the requests of peers."""

    def __init__(self, calls: Calls, on_answered: OnAnswered) -> None:
        """`on_answered` must pass its event to the method of that name, and use the record."""
        self.newer: NewerRecordError | None = None
        """Set once a peer has sent a record of a newer release."""
        self._wanted: dict[NodeId, None] = {}
        """Peers to ask, in this order."""
        self._calls: dict[int, tuple[NodeId, float]] = {}
        """Calls under way -> (peer, monotonic second at which this node gives up)."""
        self._latest: RingRecord | None = None
        """The record that was decoded last. A node that joins gets the same one from all members."""
        self._table = calls
        self._on_answered = on_answered

    @property
    def is_asking(self) -> bool:
        """Whether a peer has not yet answered which record it knows."""
        return bool(self._wanted or self._calls)

    def ask(self, node_id: NodeId) -> None:
        """Ask a peer soon, because it may have a newer record."""
        if all(node_id != asked for asked, _ in self._calls.values()):
            self._wanted[node_id] = None

    def poll(self, connected: dict[NodeId, bool], now: Instant) -> list[Effect]:
        """Ask the next peers. Forget those without a connection, because a new connection causes a request anyway."""
        effects: list[Effect] = []
        if self._calls:  # A silent peer does not end its call.
            self._calls = {key: call for key, call in self._calls.items() if now.monotonic_s < call[1]}
        while self._wanted and len(self._calls) < CALLS_MAX:
            node_id = next(iter(self._wanted))
            del self._wanted[node_id]
            if connected.get(node_id):
                effects.append(self._call(node_id, RingText(), now))
        return effects

    def tell(self, record: RingRecord, node_ids: Iterable[NodeId], now: Instant) -> list[Effect]:
        """Send peers a record that this node has made."""
        return [self._call(node_id, RingText(record.text), now) for node_id in node_ids]

    def _call(self, node_id: NodeId, request: RingText, now: Instant) -> Effect:
        call = self._table.open(node_id, request, now.monotonic_s + CALL_TIMEOUT_S, self._on_answered)
        self._calls[call.call_id] = node_id, call.deadline_s
        return call

    def on_answered(self, event: PeerAnswered) -> RingRecord | None:
        """Return the record that a peer sent, or None. A failed call or a reply of another type gives None."""
        known = self._calls.pop(event.call_id, None) is not None
        reply = reply_of(event, RingText)
        return self._decoded(reply.text) if known and isinstance(reply, RingText) else None

    def serve(
        self, request: RingText, version: RingVersion, record: RingRecord | None
    ) -> tuple[RingText | Refusal, RingRecord | None]:
        """Answer a peer, and return (the reply, the record that the peer sent).

        `version` is that of the peer's ring. `record` is this node's record.
        """
        received = self._decoded(request.text)
        if request.text and received is None:
            return bad_request("a ring record"), None
        is_newer = record is not None and record.version > max(version, version_of(received))
        return RingText(record.text if is_newer and record is not None else b""), received

    def _decoded(self, text: bytes) -> RingRecord | None:
        if not text:
            return None
        try:
            if self._latest is None or self._latest.text != text:
                self._latest = decode_record(text)
        except NewerRecordError as error:
            self.newer = error
            return None
        except ValueError:
            return None
        return self._latest
