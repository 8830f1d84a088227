"""The ring as a Redis Cluster, for `--redis-cluster`.

Each member appears as a primary without replicas, which holds the slots whose first live owner it is. The map only
saves a hop and lists the nodes to fail over to: any node answers for any key, and none sends MOVED.
"""

from __future__ import annotations

import asyncio
from typing import Final

from zephyr.api.resp.encoding import verbatim
from zephyr.api.resp.session import Session
from zephyr.api.resp.slot_map import SlotMap, hex_id
from zephyr.config import SLOTS
from zephyr.redis.replies import OK, CommandError
from zephyr.ring.slots import key_slot

SETTLE_S: Final = 0.01
"""Clients ask for the map the moment a node dies, and redis-py does not ask again for a second. So the reply waits
until this node has seen its own connection to that node break, which takes a few turns of the event loop."""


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
