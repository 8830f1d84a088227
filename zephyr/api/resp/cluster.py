"""The ring as a Redis Cluster, for `--redis-cluster`.

Each member appears as a primary without replicas, which holds the slots whose first live owner it is. The map only
saves a hop and lists the nodes to fail over to: any node answers for any key, and none sends MOVED.
"""

from __future__ import annotations

import asyncio
from hashlib import sha1
from itertools import groupby
from typing import Final, NamedTuple

from zephyr.api.resp.encoding import Encoded, encode, verbatim
from zephyr.api.resp.session import Session
from zephyr.config import SLOTS, parse_address
from zephyr.node import Node
from zephyr.protocol.member import is_address
from zephyr.protocol.model import Address, NodeId
from zephyr.redis.replies import OK, CommandError
from zephyr.ring.slots import key_slot

SETTLE_S: Final = 0.01
"""Clients ask for the map the moment a node dies, and redis-py does not ask again for a second. So the reply waits
until this node has seen its own connection to that node break, which takes a few turns of the event loop."""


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


def accept(session: Session) -> object:
    """READONLY, READWRITE and ASKING, which change nothing here."""
    if not session.api.is_cluster:
        raise CommandError("ERR This instance has cluster support disabled")
    return OK


def _slot_map(session: Session) -> SlotMap:
    accept(session)
    api, node = session.api, session.commands.served_node()
    if not node.view.owners:
        raise CommandError("CLUSTERDOWN this node has no ring yet")
    if api.slot_map is None or not api.slot_map.is_current(node):
        api.slot_map = SlotMap(node)
    return api.slot_map


async def _settled_map(session: Session) -> SlotMap:
    accept(session)
    await asyncio.sleep(SETTLE_S)
    return _slot_map(session)


async def slots(session: Session) -> object:
    """CLUSTER SLOTS."""
    return (await _settled_map(session)).slots()


async def shards(session: Session) -> object:
    """CLUSTER SHARDS."""
    return [
        {
            b"slots": [slot for ends in shard.ranges for slot in ends],
            b"nodes": [
                {
                    b"id": shard.id.encode(),
                    b"port": shard.port,
                    **({b"tls-port": shard.port} if session.commands.settings.tls_cert else {}),
                    b"ip": shard.host.encode(),
                    b"endpoint": shard.host.encode(),
                    b"role": b"master",
                    b"replication-offset": 0,
                    b"health": b"online",
                }
            ],
        }
        for shard in (await _settled_map(session)).shards
    ]


async def nodes(session: Session) -> object:
    """CLUSTER NODES."""
    slot_map, lines = await _settled_map(session), []
    for shard in slot_map.shards:
        flags = "myself,master" if shard is slot_map.own else "master"
        ranges = "".join(f" {first}" if first == last else f" {first}-{last}" for first, last in shard.ranges)
        lines.append(f"{shard.id} {shard.host}:{shard.port}@0 {flags} - 0 0 {slot_map.epoch} connected{ranges}\n")
    return verbatim("".join(lines))


def info(session: Session) -> object:
    """CLUSTER INFO. The state stays `ok` while slots have failed, or clients would give up the other slots too."""
    slot_map = _slot_map(session)
    fields = {
        "state": "ok",
        "slots_assigned": SLOTS,
        "slots_ok": SLOTS - slot_map.failed,
        "slots_pfail": 0,
        "slots_fail": slot_map.failed,
        "known_nodes": len(slot_map.shards),
        "size": sum(bool(shard.ranges) for shard in slot_map.shards),
        "current_epoch": slot_map.epoch,
        "my_epoch": slot_map.epoch,
    }
    return verbatim("".join(f"cluster_{name}:{value}\r\n" for name, value in fields.items()))


def myid(session: Session) -> object:
    """CLUSTER MYID."""
    accept(session)
    return hex_id(session.commands.settings.id).encode()


def keyslot(session: Session, name: bytes) -> object:
    """CLUSTER KEYSLOT key."""
    accept(session)
    return key_slot(name)
