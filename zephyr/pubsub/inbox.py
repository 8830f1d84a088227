"""The messages that peers send to this node, and what it can tell others about them."""

from __future__ import annotations

from math import inf
from typing import Final

from zephyr.protocol.model import NodeId
from zephyr.protocol.operations import PassPosts, Receivers
from zephyr.pubsub.peers import QUIET_S, REPORTED_S, SILENCE_S, Peers, age_ms
from zephyr.pubsub.subscribers import Subscribers

STREAMS_MAX: Final = 1024
"""Limit of the processes whose last message a node remembers: several for each member of the largest ring."""


class Inbox:
    """Takes each peer's messages once and in order."""

    def __init__(self, peers: Peers, subscribers: Subscribers, now_s: float) -> None:
        self._peers = peers
        self._subscribers = subscribers
        self._heads: dict[str, tuple[int, float]] = {}
        """Stream -> the number of its last message, and when that arrived. The most recent comes last."""
        self._wanted_until_s = -inf
        self._promised_s: dict[NodeId, float] = {}
        """Peer -> when it was last told that nobody subscribes."""
        self._started_s = now_s

    def head(self, stream: str) -> int:
        """Return the number of the last message of a stream that has arrived."""
        return self._heads[stream][0] if stream in self._heads else 0

    def recent_heads(self, now_s: float) -> list[tuple[str, int, int]]:
        """Return (stream, number, age in ms) for the streams that have moved lately."""
        since_s = now_s - REPORTED_S
        return [(stream, head, age_ms(at_s, now_s)) for stream, (head, at_s) in self._heads.items() if at_s > since_s]

    def receive(self, request: PassPosts, now_s: float) -> Receivers:
        """Deliver the messages that are new. If they take too long, the sender has to offer the rest again."""
        head = self.head(request.stream)
        if request.first > head + 1:
            self._subscribers.missed(now_s - request.previous_age_ms / 1000, f"messages of {request.node_id} are lost")
        counts: list[int] = []
        for post in request.posts:
            counts.append(self._subscribers.deliver(post, now_s) if request.first + len(counts) > head else 0)
            if self._subscribers.turn_left <= 0:
                break
        last = request.first + len(counts) - 1
        if last > head:
            self._heads.pop(request.stream, None)
            self._heads[request.stream] = last, now_s
            if len(self._heads) > STREAMS_MAX:
                del self._heads[next(iter(self._heads))]
        is_quiet = not self.is_wanted(now_s) and request.node_id in self._peers.epochs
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
        """Return the peers that may be dropping their messages on this node's word, or that of its last process."""
        if now_s < self._started_s + QUIET_S:
            return [*self._peers.epochs]
        return [node_id for node_id, at_s in self._promised_s.items() if now_s < at_s + QUIET_S]
