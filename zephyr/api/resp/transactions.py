"""MULTI, EXEC and WATCH.

EXEC gathers the commands of each key into one atomic block. A command of several steps, such as KEYS or RENAME, ends
the blocks before it. WATCH is a condition on the version of one key, so it can guard only that key's block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from zephyr.api import errors
from zephyr.api.admission import HEAVY_TURN
from zephyr.api.errors import RefusedError
from zephyr.api.resp import scripts
from zephyr.api.resp.encoding import NULL_ARRAY, Encoded, encode
from zephyr.api.resp.failures import error_reply, status_of, succeeded
from zephyr.api.resp.many_keys import ACROSS_KEYS, Blocks, Partial, Pending, Share, refuse
from zephyr.api.resp.parser import words_bytes
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.protocol.keys import Key, key_name
from zephyr.protocol.model import Condition, ReadRequest
from zephyr.redis.replies import OK, CommandError, Error
from zephyr.redis.requests import watch_condition
from zephyr.redis.scripts import script_key
from zephyr.system.clock import monotonic_s

_DISCARDED: Final = "EXECABORT Transaction discarded because of"
_NOT_WATCHABLE: Final = f"{_DISCARDED}: with WATCH, it can watch and use only one key; {ACROSS_KEYS}"


class Watch(NamedTuple):
    """The watched key."""

    key: Key
    condition: Condition | None
    """None if the key could not be read. It then counts as changed."""
    has_other_keys: bool = False


class Transaction:
    """The commands between MULTI and EXEC."""

    def __init__(self) -> None:
        self.commands: list[tuple[Spec, list[bytes]]] = []
        self.size_bytes = 0
        self.error = ""
        """The reply to EXEC, once the transaction is doomed."""

    def add(self, session: Session, spec: Spec, words: list[bytes]) -> str:
        """Queue a command. Raises `CommandError`."""
        if spec.handler is refuse:
            refuse(session)
        if not self.error:
            self.commands.append((spec, words))
            self.size_bytes += words_bytes(words)
            if self.size_bytes > session.api.command_bytes_max:
                raise CommandError(f"ERR the transaction is larger than {session.api.command_bytes_max} bytes")
        return "QUEUED"

    def abort(self, cause: str = "") -> None:
        """Free the commands, and let EXEC fail."""
        self.error = self.error or _aborted(cause)
        self.commands, self.size_bytes = [], 0


def _aborted(cause: str) -> str:
    return f"{_DISCARDED}: {cause.removeprefix('ERR ')}" if cause else f"{_DISCARDED} previous errors."


def rejected(session: Session, name: bytes, error: Exception) -> Error | None:
    """Note that a command was rejected before it ran. Return the reply if it is not the error itself."""
    if name == b"exec":
        session.transaction = session.watch = None
        return Error(_aborted(error_reply(error).text))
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
    execution = _Execution(session, transaction)
    if watched is None:
        await execution.add_all()
        await execution.run_blocks()
    elif not await execution.run_watched(watched):
        return NULL_ARRAY
    return await execution.replies()


def _shapes_blocks(spec: Spec) -> bool:
    return spec.kind is not Kind.LOCAL or spec.name in ("select", "script|load")


class _Execution:
    """One EXEC."""

    def __init__(self, session: Session, transaction: Transaction) -> None:
        self._session = session
        self._commands = transaction.commands
        self._blocks = Blocks(session)
        self._replies: list[object] = [None] * len(self._commands)
        self._steps = 0
        """The number of atomic steps so far."""
        self._has_scripts = False
        self._status = 200
        self._turned_s = monotonic_s()

    async def add_all(self, is_due: Callable[[Spec], bool] = lambda _spec: True) -> None:
        """Add the commands on keys to their blocks, and run the others."""
        for place, (spec, words) in enumerate(self._commands):
            if not is_due(spec):
                continue
            self._session.api.calls[spec.name] += 1
            try:
                reply = await self._add(spec, words)
            except (CommandError, RefusedError) as error:
                reply = self._failed(error)
            if type(reply) is not Pending:
                data = encode(reply, self._session.protocol)
                reply = Encoded(data, data) if self._blocks.keeps(len(data)) else self._blocks.too_large()
            self._replies[place] = reply
            await self._share_the_loop()

    async def _add(self, spec: Spec, words: list[bytes]) -> object:
        session = self._session
        match spec.kind:
            case Kind.KEYS:
                return await self._blocks.add(spec, words)
            case Kind.SCRIPT:
                words, self._has_scripts = spec.call(session, words), True
                name = script_key(words)
                return scripts.run_here(session, words) if name is None else self._blocks.add_one(spec, name, words)
            case Kind.LOCAL:
                return spec.call(session, words)
            case Kind.TASK:
                await self.run_blocks()
                self._steps += 1
                return await spec.call(session, words)

    async def run_blocks(self) -> None:
        self._steps += len(self._blocks.shares)
        await self._blocks.run(has_scripts=self._has_scripts)

    async def run_watched(self, watched: Watch) -> bool:
        """Run a transaction on the watched key. Return False if that has changed."""
        if watched.condition is None:
            return False
        if watched.has_other_keys or any(spec.kind is Kind.TASK for spec, _ in self._commands):
            raise CommandError(_NOT_WATCHABLE)
        share = Share(watched.key, [[b"exists", key_name(watched.key)]], watched.condition)  # No block is empty.
        self._blocks.shares[share.key], database = share, self._session.database
        await self.add_all(_shapes_blocks)
        selected, self._session.database = self._session.database, database  # A SELECT counts only if the block runs.
        if len(self._blocks.shares) > 1:
            raise CommandError(_NOT_WATCHABLE)
        await self.run_blocks()
        if isinstance(share.result, RefusedError) and share.result.problem is errors.PRECONDITION_FAILED:
            return False
        if isinstance(share.result, Exception) and len(share.block) == 1:  # No command's reply would show it.
            raise CommandError(_aborted(error_reply(share.result).text))
        self._session.database = selected
        await self.add_all(lambda spec: not _shapes_blocks(spec))
        return True

    async def replies(self) -> Partial:
        self._session.api.splits["exec"] += self._steps > 1
        for place, reply in enumerate(self._replies):
            if type(reply) is Pending:
                try:
                    self._replies[place] = reply.reply()
                except (CommandError, RefusedError) as error:
                    self._replies[place] = self._failed(error)
                await self._share_the_loop()
        return Partial(self._replies, self._status)

    def _failed(self, error: Exception) -> Error:
        self._status = max(self._status, status_of(error))
        return error_reply(error.with_traceback(None))

    async def _share_the_loop(self) -> None:
        if monotonic_s() - self._turned_s > HEAVY_TURN.slice_s:
            await asyncio.sleep(0)
            self._turned_s = monotonic_s()
