"""The subscriptions of this node's clients."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from zephyr.protocol.events import DropSubscribers, PushMessage
from zephyr.protocol.posts import CHANNEL, LOST, PATTERN, SHARD_CHANNEL, Post
from zephyr.pubsub.peers import Peers
from zephyr.redis.arguments import glob

SUBSCRIPTION_BYTES: Final = 400
"""Memory of a subscription beyond its name, here and in its connection."""
PATTERNS_BYTES_MAX: Final = 64 << 10
"""Limit of the text of a node's distinct patterns. It bounds the time to match a channel."""
DELIVERIES_PER_TURN_MAX: Final = 5000
"""After this many, further messages wait until the node has looked at its other work."""
_LITERAL_START: Final = re.compile(rb"[^*?\[\\]{0,64}")


class Patterns:
    """Finds the patterns that match a channel. It tries only those whose literal start fits."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._by_start: dict[int, dict[bytes, dict[bytes, Callable[[bytes], object]]]] = {}
        """Length of the start -> start -> pattern -> its test."""

    def add(self, pattern: bytes) -> None:
        """Add a new pattern."""
        start = _start_of(pattern)
        self._by_start.setdefault(len(start), {}).setdefault(start, {})[pattern] = glob(pattern)
        self.size_bytes += len(pattern)

    def remove(self, pattern: bytes) -> None:
        """Remove a known pattern."""
        start = _start_of(pattern)
        starts = self._by_start[len(start)]
        del starts[start][pattern]
        if not starts[start]:
            del starts[start]
        if not starts:
            del self._by_start[len(start)]
        self.size_bytes -= len(pattern)

    def matching(self, channel: bytes) -> list[bytes]:
        """Return the patterns for a channel."""
        found: list[bytes] = []
        for length, starts in self._by_start.items():
            tests = starts.get(channel[:length])
            if tests is not None:
                found += [pattern for pattern, test in tests.items() if test(channel)]
        return found


def _start_of(pattern: bytes) -> bytes:
    match = _LITERAL_START.match(pattern)
    return b"" if match is None else match[0]


class Subscribers:
    """Who gets which messages. A subscriber is the number of a connection."""

    def __init__(self, bytes_max: int, peers: Peers) -> None:
        self.by_name: dict[int, dict[bytes, dict[int, None]]] = {CHANNEL: {}, SHARD_CHANNEL: {}, PATTERN: {}}
        """Kind -> name -> its subscribers."""
        self.count = 0
        """The number of subscriptions."""
        self.since_s = inf
        """Monotonic second since which there have been subscriptions."""
        self.turn_left = DELIVERIES_PER_TURN_MAX
        """Deliveries until the next poll, which is due at once when none are left."""
        self._patterns = Patterns()
        self._size_bytes = 0
        self._bytes_max = bytes_max
        self._peers = peers

    def objection(self, subscriber: int, kind: int, names: Sequence[bytes]) -> str:
        """Return why these subscriptions do not fit, or an empty string."""
        table = self.by_name[kind]
        new = {name for name in names if subscriber not in table.get(name, ())}
        if self._size_bytes + sum([len(name) + SUBSCRIPTION_BYTES for name in new]) > self._bytes_max:
            return f"the subscriptions at this node would exceed {self._bytes_max} bytes (see --memory)"
        text_bytes = sum([len(name) for name in new if name not in table]) if kind == PATTERN else 0
        if self._patterns.size_bytes + text_bytes > PATTERNS_BYTES_MAX:
            return f"the patterns at this node would exceed {PATTERNS_BYTES_MAX} bytes"
        return ""

    def add(self, subscriber: int, kind: int, name: bytes, now_s: float) -> None:
        """Add a subscription, unless it exists."""
        table = self.by_name[kind]
        if name not in table:
            table[name] = {}
            if kind == PATTERN:
                self._patterns.add(name)
        if subscriber not in table[name]:
            table[name][subscriber] = None
            self.count += 1
            self._size_bytes += len(name) + SUBSCRIPTION_BYTES
            self.since_s = min(self.since_s, now_s)

    def remove(self, subscriber: int, kind: int, name: bytes) -> None:
        """Remove a subscription, if it exists."""
        table = self.by_name[kind]
        if subscriber not in table.get(name, ()):
            return
        del table[name][subscriber]
        self.count -= 1
        self._size_bytes -= len(name) + SUBSCRIPTION_BYTES
        if not table[name]:
            del table[name]
            if kind == PATTERN:
                self._patterns.remove(name)
        if not self.count:
            self.since_s = inf

    def deliver(self, post: Post, now_s: float) -> int:
        """Send a message to its subscribers, and return their number."""
        kind, channel, text = post
        if kind == LOST:
            self.missed(now_s, "a write that publishes has an unknown outcome")
            return 0
        count = self._push(CHANNEL if kind == CHANNEL else SHARD_CHANNEL, channel, channel, text)
        for pattern in self._patterns.matching(channel) if kind == CHANNEL else ():
            count += self._push(PATTERN, pattern, channel, text)
        self.turn_left -= count
        if self.turn_left <= 0:
            self._peers.wake_by(now_s)
        return count

    def _push(self, kind: int, name: bytes, channel: bytes, text: bytes) -> int:
        subscribers = self.by_name[kind].get(name)
        if subscribers is None:
            return 0
        self._peers.emit(PushMessage(tuple(subscribers), kind, name, channel, text))
        return len(subscribers)

    def missed(self, published_s: float, reason: str) -> None:
        """End all subscriptions, unless they began after the last moment at which a missed message was published."""
        if published_s < self.since_s:
            return
        everyone = {item for table in self.by_name.values() for subscribers in table.values() for item in subscribers}
        self._peers.emit(DropSubscribers(tuple(sorted(everyone)), reason))
        for table in self.by_name.values():
            table.clear()
        self.count, self.since_s, self._size_bytes, self._patterns = 0, inf, 0, Patterns()
