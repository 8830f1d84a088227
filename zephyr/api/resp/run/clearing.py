"""Scripts that clear: they declare no key, begin with SCAN or KEYS, and then only list, read and delete.

Such a script runs at the node that was asked, command by command, and is not atomic. It waits for the cluster between
two commands, so it needs an interpreter of its own. The usual limits of a script apply from one command to the next.

A failure of the cluster ends it even inside `redis.pcall`. Otherwise it could report success, and leave stale values.

Scripts delete key by key, and a round trip for each would outlast their clients' timeouts. So the keys of the latest
listing count as present, and their deletions are collected: until any other command, a full part, or the script's end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, cast

from zephyr.api import errors
from zephyr.api.access import Role
from zephyr.api.errors import RefusedError
from zephyr.api.keyspace import NAME_OVERHEAD_BYTES, list_keys
from zephyr.api.limits import checked_key
from zephyr.api.queues import Stage
from zephyr.api.reservation import TINY_BYTES
from zephyr.api.resp.commands import databases
from zephyr.api.resp.run import mass_deletion
from zephyr.api.resp.run.execution import run_alone
from zephyr.api.resp.run.work import OnKeys
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.api.resp.wire.packed_keys import PART_KEYS_MAX
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Failure
from zephyr.redis.commands import COMMANDS
from zephyr.redis.declaration import EVAL_RO, Command
from zephyr.redis.draft import Draft
from zephyr.redis.interpreter import PIECE_ITEMS, Interpreter, allowance_bytes
from zephyr.redis.replies import Array, CommandError, Error, LimitError, Reply, as_resp2, error_of, reply_bytes
from zephyr.redis.script_values import Copier
from zephyr.redis.scripts import LISTINGS, READ_ONLY, WRONG_ARITY, call_without_key, command_name, on_other_key
from zephyr.system.clock import monotonic_s

_DELETIONS: Final = (b"del", b"unlink")
_UNKNOWN: Final = errors.FAILURES[Failure.UNKNOWN]


async def run(session: Session, words: list[bytes]) -> Reply:
    """Run a valid EVAL or EVAL_RO without keys. Raises `RefusedError`."""
    limits, admission = session.api.clearing, session.commands.admission
    deadline_s = monotonic_s() + limits.duration_max_s
    try:
        async with asyncio.timeout(limits.duration_max_s):
            await limits.places.acquire()
    except TimeoutError:
        raise RefusedError(errors.OVERLOADED, "too many scripts are clearing keys at this node") from None
    script = _Script(session, words, deadline_s)
    try:
        reply = await script.run()
        size_bytes = reply_bytes(reply)
        if size_bytes > TINY_BYTES and not session.caller.room.take(size_bytes):
            await admission.room(session.caller, size_bytes)
    except LimitError as error:
        reply = Error(f"{str(error).removesuffix('; nothing was changed')}; {script.progress()}")
    except RefusedError as refused:
        if not script.has_begun_deleting:
            raise
        raise RefusedError(_UNKNOWN, f"{refused}; {script.progress()}") from None
    finally:
        limits.places.release()
    return reply


class _Script:
    """One run."""

    def __init__(self, session: Session, words: list[bytes], deadline_s: float) -> None:
        self._session = session
        self._words = words
        self._deadline_s = deadline_s
        self._allowance = allowance_bytes(session.commands.settings.value_max)
        self._cpu_s = 0.0
        self._has_listed = False
        self._listed: set[Reply] = set()
        self._doomed: list[bytes] = []
        self._deleted = 0
        self.has_begun_deleting = False

    def progress(self) -> str:
        return f"a part of the script ran, and deleted {self._deleted} keys"

    async def run(self) -> Reply:
        session, limits = self._session, self._session.api.clearing
        await session.pass_heavy_gate(Stage.NEW)
        session.api.splits["eval"] += 1
        interpreter, memory_bytes = Interpreter(), self._allowance + limits.listing_bytes_max
        interpreter.start(self._words, memory_bytes, CLUSTER_VERSION_MAX)
        while (words := interpreter.next_call(self._copier())) is not None:
            self._count_cpu(interpreter)
            await self._give(interpreter, await self._reply_to(words))
        await self._delete_doomed()
        return interpreter.reply

    def _copier(self) -> Copier:
        return Copier(Draft(None, 0, self._session.commands.settings.value_max), self._allowance)

    async def _give(self, interpreter: Interpreter, reply: Reply) -> None:
        """Pass a reply to the script. The loop turns between the pieces of a long list."""
        interpreter.renew()
        if isinstance(reply, Array):
            reply = as_resp2(reply)
        if not isinstance(reply, list) or len(reply) <= PIECE_ITEMS:
            interpreter.give(reply, self._copier())
            return
        interpreter.give([], self._copier())
        for start in range(0, len(reply), PIECE_ITEMS):
            interpreter.give_more(reply[start : start + PIECE_ITEMS])
            self._count_cpu(interpreter)
            await self._take_turn()
            interpreter.renew()

    def _count_cpu(self, interpreter: Interpreter) -> None:
        self._cpu_s += interpreter.used_s()
        if self._cpu_s > (cpu_max_s := self._session.api.clearing.cpu_max_s):
            raise LimitError(f"ERR the script exceeded {cpu_max_s:g} s of CPU time")

    async def _take_turn(self) -> None:
        if monotonic_s() > self._deadline_s:
            raise LimitError(f"ERR the script took more than {self._session.api.clearing.duration_max_s:g} s")
        await self._session.pass_heavy_gate(Stage.RUNNING)

    async def _reply_to(self, words: list[bytes]) -> Reply:
        caller = self._session.caller
        await self._take_turn()
        before_bytes = caller.room.size_bytes
        try:
            return await self._call(words[0].lower(), words)
        except CommandError as error:
            return error_of(error)
        finally:  # The values go to Lua, within its own limit, and not to the client.
            if caller.room.size_bytes > before_bytes:
                caller.room.give_back(caller.room.size_bytes - before_bytes)

    async def _call(self, name: bytes, words: list[bytes]) -> Reply:
        if name in _DELETIONS and len(words) == 2 and words[1] in self._listed and self._words[0] != EVAL_RO:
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
            reply = call_without_key(words, self._session.commands.now().unix_ms)
            return _not_allowed(words) if reply is None else reply
        if not command.accepts(words):
            return Error(WRONG_ARITY)
        if not self._has_listed:
            return on_other_key(words)
        if not command.is_read and name not in _DELETIONS:
            return _not_allowed(words)
        _check_keys(words[1:] if command.last_key < 0 else words[1:2])
        if command.is_read:
            return await self._read(command, words)
        return Error(READ_ONLY) if self._words[0] == EVAL_RO else await self._delete([*dict.fromkeys(words[1:])])

    async def _read(self, command: Command, words: list[bytes]) -> Reply:
        spec = _spec_of(command)
        reply = await run_alone(self._session, spec, OnKeys(spec, words, None if command.last_key < 0 else words[1]))
        if isinstance(reply, Exception):
            raise reply
        return cast("Reply", reply)

    async def _list(self, name: bytes, arguments: list[bytes]) -> Reply:
        session = self._session
        if not arguments or (name == b"keys" and len(arguments) > 1):
            return Error(WRONG_ARITY)
        if name == b"scan":
            page = cast("list[Reply]", await databases.scan_page(session, arguments[0], arguments[1:], is_script=True))
            self._listed = set(cast("list[Reply]", page[1]))
            return page
        listing = _Listing(session.api.clearing.listing_bytes_max, self._take_turn)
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
        self.has_begun_deleting = True
        self._listed.difference_update(names)
        for start in range(0, len(names), PART_KEYS_MAX):
            if start:
                await self._take_turn()
            progress = mass_deletion.Progress()
            progress.add(await mass_deletion.delete(self._session, names[start : start + PART_KEYS_MAX]))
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
    name = command_name(words)
    return Error(f"ERR a script that lists keys is not atomic, and may only read and delete them; not {name}")


def _check_keys(names: list[bytes]) -> None:
    """An invalid key is the script's mistake, which it may handle, and no failure of the cluster."""
    try:
        for name in names:
            checked_key(name)
    except RefusedError as refused:
        raise CommandError(f"ERR {refused}") from None


def _spec_of(command: Command) -> Spec:
    keys = command.first_key, command.last_key, command.key_step
    return Spec(command.name, command.arity, Kind.KEYS, None, Role.READ, command.flags, keys, combine=command.combine)
