"""This node's slot map over time, and the peers that have the same.

Any node can serve any key, so a redirection is never needed. A node sends one only where it cannot come back:

- It redirects only to a peer that has reported the same map. In that map, the slot is the peer's own.
- When its map changes, it withdraws its report. For `HOLD_S` it then neither reports nor redirects, so that its peers
  hear of the withdrawal before it can send their clients back.

While nodes disagree about the ring or about who is alive, each therefore serves whatever it is asked.

A node that is cut off can serve nothing. Some clients fetch a new map only after a MOVED, so it names a member that it
does not reach, once no peer trusts its last report. That member may be cut off too, so it names one only once a second
for each slot.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from zephyr.api.resp.cluster.slot_map import (
    CLUSTER_PORT,
    Primaries,
    Shard,
    SlotMap,
    is_cut_off,
    serving_members,
    want_compact_map,
)
from zephyr.config import SLOTS
from zephyr.node import Node
from zephyr.protocol import features
from zephyr.protocol.member import is_address
from zephyr.protocol.model import Instant, NodeId, RingVersion
from zephyr.protocol.operations import Done, Fields, ReportSlotMap, call_of

CUT_OFF: Final = "CLUSTERDOWN this node reaches too few of the others"
HOLD_S: Final = 0.5
REPEAT_S: Final = 1.0
"""Reports get no answer, and are lost while a link is down. So they are repeated."""
TRUST_S: Final = 3 * REPEAT_S
EARLIER_RANGES_MAX: Final = 16
"""Beyond it, the oldest ranges that this node has had are kept as one."""


class Topology:
    """Keeps the slot map current, and compares it with those of the peers."""

    def __init__(self, node: Node, tell: Callable[[list[NodeId], int, Fields], None], now_s: float) -> None:
        """`tell` sends peers a request that gets no answer."""
        self._node = node
        self._tell = tell
        self._generation = -1
        self._primaries: Primaries = {}
        self._since_s: dict[NodeId, float] = {}
        """Primary -> when it became one."""
        self._reports: dict[NodeId, tuple[bytes, float]] = {}
        """Peer -> (the digest of its map, the end of the trust in that)."""
        self._held_until_s = inf
        self.map = SlotMap(node.member, {}, node.live_owners)
        self._cut_off_s = inf
        """Since when this node has been cut off."""
        self._sent_off_s: dict[int, float] = {}
        """Slot -> when a client was last sent off with it."""
        self.gained_s = now_s
        """When the last member became a primary, or this node's range of a compact map changed."""
        self._earlier_ranges: list[tuple[float, tuple[int, int]]] = []
        """(until when, `own_range`), the oldest first. A map that is not compact counts as all slots."""
        self.due_s = inf
        """When `poll` has work, unless the view changes before."""

    @property
    def is_cut_off(self) -> bool:
        """Whether this node cannot serve, and the members that it does not reach may well do so."""
        return self._cut_off_s < inf

    def poll(self, now_s: float) -> None:
        """Follow the node's view, and report the map if that is due."""
        node = self._node
        primaries = serving_members(node, CLUSTER_PORT)
        self._cut_off_s = min(self._cut_off_s, now_s) if is_cut_off(node) else inf
        if not self.is_cut_off:
            self._sent_off_s.clear()
        if (node.placement_generation, primaries) != (self._generation, self._primaries):
            self._change(primaries, now_s)
        if now_s >= self.due_s:
            self.due_s = now_s + REPEAT_S
            self._report(b"" if self.is_cut_off else self.map.digest)

    def _change(self, primaries: Primaries, now_s: float) -> None:
        node, before = self._node, self.map
        self._since_s = {
            name: self._since_s[name] if life == self._primaries.get(name) else now_s
            for name, life in primaries.items()
        }
        self.gained_s = max([self.gained_s, *self._since_s.values()])
        self._reports = {name: report for name, report in self._reports.items() if now_s < report[1]}
        self._generation, self._primaries = node.placement_generation, primaries
        self.map = SlotMap(node.member, primaries, node.live_owners, is_compact=want_compact_map(node, primaries))
        if self.map.own_range != before.own_range:
            self._retire_range(before.own_range or (0, SLOTS), now_s)
        if self.map.digest != before.digest:
            self.due_s = self._held_until_s = now_s + HOLD_S
            self._report(b"")

    def _retire_range(self, slots: tuple[int, int], now_s: float) -> None:
        earlier, self.gained_s = self._earlier_ranges, now_s
        earlier.append((now_s, slots))
        if len(earlier) > EARLIER_RANGES_MAX:
            earlier[:2] = [(earlier[1][0], _spanning([earlier[0][1], earlier[1][1]]))]

    def _report(self, digest: bytes) -> None:
        node = self._node
        if node.settings.redis_cluster_port and node.calls.has(features.SLOT_MAPS):
            peers = [row.member.id for row in node.view.members if row.member.extension(CLUSTER_PORT)]
            self._tell(peers, *call_of(ReportSlotMap(node.member.id, digest)))

    def receive(self, report: ReportSlotMap, _version: RingVersion, now: Instant) -> Done:
        """Note a peer's report. It may come before this node counts that peer as a primary."""
        if any(row.member.id == report.node_id for row in self._node.view.members):
            self._reports[report.node_id] = report.digest, now.monotonic_s + TRUST_S
        return Done()

    def is_agreed(self, shard: Shard, now_s: float) -> bool:
        """Return whether a client may be redirected to a shard of the map."""
        report = self._reports.get(shard.node_id)
        if report is None or self._generation != self._node.placement_generation:
            return False
        return report[0] == self.map.digest and self._held_until_s <= now_s < report[1]

    def way_out(self, slot: int, now_s: float) -> Shard | None:
        """Return a member to which a node that is cut off may send a client."""
        if now_s < self._cut_off_s + TRUST_S or now_s < self._sent_off_s.get(slot, -inf) + REPEAT_S:
            return None
        rows = [row for row in self._node.view.members if row.in_ring and not row.routable and not row.is_restarting]
        lost = [row.member for row in rows if is_address(row.member.extension(CLUSTER_PORT))]
        if not lost:
            return None
        self._sent_off_s[slot], member = now_s, lost[slot % len(lost)]
        return Shard(member.id, member.extension(CLUSTER_PORT))

    def passed_over(self, informed_s: float) -> frozenset[NodeId]:
        """Return the other members that a client does not ask, if its map dates from `informed_s`."""
        others = [row.member.id for row in self._node.view.members if row.member.id != self._node.member.id]
        return frozenset([name for name in others if name not in self._since_s or self._since_s[name] > informed_s])

    def scanned_range(self, informed_s: float) -> tuple[int, int] | None:
        """Return the slots that a client may take for this node's, if its map dates from `informed_s`.

        None if no map since then was compact. `passed_over` describes them then.
        """
        earlier = [slots for until_s, slots in self._earlier_ranges if until_s > informed_s]
        return _spanning([*earlier, self.map.own_range or (0, SLOTS)]) if earlier else self.map.own_range


def _spanning(ranges: list[tuple[int, int]]) -> tuple[int, int]:
    """Return the least range that contains all of these."""
    filled = [slots for slots in ranges if slots[0] < slots[1]]
    return (min([slots[0] for slots in filled]), max([slots[1] for slots in filled])) if filled else (0, 0)
