"""The memory of this process, as the system sees it."""

from __future__ import annotations

import ctypes
import mmap
from pathlib import Path

_STATM = Path("/proc/self/statm")
_malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)


def resident_bytes() -> int | None:
    """Return the resident set size. None without `/proc`, or while no file can be opened."""
    try:
        return int(_STATM.read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return None


def trim() -> None:
    """Return the free pages inside the C heap to the system. Only glibc offers this."""
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
