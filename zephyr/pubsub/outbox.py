"""Sends the messages that this node's clients publish to its own subscribers and to all peers.

Messages have sequence numbers from 1, and acknowledgements are cumulative. Each peer has one call in flight, which
carries a batch of pending messages, and is retried until the peer replies. A request succeeds when its messages have
reached a majority, and every peer that is not late (`REPLY_TIMEOUT_S`).
"""

from collections import deque
from collections.abc import Container, Sequence
from functools import partial
from math import inf
from typing import Final

from zephyr.config import Settings
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX, transfer_s
from zephyr.protocol.model import Failure, Instant, NodeId, Outcome
from zephyr.protocol.operations.pubsub import Head, PassPublications, Receivers
from zephyr.protocol.operations.refusals import reply_of
from zephyr.protocol.pubsub import Publication
from zephyr.pubsub.deliveries import Deliveries, Delivery
from zephyr.pubsub.peers import KEPT_S, QUIET_S, REPLY_TIMEOUT_S, SPARE_S, Peers, age_ms
from zephyr.pubsub.subscribers import Subscribers
from zephyr.resources.ledger import MemoryAccount

PUBLICATION_BYTES: Final = 256
"""Memory of a kept message beyond its channel and text."""
RETRY_S: Final = 0.1
"""Pause after a call that has failed."""


def publication_bytes(publication: Publication) -> int:
    """Return the memory of a kept message."""
    return len(publication[1]) + len(publication[2]) + PUBLICATION_BYTES


class _Kept:
    def __init__(self, publication: Publication, published_s: float, previous_s: float) -> None:
        self.publication = publication
        self.published_s = published_s
        self.previous_s = previous_s
        """When the message before it was published."""


class _PeerCursor:
    """How far one peer has acknowledged this node's stream."""

    def __init__(self, node_id: NodeId) -> None:
        self.node_id = node_id
        self.acknowledged = 0
        self.repeat_s = inf
        """When the call to the peer is retried. Infinite without a call."""
        self.is_late = False
        self.has_failed = False
        """Whether the last call that has ended was a failure."""
        self.quiet_until_s = -inf


class _PendingPublish:
    def __init__(self, request_id: int, last: int, counts: list[int], size_bytes: int, deadline_s: float) -> None:
        self.request_id = request_id
        self.first = last - len(counts) + 1
        self.last = last
        self.counts = counts
        """The receivers of each message so far."""
        self.size_bytes = size_bytes
        self.deadline_s = deadline_s


