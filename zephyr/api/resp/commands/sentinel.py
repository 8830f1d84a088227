"""Emulates the discovery commands of Redis Sentinel, for clients that offer no other failover.

Each node is a sentinel. `--redis-sentinel-port` serves nothing else, and spreads its clients over the nodes
(`zephyr.api.resp.cluster.sentinel_balancer`).

At `--redis`, a node reports itself as the master of any name. A node that is not ready names a peer. Most clients ask
again when their connection breaks. Jedis only listens for `+switch-master`, so a node announces itself there whenever a
peer goes away. A node that stops announces a peer, but only after its last reply: on that event go-redis closes the
connections that are in use, and repeats their commands.

A node that is cut off must get rid of its clients. It says `+sdown` for node-redis, and announces a peer for Jedis.
Then it disconnects them, because it will not see the next failure. Lettuce keeps asking it, unless its HELLO fails.

There are no replicas. Predis and others ask a listed one for its role, and fail unless it says that it is a replica.
"""

from typing import Final

from zephyr.api.resp.cluster.masters import MasterCandidate, Masters
from zephyr.api.resp.cluster.sentinel_balancer import SentinelBalancer, chosen
from zephyr.api.resp.cluster.slot_map import hex_id
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandSpec, Trait
from zephyr.redis.replies import CommandError

_STARTING: Final = "IDONTKNOW this node is starting"
_NO_MASTER: Final = "IDONTKNOW this node is not ready, and knows no other that is"
"""After this code, unlike after a null, all clients but Lettuce ask the next node."""


def check_served(spec: CommandSpec) -> None:
    """Refuse a command that the Sentinel port does not serve. Clients know the beginning of the error from Redis."""
    if not spec.has(Trait.AT_SENTINEL_PORT):
        name = spec.name.partition("|")[0]
        raise CommandError(
            f"ERR unknown command '{name}' at a Sentinel port: connect as a Sentinel client, or to the port of --redis"
        )


def check_welcome(session: RedisSession) -> None:
    """Refuse the HELLO of a client of Sentinel while this node knows no master for it.

    `--redis` has other clients too, so it refuses only the hosts that have asked in vain.
    """
    known = session.api.masters
    is_asking = session.server_port.is_sentinel or (known is not None and session.host in known.unanswered_hosts)
    if is_asking and not session.server_port.is_cluster and _found(session) is None:
        raise CommandError(_NO_MASTER)


def _masters(session: RedisSession) -> Masters:
    if session.server_port.is_cluster:
        raise CommandError(
            "ERR this port is for cluster clients: use --redis for Sentinel, and --redis-cluster-port for a cluster"
        )
    if session.api.masters is None:
        raise CommandError(_STARTING)
    return session.api.masters


def _balancer(session: RedisSession) -> SentinelBalancer:
    if session.api.balancer is None:
        raise CommandError(_STARTING)
    return session.api.balancer


def _names(session: RedisSession) -> list[bytes]:
    return _balancer(session).names if session.server_port.is_sentinel else _masters(session).listed_names


def _others(session: RedisSession) -> list[MasterCandidate]:
    return _balancer(session).sentinels() if session.server_port.is_sentinel else _masters(session).peers()


def _found(session: RedisSession) -> MasterCandidate | None:
    return (
        chosen(session.host, _balancer(session).masters)
        if session.server_port.is_sentinel
        else _masters(session).master()
    )


def _check_name(session: RedisSession, name: bytes) -> None:
    if name not in _names(session) and session.server_port.is_sentinel:
        raise CommandError("ERR No such master with that name; see --redis-sentinel-names")


def _master(session: RedisSession, name: bytes) -> MasterCandidate:
    _check_name(session, name)
    if not session.server_port.is_sentinel:
        _masters(session).remember(name)
    if (found := _found(session)) is None:
        if not session.server_port.is_sentinel:
            _masters(session).note_unanswered(session.host)
        raise CommandError(_NO_MASTER)
    return found


def _described(name: bytes, peer: MasterCandidate, flags: bytes) -> dict[bytes, bytes]:
    """Predis reads these fields by their position."""
    address = {b"ip": peer.host.encode(), b"port": b"%d" % peer.port}
    return {b"name": name, **address, b"runid": hex_id(peer.id).encode(), b"flags": flags}


def _described_master(session: RedisSession, name: bytes, peer: MasterCandidate) -> dict[bytes, bytes]:
    counts = {b"config-epoch": 0, b"num-slaves": 0, b"num-other-sentinels": len(_others(session)), b"quorum": 1}
    fields = _described(name, peer, b"master") | {b"role-reported": b"master"}
    return fields | {field: b"%d" % count for field, count in counts.items()}


def master_address(session: RedisSession, name: bytes) -> object:
    """SENTINEL GET-MASTER-ADDR-BY-NAME name."""
    if session.server_port.is_sentinel and name not in _names(session):
        return None
    found = _master(session, name)
    return [found.host.encode(), b"%d" % found.port]


def master(session: RedisSession, name: bytes) -> object:
    """SENTINEL MASTER name."""
    return _described_master(session, name, _master(session, name))


def masters(session: RedisSession) -> object:
    """SENTINEL MASTERS. redis-py looks for its name in this list, so the names are the same on all nodes."""
    found = _found(session)
    return [] if found is None else [_described_master(session, name, found) for name in _names(session)]


def sentinels(session: RedisSession, name: bytes) -> object:
    """SENTINEL SENTINELS name."""
    _check_name(session, name)
    return [_described(hex_id(peer.id).encode(), peer, b"sentinel") for peer in _others(session)]


def replicas(session: RedisSession, name: bytes) -> object:
    """SENTINEL REPLICAS name, and SLAVES."""
    _check_name(session, name)
    return []


def role(session: RedisSession) -> object:
    """ROLE."""
    if session.server_port.is_sentinel:
        return [b"sentinel", _names(session)]
    return [b"master", 0, []]


def info_fields(session: RedisSession) -> dict[str, object]:
    """Return INFO's section on Sentinel."""
    found = _found(session)
    names = [] if found is None else _names(session)
    fields: dict[str, object] = {"sentinel_masters": len(names), "sentinel_tilt": 0}
    if found is not None:
        rest = f"status=ok,address={found.host}:{found.port},slaves=0,sentinels={len(_others(session)) + 1}"
        for number, name in enumerate(names):
            fields[f"master{number}"] = f"name={name.decode()},{rest}"
    return fields
