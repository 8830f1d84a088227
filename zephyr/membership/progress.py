"""Which ring each member uses, and whether it is still copying data.

Members report this in the payload of their gossip acks:

    16 bytes   the version of the ring
    1 byte     1 while the member copies data
    4 bytes    a count that rises while its copying advances; from cluster version 2 on

Probes bring in about one report a second. Code that needs them sooner *watches* the members. One timer then pings all
members for all watchers: at once, and again after pauses that double.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from math import inf
from typing import Literal, NamedTuple, TypeAlias

from zephyr.gossip.swim import Swim
from zephyr.protocol.events import Effect
from zephyr.protocol.model import NO_RING, RING_VERSION_BYTES, Instant, NodeId, RingVersion

ASK_ONCE_PAUSE_S = 0.5
"""Least time between two rounds that `ask_once` causes."""
_COUNT_BYTES = 4

Watcher: TypeAlias = Literal[
    "founding", "step", "flush", "upgrade", "ownership", "readiness", "absence", "stop", "restore"
]


class Report(NamedTuple):
    """What a member said last. The defaults stand for one that has said nothing."""

    ring_version: RingVersion = NO_RING
    is_copying: bool = False
    copied: int = 0
    asked_s: float = -inf
    """Monotonic second of the ping that it answered."""
    misses_members: bool = False
    """Whether it has not heard of the return of some member of the record's absence."""

    def encode(self) -> bytes:
        """Return the payload of an ack."""
        count, more = (self.copied & 0xFFFFFFFF).to_bytes(_COUNT_BYTES), b"\x01" if self.misses_members else b""
        return self.ring_version + bytes([self.is_copying]) + count + more


def decode_report(payload: bytes, asked_s: float) -> Report:
    """Read the payload of an ack. Later releases may append to it."""
    version, rest = payload[:RING_VERSION_BYTES], payload[RING_VERSION_BYTES:]
    count, more = rest[1 : 1 + _COUNT_BYTES], rest[1 + _COUNT_BYTES :]
    return Report(version, rest[0] == 1, int.from_bytes(count), asked_s, more[:1] == b"\x01") if rest else Report()


class _Watch(NamedTuple):
    subject: Hashable
    since_s: float
    pause_min_s: float
    pause_max_s: float


class Progress:
    """The reports of all members, and the timer that refreshes them."""

    def __init__(self, swim: Swim) -> None:
        self.own = Report()
        self.asked_s = -inf
        """Monotonic second of the last round."""
        self._swim = swim
        self._watches: dict[Watcher, _Watch] = {}
        self._wanted_s = inf
        self._asked_once_s = -inf

    @property
    def report_count(self) -> int:
        """Rises with each report that arrives."""
        return self._swim.payload_count

    def publish(
        self, ring_version: RingVersion, *, is_copying: bool, copied: int = 0, misses_members: bool = False
    ) -> None:
        """Set this node's own report."""
        if (ring_version, is_copying, copied) != self.own[:3] or misses_members != self.own.misses_members:
            self.own = Report(ring_version, is_copying, copied, misses_members=misses_members)
            self._swim.ack_payload = self.own.encode()

    def report(self, node_id: NodeId) -> Report:
        """Return the last report of another member."""
        status = self._swim.status(node_id)
        return Report() if status is None else decode_report(status.payload, status.payload_s)

    def has_copied(self, node_id: NodeId) -> bool:
        """Return whether another member's current process has said that it uses a ring, and copies nothing."""
        status, report = self._swim.status(node_id), self.report(node_id)
        is_current = status is not None and report.asked_s >= status.life_since_s
        return is_current and report.ring_version != NO_RING and not report.is_copying

    def of_live_members(self) -> dict[NodeId, Report]:
        """Return the reports of the other members that are alive or suspected."""
        statuses = self._swim.statuses().items()
        return {node_id: decode_report(item.payload, item.payload_s) for node_id, item in statuses if item.is_live}

    def ahead_of(self, version: RingVersion) -> list[NodeId]:
        """Return the live members that use a newer ring."""
        statuses = self._swim.statuses().items()
        return [node_id for node_id, item in statuses if item.payload[:RING_VERSION_BYTES] > version and item.is_live]

    def watch(self, watcher: Watcher, subject: Hashable, pause_min_s: float, pause_max_s: float, now: Instant) -> None:
        """Keep the reports fresh until `unwatch`. A new `subject`, such as the awaited ring, starts over."""
        known = self._watches.get(watcher)
        if known is None or known.subject != subject:
            since_s = self._wanted_s = now.monotonic_s
        else:
            since_s = known.since_s
        self._watches[watcher] = _Watch(subject, since_s, pause_min_s, pause_max_s)

    def unwatch(self, watcher: Watcher) -> None:
        """End a watch, if there is one."""
        self._watches.pop(watcher, None)

    def ask_once(self, now: Instant) -> None:
        """Refresh the reports soon."""
        if now.monotonic_s > self._asked_once_s:
            self._asked_once_s = max(now.monotonic_s, self._asked_once_s + ASK_ONCE_PAUSE_S)
        self._wanted_s = min(self._wanted_s, self._asked_once_s)

    def deadline(self) -> float:
        """Return the monotonic second of the next round."""
        due_s = self._wanted_s
        for watch in self._watches.values():
            pause_s = min(max(watch.pause_min_s, self.asked_s - watch.since_s), watch.pause_max_s)
            due_s = min(due_s, max(watch.since_s, self.asked_s + pause_s))
        return due_s

    def poll(self, now: Instant) -> list[Effect]:
        """Ping all members if a round is due."""
        return self.ask_now(now) if now.monotonic_s >= self.deadline() else []

    def ask_now(self, now: Instant, *, silent: Iterable[NodeId] = ()) -> list[Effect]:
        """Ping all live members, and the dead ones in `silent`."""
        self.asked_s, self._wanted_s = now.monotonic_s, inf
        return self._swim.ping_all(now, silent=silent)