class PublishOutbox:
    """Keeps this node's messages until all peers have them, within limits of time and memory."""

    def __init__(
        self, settings: Settings, peers: Peers, subscribers: Subscribers, deliveries: Deliveries, *, stream: str,
        account: MemoryAccount, now_s: float,
    ) -> None:  # fmt: skip
        self.stream = stream
        self.head = 0
        """The number of the last message."""
        self.head_s = now_s
        self.quiet_until_s = -inf
        """Until then, a majority guarantees that no other node confirms a subscription without polling this one."""
        self._peers = peers
        self._subscribers = subscribers
        self._deliveries = deliveries
        self._delivered = 0
        """The number of the last message that this node's subscribers have got."""
        self._is_delivering = False
        """Whether a message waits in `_deliveries`."""
        self._account = account
        self._timeout_s = settings.request_timeout
        self._kept: dict[int, _Kept] = {}
        """The last messages, by number."""
        self._cursors: dict[NodeId, _PeerCursor] = {}
        self._requests: deque[_PendingPublish] = deque()
        self._requests_bytes = 0

    def has_room(self, publications: Sequence[Publication]) -> bool:
        """Return whether these messages would displace none whose request is still open."""
        return (
            not self._requests or self._requests_bytes + sum(map(publication_bytes, publications)) <= self._bytes_max()
        )

    def _bytes_max(self) -> int:
        """Return the memory limit. Other buffers may displace messages kept for late peers, but not open requests."""
        account = self._account
        return min(account.bytes_max, max(self._requests_bytes, account.used_bytes + account.free_bytes()))

    def own_head(self, now_s: float) -> Head:
        """Return what this node reports of its own stream."""
        return self.stream, self.head, age_ms(self.head_s, now_s)

    @property
    def has_open_requests(self) -> bool:
        """Whether a PUBLISH waits for its outcome."""
        return len(self._requests) > 0

    def is_sending_to(self, node_id: NodeId) -> bool:
        """Return whether a peer lacks messages, and may still take them."""
        cursor = self._cursors[node_id]
        return cursor.repeat_s < inf and not cursor.has_failed

    def follow(self, gone: Container[NodeId]) -> None:
        """Serve the current peers. A `poll` must follow."""
        known = {node_id: cursor for node_id, cursor in self._cursors.items() if node_id not in gone}
        self._cursors = {node_id: known.get(node_id) or _PeerCursor(node_id) for node_id in self._peers.epochs}
        self._count_promises()

    def add(self, publications: Sequence[Publication], now_s: float) -> int:
        """Publish messages. Return the id of the request."""
        size_bytes = sum(map(publication_bytes, publications))
        for publication in publications:
            self.head += 1
            self._kept[self.head] = _Kept(publication, now_s, self.head_s)
            self.head_s = now_s
        self._account.add(size_bytes)
        deadline_s = now_s + self._timeout_s + transfer_s(size_bytes)
        request = _PendingPublish(
            self._peers.calls.next_id(), self.head, [0] * len(publications), size_bytes, deadline_s
        )
        self._requests.append(request)
        self._requests_bytes += size_bytes
        self._deliver_here(now_s)
        for cursor in self._cursors.values():
            self._send(cursor, now_s)
        self._end_requests(now_s)
        return request.request_id

    def poll(self, now_s: float) -> None:
        """Retry calls, and end the requests that are due."""
        self._deliver_here(now_s)
        for cursor in self._cursors.values():
            if cursor.repeat_s <= now_s:
                cursor.repeat_s, cursor.is_late = inf, True
            self._send(cursor, now_s)
            cursor.is_late &= cursor.repeat_s < inf  # With nothing left to send, the peer is no longer late.
            self._peers.wake_by(cursor.repeat_s)
        self._end_requests(now_s)

    def _deliver_here(self, now_s: float) -> None:
        first = self._delivered + 1
        counts: list[int] = []
        while self._delivered < self.head and not self._is_delivering:
            result = self._deliveries.deliver(self._kept[self._delivered + 1].publication, now_s)
            if isinstance(result, Delivery):
                result.on_done, self._is_delivering = partial(self._on_delivered, self._delivered + 1), True
            else:
                self._delivered += 1
                counts.append(result)
        self._add_counts(first, tuple(counts))
        if self._delivered < self.head and self._is_old(self._delivered + 1, now_s + SPARE_S):
            self._deliveries.hurry(now_s)
        self._forget(now_s)

    def _on_delivered(self, number: int, count: int, _now_s: float) -> None:
        """Record a local delivery that had to wait. A `poll` follows."""
        self._delivered, self._is_delivering = max(self._delivered, number), False
        self._add_counts(number, (count,))

    def _is_old(self, number: int, at_s: float) -> bool:
        """Return whether a message is older than `KEPT_S`, and its request has ended."""
        is_awaited = len(self._requests) > 0 and number >= self._requests[0].first
        return not is_awaited and at_s > self._kept[number].published_s + KEPT_S

    def _oldest(self) -> int:
        return self.head - len(self._kept) + 1

    def _forget(self, now_s: float) -> None:
        """Drop acknowledged, old or excess messages. A peer that lacks one sees the gap, and drops its subscribers."""
        everywhere = min([self._delivered, *[cursor.acknowledged for cursor in self._cursors.values()]])
        bytes_max = max(self._bytes_max(), self._requests[-1].size_bytes if self._requests else 0)
        while self._kept:
            number = self._oldest()
            if number > everywhere and self._account.used_bytes <= bytes_max and not self._is_old(number, now_s):
                return
            forgotten = self._kept.pop(number)
            self._account.add(-publication_bytes(forgotten.publication))
            if number > self._delivered:
                self._delivered = number
                self._subscribers.missed(
                    forgotten.published_s, "messages came faster than this node could deliver them"
                )

    def _send(self, cursor: _PeerCursor, now_s: float) -> None:
        first = max(cursor.acknowledged + 1, self._oldest())
        if cursor.repeat_s < inf or first > self.head:
            return
        publications: list[Publication] = []
        size_bytes = 0
        for number in range(first, min(self.head + 1, first + BATCH_CALLS_MAX)):
            publication = self._kept[number].publication
            if publications and size_bytes + publication_bytes(publication) > BATCH_BYTES_MAX:
                break
            publications.append(publication)
            size_bytes += publication_bytes(publication)
        peers, more_s = self._peers, transfer_s(size_bytes)
        request = PassPublications(
            peers.own_id, self.stream, first, age_ms(self._kept[first].previous_s, now_s), tuple(publications)
        )
        on_answered = partial(self._on_answered, cursor, first, first + len(publications) - 1, sent_s=now_s)
        peers.call(cursor.node_id, request, now_s + KEPT_S + more_s, on_answered)
        cursor.repeat_s = now_s + REPLY_TIMEOUT_S + more_s
        peers.wake_by(cursor.repeat_s)

    def _on_answered(
        self, cursor: _PeerCursor, first: int, last: int, event: PeerAnswered, now: Instant, *, sent_s: float
    ) -> None:
        reply, now_s = reply_of(event, Receivers), now.monotonic_s
        if self._cursors.get(cursor.node_id) is not cursor or last <= cursor.acknowledged:
            return
        if isinstance(reply, Receivers) and 0 < len(reply.counts) <= last - first + 1:
            last = first + len(reply.counts) - 1
            if last <= cursor.acknowledged:
                return  # An earlier call with the same messages has been answered.
            cursor.acknowledged, cursor.repeat_s, cursor.has_failed = last, inf, False
            cursor.is_late = last < self.head and now_s > sent_s + REPLY_TIMEOUT_S
            self._add_counts(first, reply.counts)
            if reply.is_quiet:
                cursor.quiet_until_s = sent_s + QUIET_S
                self._count_promises()
            self._forget(now_s)
            self._send(cursor, now_s)
        else:
            cursor.repeat_s, cursor.is_late, cursor.has_failed = now_s + RETRY_S, True, True
            self._peers.wake_by(cursor.repeat_s)
        self._end_requests(now_s)

    def _add_counts(self, first: int, counts: tuple[int, ...]) -> None:
        end = first + len(counts)
        for request in self._requests:
            if request.first >= end:
                return
            for number in range(max(first, request.first), min(end, request.last + 1)):
                request.counts[number - request.first] += counts[number - first]

    def _count_promises(self) -> None:
        """Recompute `quiet_until_s`. Even a ring's only member needs one `is_quiet`, or it would be quiet for ever."""
        promises = {node_id: cursor.quiet_until_s for node_id, cursor in self._cursors.items()}
        self.quiet_until_s = min(self._peers.majority_until_s(promises), max(promises.values(), default=-inf))

    def _end_requests(self, now_s: float) -> None:
        while self._requests:
            request, cursors = self._requests[0], self._cursors.values()
            is_awaited = any(item.acknowledged < request.last and not item.is_late for item in cursors)
            if (is_awaited or self._delivered < request.last) and now_s < request.deadline_s:
                break
            if self._peers.is_majority([item.node_id for item in cursors if item.acknowledged >= request.last]):
                outcome = Outcome(replies=request.counts)
            elif now_s >= request.deadline_s:
                outcome = Outcome(Failure.UNKNOWN, "too few nodes have acknowledged the message")
            else:
                break
            self._requests_bytes -= self._requests.popleft().size_bytes
            self._peers.complete(request.request_id, outcome)
        if self._requests:
            self._peers.wake_by(self._requests[0].deadline_s)
