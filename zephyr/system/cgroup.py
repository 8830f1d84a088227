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
CONNECTION_BYTES = 10 << 10
"""An idle client connection without TLS takes 8 KiB. The rest allows for the gaps that closed ones leave."""
FULL_GAPS_BYTES = 4 << 20
"""A process with a full store takes about this much more than it has accounted for."""
PRIVATE_BYTES = 56 << 20
"""The part of `PROCESS_BYTES` that is not program code."""
MARGIN_SHARE = 1 / 10
MARGIN_BYTES_MAX = 48 << 20
"""The hard limit leaves this much of the process's allowance to the program's code and the kernel."""
SYSTEM_SHARE_MAX = 0.98
"""The largest share of the process's allowance that the process plans to use."""
SOFT_SHARE = 0.88
SOFT_MARGIN_BYTES = 80 << 20
"""The soft limit is `SOFT_SHARE` of the hard limit. It rises to that share of the usable memory, as far as it still
leaves this margin for the smallest total of the buffers at their peak, and for the kernel."""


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


def limits_within(allowed_bytes: int) -> tuple[int, int, int]:
    """Return the memory guard's soft limit, hard limit and usable memory, for a process that may take this much."""
    usable_bytes = allowed_bytes * SYSTEM_SHARE_MAX
    hard_bytes = min(usable_bytes, allowed_bytes - min(allowed_bytes * MARGIN_SHARE, MARGIN_BYTES_MAX))
    soft_bytes = max(hard_bytes * SOFT_SHARE, min(usable_bytes * SOFT_SHARE, allowed_bytes - SOFT_MARGIN_BYTES))
    return int(soft_bytes), int(hard_bytes), int(usable_bytes)


def default_connections(memory_bytes: int, usual_count: int) -> int:
    """Return the default of `--connections-max`: as many as fit between a full store and the guard's soft limit."""
    soft_bytes, _, _ = limits_within(int(PROCESS_BYTES + memory_bytes / CONTAINER_SHARE))
    return min(usual_count, (soft_bytes - PRIVATE_BYTES - FULL_GAPS_BYTES - memory_bytes) // CONNECTION_BYTES)
