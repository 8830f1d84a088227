"""Scripts that run at the node that was asked, command by command. They are not atomic.

Such a script waits for the cluster between two commands, so it needs an interpreter of its own. The usual limits of a
script apply from one command to the next.

A failure of the cluster ends it even inside `pcall`. Otherwise it could report success, and leave stale values.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from zephyr.api import errors
from zephyr.api.access import Role
from zephyr.api.errors import RefusedError
from zephyr.api.queues import Stage
from zephyr.api.reservation import TINY_BYTES
from zephyr.api.resp.run.execution import run_alone
from zephyr.api.resp.run.work import OnKeys
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Failure
from zephyr.redis.declaration import Command
from zephyr.redis.draft import Draft
from zephyr.redis.interpreter import PIECE_ITEMS, Interpreter, allowance_bytes
from zephyr.redis.replies import Array, Error, LimitError, Reply, as_resp2, reply_bytes
from zephyr.redis.script_values import Copier
from zephyr.system.clock import monotonic_s

_UNKNOWN: Final = errors.FAILURES[Failure.UNKNOWN]


class SteppedScript:
    """One run of a valid EVAL or EVAL_RO. A subclass decides what the script may do."""

    def __init__(self, session: Session, words: list[bytes]) -> None:
        self.session = session
        self.words = words
        self.has_begun_removing = False
        self._limits = session.api.clearing
        self._deadline_s = 0.0
        self._allowance = allowance_bytes(session.commands.settings.value_max)
        self._cpu_s = 0.0

    async def perform(self, interpreter: Interpreter) -> Reply:
        """Take the script to its end. Raises `LimitError` or `RefusedError`."""
        raise NotImplementedError

    def progress(self) -> str:
        """Return the end of an error, which says what the script has done."""
        raise NotImplementedError

    async def run(self) -> Reply:
        """Wait for a place, and return the script's reply. Raises `RefusedError`."""
        session, limits = self.session, self._limits
        self._deadline_s = monotonic_s() + limits.duration_max_s
        try:
            async with asyncio.timeout(limits.duration_max_s):
                await limits.places.acquire()
        except TimeoutError:
            raise RefusedError(errors.OVERLOADED, "too many scripts are clearing keys at this node") from None
        try:
            await session.pass_heavy_gate(Stage.NEW)
            reply = await self.perform(Interpreter())
            size_bytes = reply_bytes(reply)
            if size_bytes > TINY_BYTES and not session.caller.room.take(size_bytes):
                await session.commands.admission.room(session.caller, size_bytes)
        except LimitError as error:
            reply = Error(f"{str(error).removesuffix('; nothing was changed')}; {self.progress()}")
        except RefusedError as refused:
            if not self.has_begun_removing:
                raise
            raise RefusedError(_UNKNOWN, f"{refused}; {self.progress()}") from None
        finally:
            limits.places.release()
        return reply

    def start(self, interpreter: Interpreter, more_bytes: int = 0) -> None:
        """Begin the script, which may allocate `more_bytes` beyond the usual."""
        interpreter.start(self.words, self._allowance + more_bytes, CLUSTER_VERSION_MAX)

    async def next_call(self, interpreter: Interpreter) -> list[bytes] | None:
        """Return the script's next command, once it is its turn; or None at its end."""
        words = interpreter.next_call(self._copier())
        if words is not None:
            self._count_cpu(interpreter)
            await self.take_turn()
        return words

    async def give(self, interpreter: Interpreter, reply: Reply) -> None:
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
            await self.take_turn()
            interpreter.renew()

    async def take_turn(self) -> None:
        """Let the node serve others, if that is due."""
        if monotonic_s() > self._deadline_s:
            raise LimitError(f"ERR the script took more than {self._limits.duration_max_s:g} s")
        await self.session.pass_heavy_gate(Stage.RUNNING)

    async def send(self, command: Command, words: list[bytes]) -> Reply:
        """Run a command like one of a client. Raises its failure."""
        keys = command.first_key, command.last_key, command.key_step
        role = Role.READ if command.is_read else Role.WRITE
        spec = Spec(command.name, command.arity, Kind.KEYS, None, role, command.flags, keys, combine=command.combine)
        return await self.send_plan(OnKeys(spec, words, None if command.last_key < 0 else words[1]))

    async def send_plan(self, planned: OnKeys) -> Reply:
        """Like `send`, for a plan."""
        reply = await run_alone(self.session, planned.spec, planned)
        if isinstance(reply, Exception):
            raise reply
        return cast("Reply", reply)

    def free_room(self, before_bytes: int) -> None:
        """Give back what a command has taken. Its values go to Lua, within its own limit, and not to the client."""
        room = self.session.caller.room
        if room.size_bytes > before_bytes:
            room.give_back(room.size_bytes - before_bytes)

    def _copier(self) -> Copier:
        return Copier(Draft(None, 0, self.session.commands.settings.value_max), self._allowance)

    def _count_cpu(self, interpreter: Interpreter) -> None:
        self._cpu_s += interpreter.used_s()
        if self._cpu_s > self._limits.cpu_max_s:
            raise LimitError(f"ERR the script exceeded {self._limits.cpu_max_s:g} s of CPU time")
