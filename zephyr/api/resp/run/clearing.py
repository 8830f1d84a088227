"""Scripts that clear: they begin with SCAN or KEYS, and then only list, read and delete.

They run command by command (`zephyr.api.resp.run.stepping`).

Scripts delete key by key, and a round trip for each would outlast their clients' timeouts. So the keys of the latest
listing count as present, and their deletions are collected: until any other command, a full part, or the script's end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, cast

from zephyr.api.errors import RefusedError
from zephyr.api.keyspace import NAME_OVERHEAD_BYTES, list_keys
from zephyr.api.limits import checked_key
from zephyr.api.resp.commands import databases
from zephyr.api.resp.run import mass_deletion
from zephyr.api.resp.run.stepping import SteppedScript
from zephyr.api.resp.session import Session
from zephyr.api.resp.wire.packed_keys import PART_KEYS_MAX
from zephyr.redis.commands import COMMANDS
from zephyr.redis.declaration import EVAL_RO
from zephyr.redis.interpreter import Interpreter
from zephyr.redis.replies import CommandError, Error, LimitError, Reply, error_of
from zephyr.redis.scripts import LISTINGS, READ_ONLY, WRONG_ARITY, call_without_key, command_name, on_other_key

_DELETIONS: Final = (b"del", b"unlink")


class ClearingScript(SteppedScript):
    """One run."""

    def __init__(self, session: Session, words: list[bytes]) -> None:
        super().__init__(session, words)
        self._has_listed = False
        self._listed: set[Reply] = set()
        self._doomed: list[bytes] = []
        self._deleted = 0

    def progress(self) -> str:
        """Return the end of an error."""
        return f"a part of the script ran, and deleted {self._deleted} keys"

    async def perform(self, interpreter: Interpreter) -> Reply:
        """Take the script to its end."""
        self.session.api.splits["eval"] += 1
        self.start(interpreter, self.session.api.clearing.listing_bytes_max)
        while (words := await self.next_call(interpreter)) is not None:
            await self.give(interpreter, await self._reply_to(words))
        await self._delete_doomed()
        return interpreter.reply

    async def _reply_to(self, words: list[bytes]) -> Reply:
        before_bytes = self.session.caller.room.size_bytes
        try:
            return await self._call(words[0].lower(), words)
        except CommandError as error:
            return error_of(error)
        finally:
            self.free_room(before_bytes)

    async def _call(self, name: bytes, words: list[bytes]) -> Reply:
        if name in _DELETIONS and len(words) == 2 and words[1] in self._listed and self.words[0] != EVAL_RO:
            self._listed.remove(words[1])
            self._doomed.append(words[1])
            if len(self._doomed) >= PART_KEYS_MAX:
                await self._delete_doomed()
            return 1
        await self._delete_doomed()
        if name in LISTINGS:
            self._has_listed = True
            return await self._list(name, words[1:])
        command = COMMANDS.get(name)
        if command is None:
            reply = call_without_key(words, self.session.commands.now().unix_ms)
            return _not_allowed(words) if reply is None else reply
        if not command.accepts(words):
            return Error(WRONG_ARITY)
        if not self._has_listed:
            return on_other_key(words)
        if not command.is_read and name not in _DELETIONS:
            return _not_allowed(words)
        _check_keys(words[1:] if command.last_key < 0 else words[1:2])
        if command.is_read:
            return await self.send(command, words)
        return Error(READ_ONLY) if self.words[0] == EVAL_RO else await self._delete([*dict.fromkeys(words[1:])])

    async def _list(self, name: bytes, arguments: list[bytes]) -> Reply:
        session = self.session
        if not arguments or (name == b"keys" and len(arguments) > 1):
            return Error(WRONG_ARITY)
        if name == b"scan":
            page = cast("list[Reply]", await databases.scan_page(session, arguments[0], arguments[1:], is_script=True))
            self._listed = set(cast("list[Reply]", page[1]))
            return page
        listing = _Listing(session.api.clearing.listing_bytes_max, self.take_turn)
        selection = await databases.select_keys(session, arguments[0], is_script=True)
        await list_keys(session.commands, session.caller, selection, listing.add)
        self._listed = set(listing.names)
        return listing.names

    async def _delete_doomed(self) -> None:
        if self._doomed:
            names, self._doomed = self._doomed, []
            await self._delete(names)

    async def _delete(self, names: list[bytes]) -> int:
        before = self._deleted
        self.has_begun_removing = True
        self._listed.difference_update(names)
        for start in range(0, len(names), PART_KEYS_MAX):
            if start:
                await self.take_turn()
            progress = mass_deletion.Progress()
            progress.add(await mass_deletion.delete(self.session, names[start : start + PART_KEYS_MAX]))
            self._deleted += progress.existed
            if progress.failure is not None:
                raise progress.failure
        return self._deleted - before


class _Listing:
    """The reply to KEYS."""

    def __init__(self, bytes_max: int, take_turn: Callable[[], Awaitable[None]]) -> None:
        self.names: list[Reply] = []
        self._bytes_max = bytes_max
        self._size_bytes = 0
        self._take_turn = take_turn

    async def add(self, names: list[bytes]) -> None:
        self._size_bytes += sum(map(len, names)) + NAME_OVERHEAD_BYTES * len(names)
        if self._size_bytes > self._bytes_max:
            raise LimitError(f"ERR the script's KEYS found more than {self._bytes_max} bytes of keys (use SCAN)")
        self.names.extend(names)
        await self._take_turn()


def _not_allowed(words: list[bytes]) -> Error:
    rule = "ERR a script that lists keys is not atomic, and may only read and delete them"
    return Error(f"{rule}; not {command_name(words)}", is_refusal=True)


def _check_keys(names: list[bytes]) -> None:
    """An invalid key is the script's mistake, which it may handle, and no failure of the cluster."""
    try:
        for name in names:
            checked_key(name)
    except RefusedError as refused:
        raise CommandError(f"ERR {refused}") from None
