"""The names that have subscribers, at one node or in the whole cluster."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Final

from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder, encode

from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import SHARED_BYTES_MAX
from zephyr.protocol.model import CensusRequest, Failure, Instant, Outcome
from zephyr.protocol.operations import CountSubscribers, SubscriberCounts, reply_of
from zephyr.pubsub.peers import Peers
from zephyr.pubsub.subscribers import Subscribers
from zephyr.redis.arguments import glob

WAIT_S: Final = 1.0
"""The subscribers of a node that has not answered by then are left out."""
CENSUSES_MAX: Final = 256
NAME_OVERHEAD_BYTES: Final = 8
_TOO_MANY: Final = f"the names at one node exceed {SHARED_BYTES_MAX} bytes; use a narrower pattern"
_COUNTS: Final = Decoder(dict[bytes, Annotated[int, Meta(ge=1, le=1 << 32)]])


class _Open:
    def __init__(self, counts: dict[bytes, int], missing: int, deadline_s: float) -> None:
        self.counts = counts
        self.missing = missing
        self.deadline_s = deadline_s


class Census:
    """Asks all peers, and adds up their answers."""

    def __init__(self, peers: Peers, subscribers: Subscribers) -> None:
        self._peers = peers
        self._subscribers = subscribers
        self._open: dict[int, _Open] = {}

    def serve(self, request: CountSubscribers) -> SubscriberCounts:
        """Answer a peer."""
        counts = self._count(request)
        return SubscriberCounts(None if counts is None else encode(counts))

    def _count(self, request: CountSubscribers) -> dict[bytes, int] | None:
        """Return the counts at this node, or None if they do not fit into a frame."""
        table = self._subscribers.by_name[request.kind]
        if request.pattern is None:
            return {name: len(table[name]) for name in request.names if name in table}
        counts: dict[bytes, int] = {}
        size_bytes = 0
        for name in filter(glob(request.pattern), table):
            counts[name] = len(table[name])
            size_bytes += len(name) + NAME_OVERHEAD_BYTES
            if size_bytes > SHARED_BYTES_MAX:
                return None
        return counts

    def begin(self, request: CensusRequest, now_s: float) -> Outcome | int:
        """Return the outcome, whose `replies` map names to their numbers of subscribers, or the id of the request."""
        question, peers = CountSubscribers(request.kind, request.pattern, request.names), self._peers
        counts = self._count(question)
        if counts is None:
            return Outcome(Failure.TOO_LARGE, _TOO_MANY)
        if request.is_local or not peers.epochs or not peers.calls.supports(CountSubscribers):
            return Outcome(replies=counts)
        if len(self._open) >= CENSUSES_MAX:
            return Outcome(Failure.OVERLOADED, f"{CENSUSES_MAX} questions about subscribers are open at this node")
        request_id = peers.calls.next_id()
        self._open[request_id] = _Open(counts, len(peers.epochs), now_s + WAIT_S)
        for node_id in peers.epochs:
            peers.call(node_id, question, now_s + WAIT_S, partial(self._on_answered, request_id))
        peers.wake_by(now_s + WAIT_S)
        return request_id

    def _on_answered(self, request_id: int, event: PeerAnswered, _now: Instant) -> None:
        census, reply = self._open.get(request_id), reply_of(event, SubscriberCounts)
        if census is None:
            return
        if isinstance(reply, SubscriberCounts):
            if reply.counts is None:
                self._end(request_id, Outcome(Failure.TOO_LARGE, _TOO_MANY))
                return
            for name, count in _decoded(reply.counts).items():
                census.counts[name] = census.counts.get(name, 0) + count
        census.missing -= 1
        if not census.missing:
            self._end(request_id, Outcome(replies=census.counts))

    def poll(self, now_s: float) -> None:
        """End the requests whose time is over."""
        for request_id, census in [*self._open.items()]:
            if now_s >= census.deadline_s:
                self._end(request_id, Outcome(replies=census.counts))
            else:
                self._peers.wake_by(census.deadline_s)

    def _end(self, request_id: int, outcome: Outcome) -> None:
        del self._open[request_id]
        self._peers.complete(request_id, outcome)


def _decoded(packed: bytes) -> dict[bytes, int]:
    try:
        return _COUNTS.decode(packed)
    except DecodeError:
        return {}
