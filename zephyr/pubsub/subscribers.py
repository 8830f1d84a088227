"""The subscriptions of this node's clients."""

from collections.abc import Sequence
from math import inf
from typing import Final

from zephyr.protocol.events import DropSubscribers
from zephyr.protocol.pubsub import CHANNEL, NAME_BYTES_MAX, PATTERN, SHARD_CHANNEL
from zephyr.pubsub.patterns import Patterns
from zephyr.pubsub.peers import Peers
from zephyr.resources.ledger import MemoryAccount

SUBSCRIPTION_BYTES: Final = 400
"""Memory of a subscription beyond its name, here and in its connection."""
PATTERNS_BYTES_MAX: Final = 64 << 10
"""Limit of the text of a node's distinct patterns. It bounds the work to match a channel."""
PUSH_WORK: Final = 8192
"""The work of encoding a short message, in the unit of `zephyr.redis.draft.WORK_MAX`."""
COSTLY_WORK: Final = 1 << 20
"""A subscriber's patterns are costly if one message can take this much work. That is a hundred typical patterns, or
three of the worst kind."""


class Subscribers:
    """Maps channels and patterns to their subscribers. A subscriber is the number of a connection."""

    def __init__(self, account: MemoryAccount, peers: Peers) -> None:
        self.by_name: dict[int, dict[bytes, dict[int, None]]] = {CHANNEL: {}, SHARD_CHANNEL: {}, PATTERN: {}}
        """Kind -> name -> its subscribers."""
        self.count = 0
        """The number of subscriptions."""
        self.since_s = inf
        """Monotonic second since which there have been subscriptions."""
        self.patterns = Patterns()
        self._costs: dict[int, int] = {}
        """Subscriber -> the most work of its patterns for one message."""
        self._account = account
        self._peers = peers

    def refusal_reason(self, subscriber: int, kind: int, names: Sequence[bytes]) -> str:
        """Return why these subscriptions do not fit, or an empty string."""
        table = self.by_name[kind]
        new = {name for name in names if subscriber not in table.get(name, ())}
        free_bytes = max(0, self._account.free_bytes())
        if sum([len(name) + SUBSCRIPTION_BYTES for name in new]) > free_bytes:
            bytes_max = self._account.used_bytes + free_bytes
            return f"the subscriptions at this node would exceed {bytes_max} bytes (see --memory)"
        text_bytes = sum([len(name) for name in new if name not in table]) if kind == PATTERN else 0
        if self.patterns.size_bytes + text_bytes > PATTERNS_BYTES_MAX:
            return f"the patterns at this node would exceed {PATTERNS_BYTES_MAX} bytes"
        return ""

    def add(self, subscriber: int, kind: int, name: bytes, now_s: float) -> None:
        """Add a subscription, unless it exists."""
        table = self.by_name[kind]
        if name not in table:
            table[name] = {}
            if kind == PATTERN:
                self.patterns.add(name)
        if subscriber not in table[name]:
            table[name][subscriber] = None
            self.count += 1
            self._account.add(len(name) + SUBSCRIPTION_BYTES)
            self.since_s = min(self.since_s, now_s)
            if kind == PATTERN:
                self._costs[subscriber] = self._costs.get(subscriber, 0) + self._cost_of(name)

    def remove(self, subscriber: int, kind: int, name: bytes) -> None:
        """Remove a subscription, if it exists."""
        table = self.by_name[kind]
        if subscriber not in table.get(name, ()):
            return
        del table[name][subscriber]
        self.count -= 1
        self._account.add(-len(name) - SUBSCRIPTION_BYTES)
        if kind == PATTERN:
            self._costs[subscriber] -= self._cost_of(name)
            if not self._costs[subscriber]:
                del self._costs[subscriber]
        if not table[name]:
            del table[name]
            if kind == PATTERN:
                self.patterns.remove(name)
        if not self.count:
            self.since_s = inf

    def _cost_of(self, pattern: bytes) -> int:
        return self.patterns.globs[pattern].test_work(NAME_BYTES_MAX) + PUSH_WORK

    def drop_costliest(self) -> None:
        """Drop each subscriber whose patterns are costly, and cost at least half as much as the costliest one's."""
        least = max(COSTLY_WORK, max(self._costs.values(), default=0) // 2)
        doomed = {subscriber for subscriber, cost in self._costs.items() if cost >= least}
        if doomed:
            self._peers.emit(DropSubscribers(tuple(sorted(doomed)), "their patterns take too long to match"))
            for kind, table in self.by_name.items():
                for name, subscriber in [
                    (name, item) for name, held in table.items() for item in held if item in doomed
                ]:
                    self.remove(subscriber, kind, name)

    def missed(self, published_s: float, reason: str) -> None:
        """End all subscriptions, unless they began after the last moment at which a missed message was published."""
        if published_s < self.since_s:
            return
        everyone = {item for table in self.by_name.values() for subscribers in table.values() for item in subscribers}
        self._peers.emit(DropSubscribers(tuple(sorted(everyone)), reason))
        for table in self.by_name.values():
            table.clear()
        self._costs.clear()
        self._account.add(-self._account.used_bytes)
        self.count, self.since_s, self.patterns = 0, inf, Patterns()
