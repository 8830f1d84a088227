"""Reads and writes the kept ring record (`zephyr.membership.kept_ring`), as opaque bytes, off the event loop.

A failing disk holds up neither the node nor its exit. Its failure is logged, and the write is tried again.
"""

import asyncio
import contextlib
from functools import partial

import structlog

from zephyr.config import STALL_MAX_S, Settings
from zephyr.protocol.events import KeepRing
from zephyr.protocol.limits import RING_RECORD_BYTES_MAX
from zephyr.runtime.state_disk import RELEASE_MAX_S
from zephyr.system.errors import error_name
from zephyr.system.state_folder import RingFile
from zephyr.system.tasks import in_thread

FILE_BYTES_MAX = 2 * RING_RECORD_BYTES_MAX
WRITE_AGAIN_S = 5.0
TOUCH_SHARE = 1 / 4
"""The file is touched after this share of `--tombstone-grace`. Otherwise a node that shares the folder would take it
for abandoned right after a crash."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class RingDisk:
    """Brings the file up to date, one write at a time. Of the records that arrive meanwhile, only the last counts."""

    def __init__(self, file: RingFile, settings: Settings) -> None:
        self._file = file
        self._touch_s = settings.tombstone_grace * TOUCH_SHARE
        self._wanted: bytes | None = None
        """What the file should have, until it does."""
        self._changed = asyncio.Event()
        self._written = asyncio.Event()
        self._has_failed = False

    async def load(self) -> bytes | None:
        """Return the file of an earlier process, if there is one that can be read."""
        try:
            async with asyncio.timeout(STALL_MAX_S):
                return await in_thread(partial(self._file.read, FILE_BYTES_MAX))
        except OSError as error:
            detail = f"the ring record in --state-dir is ignored: {error_name(error)}"
            log.warning("kept-ring-ignored", file=str(self._file.path), detail=detail)
            return None

    def keep(self, effect: KeepRing) -> None:
        """Let `run` write a file."""
        self._wanted = effect.file
        self._written.clear()
        self._changed.set()

    async def run(self) -> None:
        """Write until cancelled. A call that hangs is never given up, because it could overwrite a later record."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(WRITE_AGAIN_S if self._has_failed else self._touch_s):
                    await self._changed.wait()
            self._changed.clear()
            if self._wanted is not None:
                await self._write(self._wanted)
            else:
                with contextlib.suppress(OSError):
                    await in_thread(self._file.touch)

    async def _write(self, file: bytes) -> None:
        try:
            await in_thread(partial(self._file.write, file) if file else self._file.remove)
        except OSError as error:
            if not self._has_failed:
                detail = "after a crash, this node may start with an outdated ring, or with none; fix --state-dir"
                log.warning("ring-not-kept", file=str(self._file.path), reason=error_name(error), detail=detail)
            self._has_failed = True
            return
        self._has_failed = False
        if self._wanted is file:
            self._wanted = None
            self._written.set()

    async def flush(self) -> None:
        """Give the last write a moment before the exit."""
        if self._wanted is not None and not self._has_failed:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RELEASE_MAX_S):
                    await self._written.wait()
