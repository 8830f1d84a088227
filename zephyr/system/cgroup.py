"""Reads this process's memory limit from its cgroups. The default of `--memory` is computed from it.

A container's limit is the lowest limit of its control group and of the groups above it:

    version 2    /proc/self/cgroup has `0::/PATH`;           /sys/fs/cgroup/PATH/memory.max and memory.high
    version 1    /proc/self/cgroup has `N:...memory...:/PATH`;  /sys/fs/cgroup/memory/PATH/memory.limit_in_bytes

Above `memory.high` the kernel throttles a process instead of killing it, which is no better for a node.

Within a container, PATH may be the path on the host, while only the container's own group is mounted, at the top. So a
missing folder is skipped, and the groups above it are still read.
"""

import os
from pathlib import Path

PROCESS_BYTES = 100 << 20
"""Memory of a node with an empty store: the interpreter, the libraries, and buffers of requests."""
CONTAINER_SHARE = 3 / 4
"""Share of the container's memory beyond `PROCESS_BYTES`. The rest is for full buffers (`zephyr.protocol.limits`) and
gaps in the heap."""
MACHINE_SHARE = 1 / 4
"""Share of the machine's memory where no container limits it, because a machine runs other programs and maybe nodes."""
MEMORY_BYTES_MIN = 16 << 20
"""Lower bound of the default, for the smallest containers."""
CONNECTION_BYTES = 9 << 10
"""The memory of an idle client connection without TLS."""
CONNECTIONS_BYTES = 20 << 20
CONNECTIONS_SHARE = 1 / 8
"""A process with a full store has this much to spare, and this share of `--memory`, before the memory guard evicts."""


def default_memory_bytes(root: Path = Path("/"), nodes: int = 1) -> int:
    """Return the default of `--memory`, in whole MiB. `root` is the folder that has `proc` and `sys`.

    Several `nodes` share what one would take.
    """
    total_bytes = machine_bytes()
    limit_bytes = container_limit_bytes(root)
    if limit_bytes is None or limit_bytes >= total_bytes:
        memory_bytes = total_bytes * MACHINE_SHARE
    else:
        memory_bytes = (limit_bytes - nodes * PROCESS_BYTES) * CONTAINER_SHARE
    return max(int(memory_bytes / nodes) >> 20 << 20, MEMORY_BYTES_MIN)


def process_limit_bytes(root: Path = Path("/")) -> int:
    """Return the memory at which the system kills or throttles this process: the container's or the machine's limit."""
    return min(container_limit_bytes(root) or machine_bytes(), machine_bytes())


def machine_bytes() -> int:
    """Return the physical memory of the machine."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def container_limit_bytes(root: Path) -> int | None:
    """Return the lowest limit of the control groups of this process, or None where no group has a limit."""
    files: list[Path] = []
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        if not controllers:
            folder, names = root / "sys/fs/cgroup", ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            folder, names = root / "sys/fs/cgroup/memory", ["memory.limit_in_bytes"]
        else:
            continue
        group = Path(path.lstrip("/"))
        files += [folder / at / name for at in (group, *group.parents) for name in names]
    limits = [int(text) for text in map(_read, files) if text.isdecimal()]
    return min((limit for limit in limits if limit), default=None)


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii").strip()
    except OSError, UnicodeDecodeError:
        return ""


def default_connections(memory_bytes: int, usual_count: int) -> int:
    """Return the default of `--connections-max`: no more than fit beside a full store, so that they evict nothing."""
    return min(usual_count, (CONNECTIONS_BYTES + int(memory_bytes * CONNECTIONS_SHARE)) // CONNECTION_BYTES)
