"""Limits of the process: open files, TLS connections and garbage collection."""

import contextlib
import gc
import resource
from dataclasses import replace

import structlog

from zephyr.config import Settings
from zephyr.system.cgroup import default_connections
from zephyr.telemetry.connection_use import LimitOrigin

FILES_BESIDE_CLIENTS = 2048
"""File descriptors for all other uses than clients' connections: peers in both directions, etcd, and the process
itself."""
MACOS_OPEN_MAX = 10_240
TLS_CONNECTION_BYTES = 40 << 10
TLS_MEMORY_SHARE = 1 / 4
"""Share of the container for clients' TLS connections. The memory guard can take that much from the store."""
COLLECT_AFTER = 20_000
"""Number of new containers after which the garbage collector looks for cycles. Requests make no cycles, so looking more
often finds nothing. With CPython's default of 700, the collector would run several times in one batch."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


def with_connection_limit(settings: Settings, system_bytes: int) -> tuple[Settings, LimitOrigin]:
    """Return settings with no more clients than this process has files and memory for, and what has set their number.

    To fit the default to a container's memory is routine, and so overrides nothing.
    """
    fitted = with_tls_memory(settings, system_bytes)
    allowed, asked = with_files(fitted), settings.connections_max
    if allowed is not fitted:
        return allowed, LimitOrigin("open-files", asked)
    if fitted is not settings:
        is_default = asked in (usual := Settings().connections_max, default_connections(settings.memory, usual))
        return fitted, LimitOrigin("tls-memory", None if is_default else asked)
    return settings, LimitOrigin()


def with_files(settings: Settings) -> Settings:
    """Allow this process to open as many sockets as the settings need.

    If the system does not allow that many, return settings with fewer clients. At least half of the files remain for
    peers and etcd.
    """
    wanted = settings.connections_max + FILES_BESIDE_CLIENTS
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < allowed:
        allowed = _raise_file_limit(soft, allowed, hard)
    if allowed == wanted:
        return settings
    connections_max = max(allowed - FILES_BESIDE_CLIENTS, allowed // 2)
    log.warning("file-limit", allowed=allowed, wanted=wanted, connections_max=connections_max, detail="raise ulimit -n")
    return replace(settings, connections_max=connections_max)


def _raise_file_limit(soft: int, wanted: int, hard: int) -> int:
    """Return the new soft limit. macOS reports no hard limit, but may refuse more than its `OPEN_MAX`."""
    for limit in (wanted, max(soft, min(wanted, MACOS_OPEN_MAX))):
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return limit
    return soft


def with_tls_memory(settings: Settings, system_bytes: int) -> Settings:
    """Return settings with no more TLS clients than fit a process that the system kills at `system_bytes`."""
    connections_max = max(1, int(system_bytes * TLS_MEMORY_SHARE / TLS_CONNECTION_BYTES))
    if not settings.tls_cert or settings.connections_max <= connections_max:
        return settings
    log.info("tls-connection-limit", connections_max=connections_max, detail="more need a higher memory limit")
    return replace(settings, connections_max=connections_max)


def tune_collector() -> None:
    """Make the garbage collector run less often, and ignore all objects that exist already, such as modules."""
    gc.freeze()
    gc.set_threshold(COLLECT_AFTER)
    gc.enable()
