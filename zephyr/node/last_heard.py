"""Remembers when each member was last heard before it fell silent or was replaced by a new process.

A report of lost data names that time. The writes that are at risk are those that the lost owners acknowledged after it.
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from zephyr.config import MEMBERS_MAX
from zephyr.gossip.swim import Swim
from zephyr.protocol.model import Instant, NodeId

PERIOD_S: Final = 0.5
NOTICE_S: Final = 2.0
"""A member that is seen to end more than this after a loss was found has not caused that loss."""


class LastHeard:
    """Samples the time of the last packet from each member of the ring."""

    def __init__(self, swim: Swim) -> None:
        self._swim = swim
        self._running: dict[NodeId, tuple[int, float]] = {}
        """Member -> the epoch of its process, and the monotonic second of its last packet."""
        self._ended_s: dict[NodeId, tuple[float, float]] = {}
        """Member -> the monotonic seconds of its last packet, and at which this node has noticed its end."""
        self._due_s = -inf

    def poll(self, node_ids: Iterable[NodeId], now: Instant) -> None:
        """Look at these members, if it is time."""
        if now.monotonic_s < self._due_s:
            return
        self._due_s, earlier, self._running = now.monotonic_s + PERIOD_S, self._running, {}
        for node_id in node_ids:
            status = self._swim.status(node_id)
            if status is not None and status.state == "alive":
                self._running[node_id] = status.member.epoch, status.heard_s
        for node_id, (epoch, heard_s) in earlier.items():
            if self._running.get(node_id, (-1, 0.0))[0] != epoch and heard_s > -inf:
                self._ended_s.pop(node_id, None)
                self._ended_s[node_id] = heard_s, now.monotonic_s
        while len(self._ended_s) > MEMBERS_MAX:
            del self._ended_s[next(iter(self._ended_s))]

    def earliest_unix_ms(self, node_ids: Iterable[NodeId], found_unix_ms: int, now: Instant) -> int:
        """Return when the first of the members of a loss fell silent, or 0 if this node has seen none of them do so."""
        limit_s = now.monotonic_s - (now.unix_ms - found_unix_ms) / 1000 + NOTICE_S
        ends = [self._ended_s[node_id] for node_id in node_ids if node_id in self._ended_s]
        ended_s = min([heard_s for heard_s, noticed_s in ends if noticed_s <= limit_s], default=inf)
        return 0 if ended_s == inf else now.unix_ms - round(1000 * (now.monotonic_s - ended_s))
