"""MULTI, EXEC and WATCH.

EXEC gathers the commands of each key into one atomic block. A command of several steps, such as KEYS or RENAME, ends
the blocks before it. WATCH is a condition on the version of one key, so it can guard only that key's block.
A long transaction runs and replies in `zephyr.api.resp.run.parts`, unless it both writes and publishes
(`zephyr.api.resp.run.announcement`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

from zephyr.api import errors
from zephyr.api.access import Role
from zephyr.api.admission import HEAVY_TURN
from zephyr.api.errors import RefusedError
from zephyr.api.queues import Stage
from zephyr.api.resp.commands import clearing, scripts
from zephyr.api.resp.run.announcement import RECEIVERS, Announcement, Fate
from zephyr.api.resp.run.failures import UNKNOWN_STATUS, error_reply, status_of, succeeded
from zephyr.api.resp.run.many_keys import ACROSS_KEYS, Blocks, Partial, Pending, Share, refuse
from zephyr.api.resp.run.parts import part_bytes, split
from zephyr.api.resp.run.queued import Queued, Transaction, Watch, aborted
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.api.resp.wire.encoding import NULL_ARRAY, Encoded, encode
from zephyr.api.resp.wire.parser import words_bytes
from zephyr.protocol.keys import key_name
from zephyr.protocol.model import ReadRequest
from zephyr.redis.blocks import has_script
from zephyr.redis.publishing import may_publish, post_of
from zephyr.redis.replies import OK, CommandError, Error, Publishing, reply_bytes
from zephyr.redis.requests import watch_condition
from zephyr.redis.scripts import LISTS_KEYS, script_key
from zephyr.system.clock import monotonic_s

TRANSACTION_BYTES_MAX: Final = 32 << 20
"""Limit of the queued commands, unless that of one command is higher."""
_ADVICE: Final = "send fewer commands, or a pipeline without MULTI"
_NOT_WATCHABLE: Final = aborted(f"with WATCH, it can watch and use only one key; {ACROSS_KEYS}")


class Unfinished(NamedTuple):
    """A piece of the reply to EXEC. The next run must call `resume` for the rest."""

    data: bytes
    resume: Callable[[], Coroutine[Any, Any, object]]


def enqueue(session: Session, transaction: Transaction, spec: Spec, words: list[bytes]) -> str:
    """Queue a command for EXEC. Raises `CommandError`."""
    if spec.handler is refuse:
        refuse(session)
    transaction.add(Queued(spec, words, words_bytes(words)))
    transaction.may_write |= _may_write(spec)
    transaction.may_publish |= spec.kind is Kind.PUBLISH
    if spec.kind is Kind.SCRIPT:  # One that is unknown may be loaded before it runs.
        transaction.may_publish |= session.api.scripts.may_publish(words, if_unknown=True)
    if transaction.size_bytes > (bytes_max := max(TRANSACTION_BYTES_MAX, session.api.command_bytes_max)):
        error = f"ERR the transaction is larger than {bytes_max} bytes; {_ADVICE}"
        transaction.abort(error)
        raise CommandError(error)
    return "QUEUED"


def _may_write(spec: Spec) -> bool:
    return spec.role is Role.WRITE and spec.kind not in (Kind.PUBLISH, Kind.LOCAL)


def rejected(session: Session, name: bytes, error: Exception) -> Error | None:
    """Note that a command was rejected before it ran. Return the reply if it is not the error itself."""
    if name == b"exec":
        session.transaction = session.watch = None
        return Error(aborted(error_reply(error).text))
    if session.transaction is not None:
        session.transaction.abort()
    elif name == b"watch" and isinstance(error, RefusedError):  # An EXEC may follow in the same pipeline.
        session.watch = Watch(b"", None)
    return None


def multi(session: Session) -> object:
    """MULTI."""
    if session.transaction is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    session.transaction = Transaction()
    return OK


def discard(session: Session) -> object:
    """DISCARD."""
    if session.transaction is None:
        raise CommandError("ERR DISCARD without MULTI")
    session.transaction = session.watch = None
    return OK


async def watch(session: Session, name: bytes, *other_names: bytes) -> object:
    """WATCH key [key ...]. Further keys are refused by EXEC, whose error no client can overlook."""
    if session.transaction is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    key = session.key(name)
    if session.watch is None:
        session.watch = Watch(key, None)
        outcome = succeeded(await session.commands.outcome(session.caller, ReadRequest(key)))
        session.watch = Watch(key, watch_condition(outcome.record))
    if session.watch.key != key or {*other_names} - {name}:
        session.watch = session.watch._replace(has_other_keys=True)
    return OK


def unwatch(session: Session) -> object:
    """UNWATCH."""
    session.watch = None
    return OK


async def exec_(session: Session) -> object:
    """EXEC."""
    transaction, watched = session.transaction, session.watch
    if transaction is None:
        raise CommandError("ERR EXEC without MULTI")
    session.transaction = session.watch = None
    if transaction.error:
        raise CommandError(transaction.error)
    announces = transaction.may_write and transaction.may_publish
    parts = await split(transaction.commands) if watched is None and not announces else [transaction.commands]
    if max(map(part_bytes, parts)) > (bytes_max := session.api.command_bytes_max):
        raise CommandError(aborted(f"commands that must run together exceed {bytes_max} bytes; {_ADVICE}"))
    if len(parts) > 1:
        session.api.splits["exec"] += 1
        return await _run_part(session, deque(parts), b"*%d\r\n" % len(transaction.commands), 200)
    execution = _Execution(session, transaction.commands)
    try:
        if watched is None:
            await execution.run()
        elif not await execution.run_watched(watched):
            return NULL_ARRAY
        session.api.splits["exec"] += execution.steps > 1
        return Partial(await execution.replies(), execution.status)
    except asyncio.CancelledError:
        if announces:
            execution.announcement.abandon()
        raise


async def _run_part(session: Session, parts: deque[list[Queued]], head: bytes, status: int) -> Unfinished | Partial:
    """Run the next part. Only the first has a `head`, which announces the replies of all."""
    part = parts.popleft()
    execution = _Execution(session, part, Stage.NEW if head else Stage.RUNNING)
    try:
        await execution.run()
        replies = await execution.replies()
    except Exception as error:  # noqa: BLE001  # every announced reply must follow
        replies = _counted(session, part, [execution.failed(error)] * len(part))
    data = b"".join([head, *[encode(reply, session.protocol) for reply in replies]])
    status = max(status, execution.status)
    if parts:
        return Unfinished(data, partial(_run_part, session, parts, b"", status))
    return Partial(Encoded(data, data), status)


def _counted(session: Session, commands: list[Queued], replies: list[object]) -> list[object]:
    """Count the errors among the replies of these commands."""
    for place, reply in enumerate(replies):
        if type(reply) is Error:
            session.api.statistics.count_error(session.sender(), commands[place].spec, reply)
    return replies


def _shapes_blocks(spec: Spec) -> bool:
    return spec.kind is not Kind.LOCAL or spec.name in ("select", "script|load")


def _fate_after(error: Exception) -> Fate:
    is_known = isinstance(error, CommandError | RefusedError) and status_of(error) != UNKNOWN_STATUS
    return "failed" if is_known else "unknown"


class _Execution:
    """One EXEC, or one part of it."""

    def __init__(self, session: Session, commands: list[Queued], stage: Stage = Stage.NEW) -> None:
        self._session = session
        self._commands = commands
        self._blocks = Blocks(session, stage)
        self._replies: list[object] = [None] * len(self._commands)
        self.steps = 0
        """The number of atomic steps so far."""
        self._has_scripts = False
        self._is_watched = self._is_unwatchable = False
        self._may_publish = False
        self.announcement = Announcement(session.commands)
        self.status = 200
        self._turned_s = monotonic_s()

    async def run(self) -> None:
        await self._add_all()
        await self._run_blocks()

    async def _add_all(self, is_due: Callable[[Spec], bool] = lambda _spec: True) -> None:
        """Add the commands on keys to their blocks, and run the others."""
        for place, (spec, words, _) in enumerate(self._commands):
            if not is_due(spec):
                continue
            self._session.api.statistics.of(spec.name).replies += 1
            try:
                reply = await self._add(spec, words)
            except (CommandError, RefusedError) as error:
                reply = self.failed(error)
                if _may_write(spec) and isinstance(error, RefusedError):
                    self.announcement.fates.add(_fate_after(error))
            else:
                if _may_write(spec) and spec.kind is Kind.TASK:
                    self.announcement.fates.add("ran")
            self._replies[place] = self._kept(reply)
            await self._share_the_loop()

    def _kept(self, reply: object) -> object:
        """Return what to keep of a reply, within the limit of all replies. An error stays one, to be counted."""
        if type(reply) is Publishing:
            if reply.reply is not RECEIVERS and not self._blocks.keeps(reply_bytes(reply)):
                self.announcement.fates.add("unknown")
                return self._blocks.too_large()
        elif type(reply) is not Pending:
            data = encode(reply, self._session.protocol)
            if not self._blocks.keeps(len(data)):
                return self._blocks.too_large()
            return reply if type(reply) is Error else Encoded(data, data)
        return reply

    async def _add(self, spec: Spec, words: list[bytes]) -> object:
        session = self._session
        match spec.kind:
            case Kind.KEYS:
                return await self._blocks.add(spec, words)
            case Kind.SCRIPT:
                words, self._has_scripts = spec.call(session, words), True
                self._may_publish |= may_publish(words[1], words)
                if (name := script_key(words)) is not None:
                    return self._blocks.add_one(spec, name, words)
                reply = scripts.run_here(session, words)
                if reply == LISTS_KEYS:
                    return await self._clear(words)
                return await scripts.run_with_room(session, words, reply) if type(reply) is scripts.NoRoom else reply
            case Kind.PUBLISH:
                session.commands.access.require(session.caller, spec.role)
                self._may_publish = True
                return Publishing([post_of(words, session.commands.settings.value_max)], RECEIVERS)
            case Kind.LOCAL:
                return spec.call(session, words)
            case Kind.TASK:
                await self._run_blocks()
                self.steps += 1
                return await spec.call(session, words)

    async def _clear(self, words: list[bytes]) -> object:
        """Run a script that lists keys, as a step of its own."""
        if self._is_watched:
            self._is_unwatchable = True
            return None
        await self._run_blocks()
        self.steps += 1
        reply = await clearing.run(self._session, words)
        self.announcement.fates.add("ran")
        return reply

    async def _run_blocks(self) -> None:
        self.steps += len(self._blocks.shares)
        await self._blocks.run(has_scripts=self._has_scripts)

    async def run_watched(self, watched: Watch) -> bool:
        """Run a transaction on the watched key. Return False if that has changed."""
        if watched.condition is None:
            return False
        if watched.has_other_keys or any(command.spec.kind is Kind.TASK for command in self._commands):
            raise CommandError(_NOT_WATCHABLE)
        share = Share(watched.key, [[b"exists", key_name(watched.key)]], watched.condition)  # No block is empty.
        self._blocks.shares[share.key], database = share, self._session.database
        self._is_watched = True
        await self._add_all(_shapes_blocks)
        selected, self._session.database = self._session.database, database  # A SELECT counts only if the block runs.
        if len(self._blocks.shares) > 1 or self._is_unwatchable:
            raise CommandError(_NOT_WATCHABLE)
        await self._run_blocks()
        if isinstance(share.result, RefusedError) and share.result.problem is errors.PRECONDITION_FAILED:
            return False
        if isinstance(share.result, Exception) and len(share.block) == 1:  # No command's reply would show it.
            raise CommandError(aborted(error_reply(share.result).text))
        self._session.database = selected
        await self._add_all(lambda spec: not _shapes_blocks(spec))
        return True

    async def replies(self) -> list[object]:
        for place, reply in enumerate(self._replies):
            if type(reply) is Pending:
                if self._may_publish and _may_write(reply.spec):
                    self.announcement.fates.update([self._fate_of(share) for share in reply.shares])
                try:
                    self._replies[place] = reply.reply()
                except (CommandError, RefusedError) as error:
                    self._replies[place] = self.failed(error)
                await self._share_the_loop()
        if self._may_publish:
            await self.announcement.send(self._replies)
        return _counted(self._session, self._commands, self._replies)

    def _fate_of(self, share: Share) -> Fate:
        if isinstance(share.result, Exception):
            return _fate_after(share.result)
        if share.is_discarded:
            return "failed"
        is_dropped = share.result is not None and share.result[0] == self._blocks.too_large()
        return "unknown" if is_dropped and has_script(share.block) else "ran"

    def failed(self, error: Exception) -> Error:
        self.status = max(self.status, status_of(error))
        reply = error_reply(error)  # It logs the traceback of a bug.
        error.with_traceback(None)
        return reply

    async def _share_the_loop(self) -> None:
        if monotonic_s() - self._turned_s > HEAVY_TURN.slice_s:
            await asyncio.sleep(0)
            self._turned_s = monotonic_s()
