"""Reads and writes the state file of a warm restart, as opaque bytes, without blocking the event loop.

A failing disk may cost data, but never prevents the start or the exit: each call runs in a thread, is given up after
`STALL_MAX_S`, and its failure is logged. The file takes its place with its first piece, because any beginning of it can
be loaded, and a supervisor may kill the process at any moment.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from math import ceil, inf
from pathlib import Path
from typing import TypeVar

import structlog

from zephyr.config import STALL_MAX_S, Settings
from zephyr.documents.notices import notice
from zephyr.runtime.save_time import SaveTime
from zephyr.system import heap
from zephyr.system.cgroup import process_limit_bytes
from zephyr.system.clock import monotonic_s
from zephyr.system.errors import error_name
from zephyr.system.state_folder import FolderReader, FolderWriter, RingFile, StateFolder, is_in_memory
from zephyr.system.tasks import in_thread

PIECE_BYTES = 4 << 20
"""Bytes of one call to the disk. One piece is made while the previous one is written, and sits in the page cache."""
PIECE_MAX_S = 0.1
"""Small entries fill a piece slowly, and saving can end only between two pieces."""
RELEASE_MAX_S = 1.0
NAMED_IDS_MAX = 5
REMOVE_AGAIN_S = 5.0
PROGRESS_PERIOD_S = 2.0
HEADROOM_SHARE = 1 / 2
"""A file in memory (tmpfs) may take this share of what the process has left below its limit."""

_IN_MEMORY = "--state-dir is in memory, and more would exceed the memory limit"
_KILLED = "the process was killed; let its supervisor wait longer"
_T = TypeVar("_T")
log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class StateDisk:
    """Loads, removes and saves one node's state file, and reports disk problems to the operator."""

    def __init__(self, settings: Settings, processes: int = 1) -> None:
        """`processes` is the number of nodes that share the container."""
        self._settings = settings
        self._processes = processes
        self._folder: StateFolder | None = None
        self._found: FolderReader | None = None
        """The state file of the previous process, until it is removed."""
        self._is_unspent = False
        self._lock = asyncio.Lock()
        """Prevents a removal from deleting the file that a save has just written."""
        self._is_outdated = False
        """Whether the folder may have a file that lacks what this process has acknowledged."""
        self.problem = ""
        """What an operator must do, because an outdated file could not be removed."""
        self._notices: list[str] = []
        self._unusable = ""
        """Why `open` has failed."""
        self._reserved: FolderWriter | None = None
        self._has_begun_saving = False
        self.saved_bytes = 0
        """How much of the state is in the file that the next process would load."""
        self.time = SaveTime(settings)
        self.exit_s = inf
        """The monotonic second at which the process exits, saved or not."""

    @property
    def is_usable(self) -> bool:
        """Whether `open` has succeeded."""
        return self._folder is not None

    @property
    def ring_file(self) -> RingFile | None:
        """The file for the ring record, if the folder is usable."""
        return None if self._folder is None else self._folder.ring

    @property
    def may_save_later(self) -> bool:
        """Whether there is a usable folder, and `save` has not begun."""
        return self.is_usable and not self._has_begun_saving

    def metrics(self) -> dict[str, int]:
        """Return the gauges by name."""
        return {"zephyr_state_folder_unusable": int(bool(self._settings.state_dir) and not self.is_usable)}

    def status(self) -> tuple[list[str], list[str]]:
        """Return what an operator must repair, and what else is worth knowing."""
        why = self._unusable
        unusable = [notice("cannot-save", f"it loads and saves nothing, because {why}")] if why else []
        return [self.problem] if self.problem else [], [*unusable, *self._notices]

    async def open(self) -> None:
        """Claim this node's files, if there is a state folder."""
        settings = self._settings
        if not settings.state_dir:
            return
        try:
            self._folder = await _call(self._claim)
        except OSError as error:
            detail = "this node loads and saves nothing; fix --state-dir, and restart it"
            log.warning("state-folder-unusable", folder=settings.state_dir, reason=error_name(error), detail=detail)
            self._unusable = f"its --state-dir is unusable ({error_name(error)})"
            return
        if self._folder.had_part:
            self._notices.append("its last process exited before it had saved")

    async def tidy(self, members: frozenset[str], *, is_new_cluster: bool) -> None:
        """Remove the files that no node can use any more. Those of the ring's members may be current at any age.

        Beside a new cluster, the files of other ids may be all that is left of the old one. They stay, with a notice.
        """
        if self._folder is None:
            return
        with contextlib.suppress(OSError):
            if is_new_cluster and (others := await _call(partial(self._folder.other_ids, members))):
                named = ", ".join(others[:NAMED_IDS_MAX]) + (" and others" if len(others) > NAMED_IDS_MAX else "")
                text = f"it founded an empty cluster, although {self._settings.state_dir} has the state of {named}"
                self._notices.append(notice("other-state", text))
                log.warning("other-state", detail=f"{text}; has --id or --processes changed?")
                return
            if removed := await _call(partial(self._folder.remove_abandoned, self._settings.tombstone_grace, members)):
                log.info("state-files-removed", of=",".join(removed), detail="older than --tombstone-grace")

    def note_start(self) -> None:
        """Take note that the node runs. If it could not claim its folder, a file there becomes outdated."""
        self._is_outdated = self._is_outdated or (bool(self._settings.state_dir) and not self.is_usable)

    async def close(self) -> None:
        """Give up the claim. Try once more to remove an outdated file, because the folder may have been repaired."""
        with contextlib.suppress(OSError):
            if self._folder is not None or self._is_outdated:
                await _call(self._release, RELEASE_MAX_S)

    def _claim(self) -> StateFolder:
        return StateFolder(Path(self._settings.state_dir), self._settings.cluster, self._settings.id)

    def _release(self) -> None:
        folder = self._folder or self._claim()
        try:
            self._forget_found()
            if self._reserved is not None:
                self._reserved.discard()
            if self._is_outdated:
                folder.remove()
        finally:
            folder.release()

    def _forget_found(self) -> None:
        found, self._found = self._found, None
        if found is not None:
            with contextlib.suppress(OSError):
                found.close()

    async def load(self, feed: Callable[[bytes], bool]) -> bool:
        """Pass the saved state to `feed` in pieces, while it wants more. Return whether there may be a file.

        The file stays until `spend`, so a start that ends early costs nothing.
        """
        assert self._folder is not None
        try:
            if (reader := await _call(self._folder.open)) is None:
                return False
            self._found = reader
            await _call(partial(self.time.recall, self._folder.path))
            if reader.problem:
                self._notices.append(f"its last save was incomplete: {reader.problem}")
            progress = _ProgressLog("state-loading", file=str(self._folder.path), of_bytes=reader.size_bytes)
            while (piece := await _call(partial(reader.read, PIECE_BYTES))) and feed(piece):
                progress.add(len(piece))
        except OSError as error:
            log.warning("state-unreadable", file=str(self._folder.path), reason=error_name(error))
            self._notices.append(f"its state file could not be read: {error_name(error)}")
            if isinstance(error, _StalledError):
                self._found = None  # A thread still uses it.
        self._is_unspent = True
        return True

    async def spend(self) -> str:
        """Remove the file that `load` found. Return why a later process may still load it, or an empty string."""
        assert self._folder is not None
        async with self._lock:
            if not self._is_unspent:
                return ""
            self._is_unspent, self._is_outdated = False, True
            path = str(self._folder.path)
            try:
                reason = await _call(self._remove_or_wipe)
            except OSError as error:
                self.problem = f"it cannot remove its outdated state file ({error_name(error)}): delete {path}"
                detail = "delete it before this node starts again, or deleted keys may return"
                log.error("state-not-removed", file=path, reason=error_name(error), detail=detail)  # noqa: TRY400
                return error_name(error)
            self._is_outdated = False
            if reason:
                log.warning("state-emptied", file=path, reason=reason, detail="the file could not be removed")
                self._notices.append(f"it could only empty its state file, and may be unable to save: {reason}")
            return ""

    async def retry_removal(self) -> None:
        """Go on trying to remove an outdated file, so that a repair of the disk ends the problem."""
        while self.problem and self._folder is not None:
            await asyncio.sleep(REMOVE_AGAIN_S)
            async with self._lock:
                if self.problem:
                    try:
                        await _call(self._folder.remove)
                    except _StalledError:
                        return
                    except OSError:
                        continue
                    self.problem, self._is_outdated = "", False

    def _remove_or_wipe(self) -> str:
        """Return why the file was only emptied, or nothing. Raises OSError."""
        assert self._folder is not None
        found, self._found = self._found, None
        try:
            self._folder.remove()
        except OSError as error:
            if found is None:
                raise
            try:
                found.wipe()
            except OSError:
                raise error from None
            return error_name(error)
        finally:
            if found is not None:
                with contextlib.suppress(OSError):
                    found.close()
        return ""

    async def room_bytes(self) -> float:
        """Return the size of the largest file that `save` could write now. Raises OSError, and may hang."""
        assert self._folder is not None
        free_bytes = await in_thread(self._folder.free_bytes)
        # The file that was loaded is about to be removed.
        free_bytes += 0 if self._found is None else self._found.size_bytes
        room_bytes = min(free_bytes, await in_thread(self._memory_room_bytes))
        return max(0, room_bytes + (0 if self._reserved is None else self._reserved.reserved_bytes))

    async def reserve(self, size_bytes: int) -> tuple[str, str]:
        """Reserve disk space for `save`. Return (why that failed, why it is uncertain); each may be empty."""
        async with self._lock:
            if self._folder is None:
                return self._unusable or "it has no --state-dir", ""
            if self._has_begun_saving:
                return "", ""
            try:
                if size_bytes > await _call(self._memory_room_bytes):
                    raise OSError(_IN_MEMORY)  # noqa: TRY301  # as the disk's own refusals
                self._reserved = self._reserved or await _call(self._folder.create)
                is_reserved = await _call(partial(self._reserved.reserve, size_bytes))
            except OSError as error:
                if isinstance(error, _StalledError):
                    self._reserved = None  # A thread still uses it.
                log.warning("state-not-reserved", bytes=size_bytes, reason=error_name(error))
                needed = f"{ceil(size_bytes * 10 / (1 << 20)) / 10:.1f} MiB"
                return f"it needs {needed} in {self._settings.state_dir}: {error_name(error)}", ""
            return "", "" if is_reserved else "its disk has enough space now, but cannot reserve it"

    async def unreserve(self) -> None:
        """Release the reserved disk space, unless `save` has taken it."""
        async with self._lock:
            reserved, self._reserved = self._reserved, None
            if reserved is not None:
                with contextlib.suppress(OSError):
                    await _call(reserved.discard)

    async def save(self, state: Iterator[bytes], saved_bytes: Callable[[], int]) -> str:
        """Write a state, and let the event loop turn between its items. Return why some is missing, or nothing.

        `saved_bytes` returns how much of the store the items so far have covered.
        """
        assert self._folder is not None
        progress, problem = _ProgressLog("state-writing", file=str(self._folder.path)), ""
        try:
            async with self._lock:
                writer, self._reserved, self._has_begun_saving = self._reserved, None, True
            writer = writer or await _call(self._folder.create)
            try:
                await self._write(writer, state, progress)
            except _StalledError:
                raise  # A thread still uses the file.
            except OSError as error:
                problem = error_name(error)
            await self._publish(partial(writer.finish, problem))
            self.saved_bytes = writer.size_bytes
        except OSError as error:
            log.warning("state-not-written", file=str(self._folder.path), reason=problem or error_name(error))
            return problem or error_name(error)
        with contextlib.suppress(OSError):
            await _call(partial(self.time.record, self._folder.path, saved_bytes(), progress.took_s), RELEASE_MAX_S)
        if problem:
            log.warning("state-written-in-part", bytes=writer.size_bytes, reason=problem, took_s=progress.took_s)
        else:
            log.info("state-written", bytes=writer.size_bytes, took_s=progress.took_s)
        return problem

    async def _publish(self, put_in_place: Callable[[], None]) -> None:
        """Let the new file replace that of the previous process. Raises OSError."""
        async with self._lock:
            await _call(put_in_place)
            self._is_unspent = self._is_outdated = False
            self.problem = ""

    async def _write(self, writer: FolderWriter, state: Iterator[bytes], progress: _ProgressLog) -> None:
        """Raises OSError, also when time or memory runs out."""
        room_bytes = max(writer.reserved_bytes, await _call(self._memory_room_bytes))
        piece = await _next_piece(state)
        while piece:
            if writer.size_bytes + len(piece) > room_bytes:
                raise OSError(_IN_MEMORY)
            progress.add(len(piece))
            _, piece = await asyncio.gather(_call(partial(writer.write, piece)), _next_piece(state))
            if piece and not writer.is_published:
                await self._publish(partial(writer.publish, _KILLED))
            self.saved_bytes = writer.size_bytes if writer.is_published else 0
            if piece and monotonic_s() > self.exit_s - self.time.finish_s:
                raise OSError("--drain-timeout is too short")

    def _memory_room_bytes(self) -> float:
        if not is_in_memory(Path(self._settings.state_dir)):
            return inf
        return (process_limit_bytes() // self._processes - (heap.resident_bytes() or 0)) * HEADROOM_SHARE


class _StalledError(OSError):
    """A call to the disk has not returned."""


async def _call(work: Callable[[], _T], timeout_s: float | None = None) -> _T:
    """Return the result of a call to the disk. Raises OSError."""
    try:
        async with asyncio.timeout(timeout_s or STALL_MAX_S):
            return await in_thread(work)
    except TimeoutError:
        raise _StalledError("the disk does not answer") from None


async def _next_piece(state: Iterator[bytes]) -> bytes:
    """Return about `PIECE_BYTES` of a state, or what takes `PIECE_MAX_S` to make, or nothing at its end."""
    items, size_bytes, end_s = [], 0, monotonic_s() + PIECE_MAX_S
    while size_bytes < PIECE_BYTES and (item := next(state, None)) is not None:
        items.append(item)
        size_bytes += len(item)
        await asyncio.sleep(0)
        if size_bytes and monotonic_s() > end_s:
            break
    return b"".join(items)


class _ProgressLog:
    """Logs a line at once, and another every `PROGRESS_PERIOD_S`."""

    def __init__(self, event: str, **fields: object) -> None:
        self._log = partial(log.info, event, **fields)
        self._began_s = self._logged_s = monotonic_s()
        self._bytes = 0
        self._log(bytes=0)

    @property
    def took_s(self) -> float:
        return round(monotonic_s() - self._began_s, 2)

    def add(self, size_bytes: int) -> None:
        self._bytes += size_bytes
        if monotonic_s() >= self._logged_s + PROGRESS_PERIOD_S:
            self._logged_s = monotonic_s()
            self._log(bytes=self._bytes)
