"""Predicts whether saving the state will finish within `--drain-timeout`, from the speed of the last save.

A process saves once, as it exits. So the speed travels to the next process, as an extended attribute of the state file.
Sizes are bytes of the store's memory and not of the file, because small entries take time by their number.
"""

import contextlib
import os
from math import ceil
from pathlib import Path

from zephyr.config import SAVED_BYTES_PER_S, Settings

FINISH_S = 2.0
FINISH_SHARE = 0.2
"""Saving ends this long before the exit, or this share of a short `--drain-timeout`, so that the file can be
renamed."""
PREPARE_S = 0.5
"""Time from the end of `--shutdown-delay` until saving begins, in which the other members learn of the stop."""
MEASURED_BYTES_MIN = 4 << 20
"""A smaller save shows the disk's latency, and not its speed."""
MARGIN = 1.5
"""The next save may take this much longer than the last one, for example because all nodes share a disk."""

_SPEED = "user.zephyr.speed"


class SaveTime:
    """Carries the speed of saving across restarts, and warns if `--drain-timeout` is too short."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.finish_s = min(FINISH_S, FINISH_SHARE * settings.drain_timeout)
        self._bytes_per_s = 0
        """0 until a save has been measured."""

    def recall(self, file: Path) -> None:
        """Take the speed from the file of the last process. This blocks."""
        with contextlib.suppress(OSError, AttributeError, ValueError):
            self._bytes_per_s = max(0, int(os.getxattr(file, _SPEED, follow_symlinks=False)[:20]))

    def record(self, file: Path, size_bytes: int, took_s: float) -> None:
        """Leave the speed of this save with its file, or that of an earlier one if this one is small. This blocks."""
        bytes_per_s = int(size_bytes / took_s) if size_bytes >= MEASURED_BYTES_MIN and took_s else self._bytes_per_s
        with contextlib.suppress(OSError, AttributeError):
            os.setxattr(file, _SPEED, b"%d" % bytes_per_s, follow_symlinks=False)

    def notices(self, size_bytes: int) -> list[str]:
        """Return a warning if the file of a store of this size may be cut short."""
        settings, speed = self._settings, self._bytes_per_s or SAVED_BYTES_PER_S
        saving_s = size_bytes / speed * (MARGIN if self._bytes_per_s else 1)
        before_s = settings.shutdown_delay + PREPARE_S + saving_s
        if size_bytes < MEASURED_BYTES_MIN or before_s + self.finish_s <= settings.drain_timeout:
            return []
        needed_s = ceil(min(before_s + FINISH_S, before_s / (1 - FINISH_SHARE)))
        source = "its last save" if self._bytes_per_s else "a slow disk"
        return [
            (
                f"a stop may lose keys: --drain-timeout {settings.drain_timeout:g}s is too short to save "
                f"{size_bytes >> 20} MiB at the {ceil(speed / (1 << 20))} MiB/s of {source}; set at least {needed_s}s"
            )
        ]
