"""The ring as a Redis Cluster, for `--redis-cluster-port` and `--redis-cluster`.

Each member appears as a primary without replicas (`zephyr.api.resp.cluster.slot_map`). Both Redis ports describe the
same map.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import Final

from zephyr.api.resp.cluster.slot_map import SlotMap, hex_id
from zephyr.api.resp.cluster.topology import CUT_OFF
from zephyr.api.resp.session import Session
from zephyr.api.resp.wire.encoding import verbatim
from zephyr.config import SLOTS
from zephyr.protocol.model import NodeId
from zephyr.redis.replies import OK, CommandError
from zephyr.ring.slots import key_slot
from zephyr.system.clock import monotonic_s

SETTLE_S: Final = 0.01
"""Clients ask for the map the moment a node dies, and redis-py does not ask again for a second. So the reply waits
until this node has seen its own connection to that node break, which takes a few turns of the event loop."""


def accept(session: Session) -> object:
    """READONLY, READWRITE and ASKING, which change nothing here."""
    if not session.commands.settings.cluster_listener:
        raise CommandError("ERR This instance has cluster support disabled")
    return OK


def _slot_map(session: Session) -> SlotMap:
    accept(session)
    topology = session.api.topology
    if topology is None or not session.commands.served_node().view.owners:
        raise CommandError("CLUSTERDOWN this node has no ring yet")
    topology.poll(monotonic_s())
    if topology.is_cut_off and session.api.cluster_address:  # Its map would make the client forget all other nodes.
        raise CommandError(CUT_OFF)
    return topology.map


def _epoch(session: Session) -> int:
    return session.commands.served_node().view.number


async def _settled_map(session: Session) -> SlotMap:
    accept(session)
    await asyncio.sleep(SETTLE_S)
    slot_map = _slot_map(session)
    session.informed_s = monotonic_s()
    return slot_map


def passed_over(session: Session, *, is_exact: bool) -> frozenset[NodeId] | None:
    """Return the members whose slots this node's scans cover in their place. None if they cover all slots.

    A client that has seen no MOVED since a member came does not ask that member. It is better to list a key twice than
    never, so a scan covers those slots too, unless it `is_exact`.
    """
    topology = session.api.topology
    if topology is None or not session.is_cluster:
        return None
    topology.poll(monotonic_s())
    return topology.passed_over(session.informed_s if session.is_cluster_port and not is_exact else inf)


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
        lines.append(f"{shard.id} {shard.host}:{shard.port}@0 {flags} - 0 0 {_epoch(session)} connected{ranges}\n")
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
        "current_epoch": _epoch(session),
        "my_epoch": _epoch(session),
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
