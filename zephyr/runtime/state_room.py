"""Watches whether the state folder could take this node's file, so that an operator learns it before a restart."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

import structlog

from zephyr.config import STALL_MAX_S
from zephyr.node.view import NodeView
from zephyr.protocol.events import StateRoomChanged
from zephyr.runtime.state_disk import StateDisk
from zephyr.store.state_size import MARGIN_SHARE
from zephyr.system.clock import monotonic_s
from zephyr.system.errors import error_name

LOOK_S: Final = 5.0
MEASURE_AGAIN_S: Final = 120.0
"""Measuring the file reads every entry. It is repeated sooner only if the store has outgrown the margin, or shrunk."""
AMPLE_FACTOR: Final = 1.25
AMPLE_BYTES: Final = 1 << 20
"""A file is hardly larger than the store's memory. With this much more room than that, it is not measured."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class StateRoom:
    """Compares the size of the file with the room in the folder, and tells the node when it would not fit."""

    def __init__(self, disk: StateDisk, node: NodeView, dispatch: Callable[[StateRoomChanged], object]) -> None:
        self._disk = disk
        self._node = node
        self._dispatch = dispatch
        self.shortage = ""
        """Why the file would not fit. Empty if it would."""
        self._file_bytes = self._store_bytes = 0
        self._measured_s = -inf
        """When the file was last measured, beside the store's memory at that time."""
        self._is_due = asyncio.Event()

    def hurry(self) -> None:
        """Look at once, because the node is about to decide how it stops."""
        self._is_due.set()

    async def run(self) -> None:
        """Look at the folder regularly, until the node saves."""
        while self._disk.may_save_later:
            self._is_due.clear()
            looking = asyncio.ensure_future(self.look())
            try:
                # A call that hangs keeps its thread, so no other one is made until it has returned.
                if not (await asyncio.wait([looking], timeout=STALL_MAX_S))[0]:
                    self._report("the disk of its --state-dir does not answer")
                await looking
            finally:
                looking.cancel()
            timer = asyncio.get_running_loop().call_later(LOOK_S, self.hurry)
            try:
                await self._is_due.wait()
            finally:
                timer.cancel()

    async def look(self) -> None:
        """Compare once."""
        try:
            room_bytes = await self._disk.room_bytes()
        except OSError as error:
            self._report(f"its --state-dir cannot be written ({error_name(error)})")
            return
        store_bytes = self._node.store_usage().bytes_used
        if room_bytes >= AMPLE_FACTOR * store_bytes + AMPLE_BYTES or room_bytes >= await self._measure(store_bytes):
            self._report("")
        else:
            needed, room = (f"{size / (1 << 20):.1f} MiB" for size in (self._file_bytes + (1 << 20) / 20, room_bytes))
            self._report(f"its --state-dir has room for {room}, and its data needs {needed}")

    async def _measure(self, store_bytes: int) -> int:
        has_changed = abs(store_bytes - self._store_bytes) > MARGIN_SHARE * self._store_bytes
        if has_changed or monotonic_s() >= self._measured_s + MEASURE_AGAIN_S:
            size = self._node.state_size()
            for _ in size.slices():
                await asyncio.sleep(0)
            self._file_bytes, self._store_bytes, self._measured_s = size.bytes_max, store_bytes, monotonic_s()
        return self._file_bytes

    def _report(self, shortage: str) -> None:
        if shortage == self.shortage or not self._disk.may_save_later:
            return
        if not shortage:
            log.info("state-folder-has-room")
        elif not self.shortage:
            log.warning("state-folder-lacks-room", reason=shortage)
        self.shortage = shortage
        self._dispatch(StateRoomChanged(shortage))
