"""INFO, CONFIG GET and TIME. Figures describe this node; those that it does not measure are left out."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import Final, TypeAlias

from zephyr import __version__
from zephyr.api.resp.encoding import verbatim
from zephyr.api.resp.session import Session
from zephyr.api.resp.slot_map import hex_id
from zephyr.node.status import StoreStatus
from zephyr.protocol.keys import DATABASES
from zephyr.protocol.posts import CHANNEL, PATTERN
from zephyr.redis.arguments import glob
from zephyr.redis.replies import CommandError
from zephyr.system.heap import resident_bytes

REDIS_VERSION: Final = "7.0.15"
"""The release whose replies ours follow. Clients choose their commands by it."""
EVICTION_POLICY: Final = "allkeys-lru"
"""The closest of Redis's policies: any key can be evicted."""
PATTERNS_MAX: Final = 32

Fields: TypeAlias = dict[str, object]


def time_(_session: Session) -> object:
    """TIME."""
    return [b"%d" % part for part in divmod(time.time_ns() // 1000, 1_000_000)]


def config_get(session: Session, *patterns: bytes) -> object:
    """CONFIG GET pattern [pattern ...]."""
    if len(patterns) > PATTERNS_MAX:
        raise CommandError(f"ERR CONFIG GET takes at most {PATTERNS_MAX} patterns")
    settings = session.commands.settings
    values = {
        b"appendonly": "no",
        b"cluster-enabled": "yes" if session.is_cluster else "no",
        b"cluster-require-full-coverage": "no",
        b"databases": DATABASES,
        b"latency-monitor-threshold": 0,
        b"latency-tracking": "no",
        b"maxclients": settings.connections_max,
        b"maxmemory": settings.memory,
        b"maxmemory-policy": EVICTION_POLICY,
        b"notify-keyspace-events": "",
        b"port": session.port,
        b"proto-max-bulk-len": settings.value_max,
        b"save": "",
        b"timeout": 0,
    }
    tests = [glob(pattern.lower()) for pattern in patterns]
    return {name: str(value).encode() for name, value in values.items() if any(test(name) for test in tests)}


def info(session: Session, *names: bytes) -> object:
    """INFO [section ...]."""
    wanted = {name.lower() for name in names}
    is_all = not wanted or not wanted.isdisjoint((b"all", b"default", b"everything"))
    store = session.commands.served_node().status(session.commands.now()).store
    sections = [
        f"# {title}\r\n"
        + "".join(f"{name}:{value}\r\n" for name, value in read(session, store).items() if value is not None)
        for title, read in _SECTIONS.items()
        if is_all or title.lower().encode() in wanted
    ]
    return verbatim("\r\n".join(sections))


def _server(session: Session, _store: StoreStatus) -> Fields:
    api, now = session.api, session.commands.now()
    uptime_s = int(now.monotonic_s - api.started.monotonic_s)
    return {
        "redis_version": REDIS_VERSION,
        "zephyr_version": __version__,
        "zephyr_node": session.commands.settings.id,
        "zephyr_cluster_id": session.commands.served_node().cluster.upgrade_status(()).cluster_id or None,
        "redis_mode": "cluster" if session.is_cluster else "standalone",
        "os": os.uname().sysname,
        "arch_bits": sys.maxsize.bit_length() + 1,
        "process_id": os.getpid(),
        "run_id": hex_id(f"{session.commands.settings.id} {api.started.unix_ms}"),
        "tcp_port": session.port,
        "server_time_usec": now.unix_ms * 1000,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86400,
    }


def _clients(session: Session, _store: StoreStatus) -> Fields:
    connections_max = session.commands.settings.connections_max
    return {"connected_clients": len(session.api.sessions), "maxclients": connections_max, "blocked_clients": 0}


def _memory(session: Session, store: StoreStatus) -> Fields:
    return {
        "used_memory": store.bytes_used,
        "used_memory_human": f"{store.bytes_used / (1 << 20):.2f}M",
        "used_memory_rss": resident_bytes(),
        "number_of_cached_scripts": len(session.api.scripts.texts),
        "maxmemory": session.commands.settings.memory,
        "maxmemory_policy": EVICTION_POLICY,
    }


def _persistence(session: Session, _store: StoreStatus) -> Fields:
    """Ioredis holds its commands back while a server is loading. It sends nothing that could get it sent away."""
    is_loading = not session.commands.served_node().view.owners
    if is_loading and session.commands.is_cut_off():
        session.has_quit = True
    return {"loading": int(is_loading), "aof_enabled": 0}


def _stats(session: Session, store: StoreStatus) -> Fields:
    names = session.commands.served_node().hub.subscribers.by_name
    return {
        "total_connections_received": session.api.session_count,
        "total_commands_processed": sum(session.api.calls.values()),
        "expired_keys": store.expired,
        "evicted_keys": store.evictions,
        "keyspace_hits": session.commands.counts.hits,
        "keyspace_misses": session.commands.counts.misses,
        "pubsub_channels": len(names[CHANNEL]),
        "pubsub_patterns": len(names[PATTERN]),
    }


def _keyspace(_session: Session, store: StoreStatus) -> Fields:
    """Count this node's replicas. Parsers need `avg_ttl`, for which 0 means unknown."""
    return {
        f"db{database}": f"keys={count},expires={expiring},avg_ttl=0"
        for database, (count, expiring) in store.items_by_database.items()
    }


_SECTIONS: Final[dict[str, Callable[[Session, StoreStatus], Fields]]] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": _memory,
    "Persistence": _persistence,
    "Stats": _stats,
    "Replication": lambda *_: {"role": "master", "connected_slaves": 0},
    "CPU": lambda *_: {"used_cpu_sys": os.times().system, "used_cpu_user": os.times().user},
    "Cluster": lambda session, _: {"cluster_enabled": int(session.is_cluster)},
    "Keyspace": _keyspace,
}
