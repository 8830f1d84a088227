"""Turns the ended commands of one connection into encoded replies, in their order, and counts them.

Most replies are encoded at once. A long one takes several turns of the event loop, and those behind it wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from zephyr.api.errors import UNSERVED_STATUSES
from zephyr.api.reservation import SMALL_BYTES
from zephyr.api.resp.failures import error_reply, is_withheld, refusal_of, status_of
from zephyr.api.resp.run import many_keys
from zephyr.api.resp.run.accounts import Accounts
from zephyr.api.resp.run.window import Call, sent_bytes
from zephyr.api.resp.run.work import Partial
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Spec
from zephyr.api.resp.wire.encoding import Pieces, encode, encode_into, is_long
from zephyr.protocol.model import Outcome
from zephyr.redis.replies import Error
from zephyr.redis.requests import command_reply
from zephyr.system.clock import monotonic_s


class Replies:
    """Add replies only while `task` is None."""

    def __init__(self, session: Session, notify: Callable[[], None], is_lone: Callable[[], bool]) -> None:
        """`notify` is called when a task has ended. `is_lone` tells whether a client may repeat what has failed."""
        self.ready: list[bytes] = []
        self.task: asyncio.Task[None] | None = None
        """Encodes what one slice could not."""
        self.has_unserved = False
        """Whether a command has failed for lack of owners. The connection resets it."""
        self.accounts = Accounts(session)
        self._session = session
        self._value_max = session.commands.settings.value_max
        self._notify: Callable[[], object] = notify
        self._is_lone = is_lone
        self._behind: list[Call] = []
        """The calls that wait for the task."""

    def close(self) -> None:
        """Drop the replies that are not encoded yet."""
        self._notify = self._is_lone = bool
        self._behind = []
        if self.task is not None:
            self.task.cancel()

    def failure(self, error: Exception) -> Partial:
        """Return the reply to a command that has failed."""
        return Partial(error_reply(error, may_repeat=self._is_lone()), status_of(error))

    # --- commands of the window ---------------------------------------------------------------------

    def add_calls(self, calls: list[Call]) -> None:
        """Add the replies to calls. Short successes of the same command in a row are counted in one step."""
        accounts, session = self.accounts, self._session
        encoding_s = 0.0
        if session.caller.room.size_bytes > SMALL_BYTES:
            encoding_s = monotonic_s()
            session.pace.begin(encoding_s)
        first: Call | None = None
        count = first_bytes = 0
        for place, call in enumerate(calls):
            if call.group is not None and call is not call.group[-1]:
                call.group = None
                continue
            reply = self._result(call) if call.group is None else None
            if call.group is not None or _is_unusual(reply) or (encoding_s and session.pace.is_over()):
                if not self._finishes(self._encode_call(call, reply, encoding_s), encoding_s):
                    self._behind = calls[place + 1 :]
                    break
                continue
            data = encode(reply, session.protocol)
            self.ready.append(data)
            if len(data) + sent_bytes(call.words) >= accounts.large_bytes:
                accounts.count_calls(call, 1, 200, len(data), encoding_s)
            elif first is not None and call.spec is first.spec and call.began is first.began:
                count += 1
            else:
                if first is not None:
                    accounts.count_calls(first, count, 200, first_bytes, encoding_s)
                first, count, first_bytes = call, 1, len(data)
        if first is not None:
            accounts.count_calls(first, count, 200, first_bytes, encoding_s)

    def _result(self, call: Call) -> object:
        """Return the reply of one call, or its failure."""
        outcome = call.outcome
        if type(outcome) is not Outcome:
            return outcome
        if outcome.failure is not None:
            return refusal_of(outcome)
        return command_reply(call.request, call.words, outcome, (call.ended or call.began).unix_ms, self._value_max)

    def _encode_call(self, call: Call, reply: object, encoding_s: float) -> Generator[None, None, None]:
        """Encode any reply. That of a group comes with its last call."""
        if call.group is not None:
            results: list[Any] = []
            for item in call.group:
                results.append(self._result(item))
                yield
            reply = yield from many_keys.combine(call.spec, results, self._value_max)
        status, size_bytes = yield from self._encode(call.spec, reply)
        self.accounts.count_calls(call, 1, status, size_bytes, encoding_s)
        call.group = None

    # --- commands that run alone --------------------------------------------------------------------

    def add(self, spec: Spec, reply: object, count: int = 1) -> None:
        """Add a reply or a failure. `count` is 0 for a part of a reply that more will follow."""
        self._finishes(self._encode_alone(spec, reply, count), 0.0)

    def _encode_alone(self, spec: Spec, reply: object, count: int) -> Generator[None, None, None]:
        status, size_bytes = yield from self._encode(spec, reply)
        self._session.caller.room.note_encoded(size_bytes)
        self.accounts.count_barrier(spec, status, size_bytes, count)

    def add_rejection(self, spec: Spec, failure: Partial) -> None:
        """Add the reply to a command that was refused before it could run, or wait for EXEC."""
        if not self._hangs_up(spec, failure.reply, failure.status):
            self.ready.append(encode(failure.reply, self._session.protocol))
            self._session.caller.room.note_encoded(len(self.ready[-1]))
        self.has_unserved |= failure.status in UNSERVED_STATUSES
        self.accounts.count_rejected(spec.operation, failure.status, failure.reply)

    # --- both ---------------------------------------------------------------------------------------

    def _encode(self, spec: Spec, reply: object) -> Generator[None, None, tuple[int, int]]:
        """Return the status and the size of a reply. No part of it is ready before all are."""
        if isinstance(reply, Exception):
            reply = self.failure(reply)
        status = 400 if type(reply) is Error else 200
        if type(reply) is Partial:
            reply, status = reply.reply, reply.status
            self.has_unserved |= status in UNSERVED_STATUSES
        if type(reply) is Error:
            self.accounts.count_error(spec, reply)
            if self._hangs_up(spec, reply, status):
                return status, 0
        pieces: list[bytes] = []
        yield from encode_into(pieces, reply, self._session.protocol)
        if type(reply) is Pieces:
            reply.pieces.clear()  # Each is freed as soon as it is written.
        self.ready += pieces
        return status, sum([len(piece) for piece in pieces])

    def _hangs_up(self, spec: Spec, reply: object, status: int) -> bool:
        """End the connection after the earlier replies, if this one `is_withheld`. No later command runs then."""
        if type(reply) is not Error or not is_withheld(spec.name, reply, status):
            return False
        self._session.has_quit = True
        self._session.leave("ask-another-node")
        return True

    def _finishes(self, steps: Generator[None, None, None], began_s: float) -> bool:
        """Take steps until the slice is over, and leave the rest to a task. Return whether none is left."""
        session = self._session
        if not began_s:
            session.pace.begin(monotonic_s())
        if session.pace.finishes(steps):
            return True
        self.task = session.spawn(self._continue(steps), self._on_task_done)
        return False

    async def _continue(self, steps: Generator[None, None, None]) -> None:
        await self._session.pace.turn()
        await self._session.pace.run(steps)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        behind, self._behind, self.task = self._behind, [], None
        task.result()
        self.add_calls(behind)
        self._notify()


def _is_unusual(reply: object) -> bool:
    if reply is None or type(reply) is bytes or type(reply) is str or type(reply) is int:
        return False
    return type(reply) is Error or isinstance(reply, Exception) or is_long(reply)
