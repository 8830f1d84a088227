"""The exchange of the ring's record between peers: for nodes without contact to etcd, and for clusters without etcd.

`Exchange` decides which peers this node asks for a newer record. It asks each peer once after a new connection, because
either side may have been cut off. After that, it asks a peer that shows a higher version. The peer shows its version in
answers to gossip, or when it refuses a request because of its ring.

    RING request   (record,) or (): the caller's own record, if the caller has just made it
    reply          (record,) or (): the callee's record, if it is newer than the version in the request's header

`zephyr.membership.trust` decides whether a record belongs to this cluster.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from zephyr.protocol.events import CONTROL_CALL_ID_MIN, Effect, PeerAnswered, SendPeer
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.peer import Operation, Status
from zephyr.ring.record import NewerRecordError, RingRecord, decode_record, version_of

CALL_TIMEOUT_S = 2.0
CALLS_MAX = 16
"""Limit of peers that are asked at the same time. The others wait."""


class Exchange:
    """The peers that this node has to ask for their record, and the calls under way."""

    def __init__(self) -> None:
        self.newer: NewerRecordError | None = None
        """Set once a peer has sent a record of a newer release."""
        self._wanted: dict[NodeId, None] = {}
        """Peers to ask, in this order."""
        self._calls: dict[int, tuple[NodeId, float]] = {}
        """Calls under way -> (peer, monotonic second at which this node gives up)."""
        self._last_call_id = CONTROL_CALL_ID_MIN

    @property
    def is_asking(self) -> bool:
        """Whether a peer has not yet answered which record it knows."""
        return bool(self._wanted or self._calls)

    def ask(self, node_id: NodeId) -> None:
        """Ask a peer soon, because it may have a newer record."""
        if all(node_id != asked for asked, _ in self._calls.values()):
            self._wanted[node_id] = None

    def poll(self, connected: dict[NodeId, bool], now: Instant) -> list[Effect]:
        """Ask the next peers. Forget those without a connection, because a new connection causes a question anyway."""
        effects: list[Effect] = []
        if self._calls:  # A silent peer does not end its call.
            self._calls = {key: call for key, call in self._calls.items() if now.monotonic_s < call[1]}
        while self._wanted and len(self._calls) < CALLS_MAX:
            node_id = next(iter(self._wanted))
            del self._wanted[node_id]
            if connected.get(node_id):
                effects.append(self._call(node_id, (), now))
        return effects

    def tell(self, record: RingRecord, node_ids: Iterable[NodeId], now: Instant) -> list[Effect]:
        """Send peers a record that this node has made."""
        return [self._call(node_id, (record.text,), now) for node_id in node_ids]

    def _call(self, node_id: NodeId, arguments: tuple[bytes, ...], now: Instant) -> Effect:
        self._last_call_id += 1
        until_s = now.monotonic_s + CALL_TIMEOUT_S
        self._calls[self._last_call_id] = node_id, until_s
        return SendPeer(node_id, self._last_call_id, Operation.RING, arguments, until_s)

    def on_answered(self, event: PeerAnswered) -> RingRecord | None:
        """Return the record that a peer sent, or None. A failed call counts as none, like an answer of another form."""
        known = self._calls.pop(event.call_id, None) is not None
        return self._decoded(event.payload) if known and event.status == Status.OK else None

    def serve(
        self, arguments: tuple[Any, ...], version: RingVersion, record: RingRecord | None
    ) -> tuple[tuple[int, tuple[Any, ...]], RingRecord | None]:
        """Answer a peer, and return (status and payload, the record that the peer sent).

        `version` is that of the peer's ring. `record` is this node's record.
        """
        told = self._decoded(arguments)
        if arguments and told is None:
            return (Status.BAD_REQUEST, ("a ring's record",)), None
        is_newer = record is not None and record.version > max(version, version_of(told))
        return (Status.OK, (record.text,) if is_newer and record is not None else ()), told

    def _decoded(self, payload: tuple[Any, ...]) -> RingRecord | None:
        match payload:
            case (bytes(text),):
                try:
                    return decode_record(text)
                except NewerRecordError as error:
                    self.newer = error
                    return None
                except ValueError:
                    return None
            case _:
                return None
