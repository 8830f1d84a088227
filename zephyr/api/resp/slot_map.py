"""Which member a cluster client should ask for each slot."""

from __future__ import annotations

from hashlib import sha1
from itertools import groupby
from typing import NamedTuple

from zephyr.api.resp.encoding import Encoded, encode
from zephyr.config import SLOTS, parse_address
from zephyr.node import Node
from zephyr.protocol.member import is_address
from zephyr.protocol.model import Address, NodeId


class Shard(NamedTuple):
    """A member and its slots."""

    id: str
    host: str
    port: int
    ranges: list[tuple[int, int]]


class SlotMap:
    """The shards at one moment. Computing them takes many milliseconds, so the map is kept while it is current."""

    def __init__(self, node: Node) -> None:
        self._generation, self._addresses = node.placement_generation, _addresses(node)
        self.epoch = node.view.number
        own_id = node.member.id
        shards = {name: Shard(hex_id(name), *parse_address(at), []) for name, at in self._addresses.items()}
        owners = [*map(node.live_owners, range(SLOTS))]
        primaries = {group: next(filter(shards.__contains__, group), own_id) for group in {*owners}}
        first = 0
        for name, run in groupby(map(primaries.__getitem__, owners)):
            end = first + len([*run])
            shards[name].ranges.append((first, end - 1))
            first = end
        self.failed = owners.count(())
        """The number of slots without a live owner."""
        self.own = shards[own_id]
        self.shards = [shard for shard in shards.values() if shard.ranges or shard is self.own]
        self._slots: Encoded | None = None

    def is_current(self, node: Node) -> bool:
        """Return whether owners and addresses are unchanged."""
        return (self._generation, self._addresses) == (node.placement_generation, _addresses(node))

    def slots(self) -> Encoded:
        """Return the reply to CLUSTER SLOTS, which has thousands of ranges."""
        if self._slots is None:
            self._slots = self._encode_slots()
        return self._slots

    def _encode_slots(self) -> Encoded:
        rows = []
        for shard in self.shards:
            primary = encode([shard.host.encode(), shard.port, shard.id.encode()], 2)
            rows += [(first, last, primary) for first, last in shard.ranges]
        data = b"*%d\r\n" % len(rows) + b"".join([b"*3\r\n:%d\r\n:%d\r\n%b" % row for row in sorted(rows)])
        return Encoded(data, data)


def _addresses(node: Node) -> dict[NodeId, Address]:
    members = [*(row.member for row in node.view.members), node.member]
    return {member.id: address for member in members if is_address(address := member.extension("redis"))}


def hex_id(name: str) -> str:
    """Return an id of 40 hex digits, as Redis has them."""
    return sha1(name.encode(), usedforsecurity=False).hexdigest()
