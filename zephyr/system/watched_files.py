"""Hot reload of the settings that are stored in files: keys, tokens and certificates.

The files are polled by path and compared by content. That works for editors, renames, Kubernetes' symlink swaps and
network file systems alike. A change counts once two reads in a row agree, so that a file is not taken half-written.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Generic, TypeVar

import structlog

from zephyr.errors import ConfigError
from zephyr.system.clock import monotonic_s
from zephyr.system.errors import error_name
from zephyr.system.tasks import in_thread
from zephyr.text.readers import FILE_BYTES_MAX

POLL_INTERVAL_S = 0.5
SETTLE_S = 0.1
"""Time between the two reads of a change."""
INVALID_FOR_S = 3.0
"""An invalid file that stays unchanged for this long is no longer being written."""

_T = TypeVar("_T")
log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")


class WatchedFiles(Generic[_T]):
    """Watches one or more files that belong together, and holds their last valid value."""

    def __init__(
        self, flag: str, paths: Sequence[str], parse: Callable[..., _T], parse_valid: Callable[..., _T] | None = None
    ) -> None:
        """Read the files. Raises ConfigError.

        `parse` gets the bytes of each file, and runs in a thread for reloads. It raises ConfigError or ValueError with
        a message that shows no secret. `parse_valid` is alike, but returns the valid part of what `parse` refuses. That
        part replaces the last value after `INVALID_FOR_S`.
        """
        self.flag = flag
        self.problem = ""
        """Why the current files are not in use, in one line. Empty if they are."""
        self.is_used_in_part = False
        """Whether `value` is the valid part of the current files."""
        self._parse_valid = parse_valid
        self._changed_s = monotonic_s()
        self._use_part_s = inf
        self._paths = paths
        self._parse = parse
        self._reload_wanted = asyncio.Event()
        self._contents = self._read()
        self.value = self._parsed(self._contents, parse)
        self._is_polled = all(Path(path).is_file() for path in paths)  # A pipe can be read only once.

    def reload(self) -> None:
        """Read the files now and report the result, even if they are unchanged. This is for SIGHUP."""
        self._reload_wanted.set()

    async def watch(self, on_change: Callable[[_T], None], event: str = "reload") -> None:
        """Call `on_change` with each new value, until cancelled. Unusable files are logged once, as `event`."""
        while True:
            with suppress(TimeoutError):
                pause_s = min(POLL_INTERVAL_S, self._use_part_s - monotonic_s())
                async with asyncio.timeout(pause_s if self._is_polled else None):
                    await self._reload_wanted.wait()
            is_new = await self._read_change() and await self._load(event)
            if is_new or (monotonic_s() >= self._use_part_s and await self._load_valid_part(event)):
                on_change(self.value)

    async def _load(self, event: str) -> bool:
        """Parse the contents. Return whether they are valid."""
        self._use_part_s = inf
        try:
            self.value, self.problem = await in_thread(lambda: self._parsed(self._contents, self._parse)), ""
        except ConfigError as error:
            self.problem = str(error)
            log.error(event, detail=self.problem)  # noqa: TRY400  # the message says it all
            self._use_part_s = self._changed_s + INVALID_FOR_S if self._is_polled else inf
        self.is_used_in_part = False
        return not self.problem

    async def _load_valid_part(self, event: str) -> bool:
        self._use_part_s, parse = inf, self._parse_valid
        if parse is None:
            return False
        try:
            self.value = await in_thread(lambda: self._parsed(self._contents, parse))
        except ConfigError:
            return False
        self.is_used_in_part = True
        log.error(event, detail=f"{self.problem}; only its valid lines count now")
        return True

    async def _read_change(self) -> bool:
        """Read the files, and return whether there is something to parse."""
        is_forced = self._reload_wanted.is_set()
        self._reload_wanted.clear()
        contents = await in_thread(self._read)
        if contents == self._contents:
            return is_forced
        self._changed_s, self._use_part_s = monotonic_s(), self._use_part_s + INVALID_FOR_S
        if not is_forced:
            await asyncio.sleep(SETTLE_S)
            if contents != await in_thread(self._read):
                return False
        self._contents = contents
        return True

    def _read(self) -> list[bytes] | str:
        """Return the contents, or why they cannot be read."""
        contents = []
        for path in self._paths:
            try:
                with Path(path).open("rb") as file:
                    contents.append(file.read(FILE_BYTES_MAX + 1))
            except (OSError, ValueError) as error:
                return f"cannot read {path}: {error_name(error)}"
            if len(contents[-1]) > FILE_BYTES_MAX:
                return f"cannot read {path}: it is longer than {FILE_BYTES_MAX} bytes"
        return contents

    def _parsed(self, contents: list[bytes] | str, parse: Callable[..., _T]) -> _T:
        if isinstance(contents, str):
            raise ConfigError(f"{self.flag}: {contents}")
        try:
            return parse(*contents)
        except (ConfigError, ValueError) as error:
            raise ConfigError(f"{self.flag}: {', '.join(self._paths)}: {error}") from None
