"""Receives the streams of peers. Sequence numbers reveal duplicates and gaps."""

from functools import partial
from math import inf
from typing import Final

from zephyr.protocol.calls import Later
from zephyr.protocol.model import NodeId
from zephyr.protocol.operations.pubsub import Head, PassPublications, Receivers
from zephyr.pubsub.deliveries import Deliveries, Delivery
from zephyr.pubsub.peers import QUIET_S, REPORTED_S, SILENCE_S, Peers, age_ms
from zephyr.pubsub.subscribers import Subscribers

STREAMS_MAX: Final = 1024
"""Limit of the processes whose last message a node remembers: several for each member of the largest ring."""


class Inbox:
    """Accepts each peer's messages once and in order, and remembers the head (last message) of each stream."""

    def __init__(self, peers: Peers, subscribers: Subscribers, deliveries: Deliveries, now_s: float) -> None:
        self._peers = peers
        self._subscribers = subscribers
        self._deliveries = deliveries
        self._delivering: set[str] = set()
        """The streams with a message that waits in `_deliveries`. That message does not count as arrived yet."""
        self._heads: dict[str, tuple[int, float]] = {}
        """Stream -> the number of its last message, and when that arrived. The most recent comes last."""
        self._wanted_until_s = -inf
        self._promised_s: dict[NodeId, float] = {}
        """Peer -> when it was last told that nobody subscribes."""
        self._started_s = now_s

    def head(self, stream: str) -> int:
        """Return the number of the last message of a stream that has arrived."""
        return self._heads[stream][0] if stream in self._heads else 0

    def recent_heads(self, now_s: float) -> list[Head]:
        """Return the heads of the streams that have advanced within `REPORTED_S`."""
        since_s = now_s - REPORTED_S
        return [(stream, head, age_ms(at_s, now_s)) for stream, (head, at_s) in self._heads.items() if at_s > since_s]

    def receive(self, request: PassPublications, now_s: float) -> Receivers | Later[int]:
        """Deliver the new messages, up to the first that outlasts the turn. The sender has to offer the rest again."""
        if request.stream in self._delivering or len(self._delivering) >= STREAMS_MAX:
            return Receivers((), is_quiet=False)
        head = self.head(request.stream)
        if request.first > head + 1:
            self._subscribers.missed(now_s - request.previous_age_ms / 1000, f"messages of {request.node_id} are lost")
        counts: list[int] = []
        for publication in request.publications:
            result = self._deliveries.deliver(publication, now_s) if request.first + len(counts) > head else 0
            if isinstance(result, Delivery):
                reply_id = self._peers.calls.next_id()
                result.on_done = partial(self._on_delivered, request, counts, reply_id)
                self._delivering.add(request.stream)
                return Later(reply_id)
            counts.append(result)
        return self._take(request, counts, now_s)

    @property
    def is_delivering(self) -> bool:
        """Whether a peer waits for a reply that will acknowledge a message."""
        return len(self._delivering) > 0

    def _on_delivered(
        self, request: PassPublications, counts: list[int], reply_id: int, count: int, now_s: float
    ) -> None:
        self._delivering.remove(request.stream)
        self._peers.answer(reply_id, self._take(request, [*counts, count], now_s))

    def _take(self, request: PassPublications, counts: list[int], now_s: float) -> Receivers:
        """Note that the first messages of a request have arrived: one for each count."""
        last = request.first + len(counts) - 1
        if last > self.head(request.stream):
            self._heads.pop(request.stream, None)
            self._heads[request.stream] = last, now_s
            if len(self._heads) > STREAMS_MAX:
                del self._heads[next(iter(self._heads))]
        is_quiet = not self.is_wanted(now_s) and self._peers.has_ring and request.node_id in self._peers.epochs
        if is_quiet:
            self._promised_s = {node_id: at_s for node_id, at_s in self._promised_s.items() if now_s < at_s + QUIET_S}
            self._promised_s[request.node_id] = now_s
        return Receivers(tuple(counts), is_quiet)

    def want(self, now_s: float) -> None:
        """Note that some node has subscribers, or is about to."""
        self._wanted_until_s = now_s + SILENCE_S

    def is_wanted(self, now_s: float) -> bool:
        """Return whether any node may have subscribers that rely on this one."""
        return now_s < self._wanted_until_s or self._subscribers.count > 0

    def promised(self, now_s: float) -> list[NodeId]:
        """Return the peers that may be dropping messages because this node, or its last process, replied `is_quiet`."""
        if now_s < self._started_s + QUIET_S:
            return [*self._peers.epochs]
        return [node_id for node_id, at_s in self._promised_s.items() if now_s < at_s + QUIET_S]
