"""Sentinel's discovery, for clients that offer no other failover.

Each node is a sentinel, and for any name its own master. One that is not ready names a peer. There are no replicas.
Most clients ask again when their connection breaks. Jedis only listens for `+switch-master`, so a node announces itself
there whenever a peer goes away. node-redis first reconnects to the same node, so one that is cut off says `+sdown`.
"""

from __future__ import annotations

from zephyr.api.resp.cluster.masters import Masters, Peer
from zephyr.api.resp.cluster.slot_map import hex_id
from zephyr.api.resp.session import Session
from zephyr.redis.replies import CommandError


def _masters(session: Session) -> Masters:
    if session.is_cluster:
        raise CommandError(
            "ERR this port is for cluster clients: use --redis for Sentinel, and --redis-cluster-port for a cluster"
        )
    if session.api.masters is None:
        raise CommandError("IDONTKNOW this node is starting")
    return session.api.masters


def _master(session: Session, name: bytes) -> Peer:
    masters = _masters(session)
    masters.remember(name)
    if (master := masters.master()) is None:  # After this code, unlike after a null, all clients ask the next node.
        raise CommandError("IDONTKNOW this node is not ready, and knows no other that is")
    return master


def _described(name: bytes, peer: Peer, flags: bytes) -> dict[bytes, bytes]:
    """Predis reads these fields by their position."""
    address = {b"ip": peer.host.encode(), b"port": b"%d" % peer.port}
    return {b"name": name, **address, b"runid": hex_id(peer.id).encode(), b"flags": flags}


def _described_master(masters: Masters, name: bytes, peer: Peer) -> dict[bytes, bytes]:
    counts = {b"config-epoch": 0, b"num-slaves": 0, b"num-other-sentinels": len(masters.peers()), b"quorum": 1}
    fields = _described(name, peer, b"master") | {b"role-reported": b"master"}
    return fields | {field: b"%d" % count for field, count in counts.items()}


def master_address(session: Session, name: bytes) -> object:
    """SENTINEL GET-MASTER-ADDR-BY-NAME name."""
    found = _master(session, name)
    return [found.host.encode(), b"%d" % found.port]


def master(session: Session, name: bytes) -> object:
    """SENTINEL MASTER name."""
    return _described_master(_masters(session), name, _master(session, name))


def masters(session: Session) -> object:
    """SENTINEL MASTERS. redis-py looks for its name in this list, so the names are the same on all nodes."""
    known = _masters(session)
    found = known.master()
    return [] if found is None else [_described_master(known, name, found) for name in known.listed_names]


def sentinels(session: Session, _name: bytes) -> object:
    """SENTINEL SENTINELS name."""
    return [_described(hex_id(peer.id).encode(), peer, b"sentinel") for peer in _masters(session).peers()]


def replicas(session: Session, _name: bytes) -> object:
    """SENTINEL REPLICAS name, and SLAVES."""
    _masters(session)
    return []
