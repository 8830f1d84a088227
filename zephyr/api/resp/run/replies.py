"""Turns the finished commands of one connection into encoded replies, in their order, and counts them.

Most replies are encoded at once. A long one takes several turns of the event loop, and those behind it wait.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any

from zephyr.api.admission.reservation import SMALL_BYTES
from zephyr.api.callbacks import never
from zephyr.api.errors import UNSERVED_STATUSES, RefusedError
from zephyr.api.resp.failures import error_reply, is_withheld, refusal_of, status_of
from zephyr.api.resp.run.command_stats import CommandStats
from zephyr.api.resp.run.work import PartialReply
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandSpec
from zephyr.api.resp.window import CommandBlock, SlidingWindow, sent_bytes
from zephyr.api.resp.wire.encoding import ChunkedReply, encode, encode_into, is_long
from zephyr.protocol.model import Outcome
from zephyr.redis.replies import Error
from zephyr.redis.requests import command_reply, is_long_read, replying
from zephyr.system.clock import monotonic_s


class ReplyWriter:
    """Encodes one connection's replies in command order. Add replies only while `task` is None."""

    def __init__(self, session: RedisSession, window: SlidingWindow, is_lone: Callable[[], bool]) -> None:
        """`is_lone` tells whether a client may repeat what has failed."""
        self.ready: list[bytes] = []
        self.push_count = 0
        """How many of those pieces are pushes. The connection resets it."""
        self.freed_bytes = 0
        """The memory of the replies that have left the window while it was busy. The connection resets it."""
        self.task: asyncio.Task[None] | None = None
        """Encodes what one slice could not."""
        self.has_unserved = False
        """Whether a command has failed for lack of owners. The connection resets it."""
        self.accounts = CommandStats(session)
        self._session = session
        self._window = window
        self._value_max = session.commands.settings.value_max
        self._is_lone = is_lone

    def close(self) -> None:
        """Drop the replies that are not encoded yet."""
        self._is_lone = never
        if self.task is not None:
            self.task.cancel()

    def failure(self, error: Exception) -> PartialReply:
        """Return the reply to a command that has failed."""
        return PartialReply(self._session.shown(error_reply(error, may_repeat=self._is_lone())), status_of(error))

    # --- commands of the window ---------------------------------------------------------------------

    def collect(self) -> None:
        """Take the commands at the front of the window that have ended. Short successes in a row are counted as one."""
        accounts, session, calls = self.accounts, self._session, self._window.calls
        encoding_s = 0.0
        if session.caller.room.size_bytes > SMALL_BYTES:
            encoding_s = monotonic_s()
            session.pace.begin(encoding_s)
        first: CommandBlock | None = None
        done = count = first_bytes = sent = 0
        while self.task is None and done < len(calls) and calls[done].outcome is not None:
            call, done = calls[done], done + 1
            reply = call.outcome if encoding_s and _is_long_read(call) else self._result(call)
            if _is_unusual(reply) or (encoding_s and session.pace.is_over()):
                done += self._add_unusual(done - 1, reply, encoding_s) - 1
                continue
            data, size_bytes = encode(reply, session.protocol), sent_bytes(call.argv)
            self.ready.append(data)
            if len(data) + size_bytes >= accounts.large_bytes:
                accounts.count_calls(call, 1, 200, size_bytes, len(data), encoding_s)
            elif first is not None and call.spec is first.spec and call.began is first.began:
                count += 1
            else:
                if first is not None:
                    accounts.count_calls(first, count, 200, sent, first_bytes, encoding_s)
                first, count, sent, first_bytes = call, 1, size_bytes, len(data)
        if first is not None:
            accounts.count_calls(first, count, 200, sent, first_bytes, encoding_s)
        if done == len(calls):
            self.freed_bytes = 0
        elif done:
            self.freed_bytes += sum([_room_bytes(call) for call in calls[:done]])
        self._window.remove_first(done)

    def _result(self, call: CommandBlock) -> object:
        """Return the reply of a command, or its failure. A `BlockGroup` builds its reply later."""
        outcome = call.outcome
        if type(outcome) is not Outcome or call.group is not None:
            return outcome
        if outcome.failure is not None:
            return refusal_of(outcome)
        return command_reply(call.request, call.argv, outcome, (call.ended or call.began).unix_ms, self._value_max)

    def _add_unusual(self, at: int, reply: object, encoding_s: float) -> int:
        """Encode the reply to the call at this position of the window. Return how many calls that has answered."""
        calls = self._window.calls
        if type(reply) is RefusedError and (count := _refused_alike(calls, at)) > 1:
            self._add_refusals(calls[at], count, reply)
            return count
        self._finishes(self._encode_call(calls[at], reply, encoding_s), encoding_s)
        return 1

    def _add_refusals(self, first: CommandBlock, count: int, refused: RefusedError) -> None:
        """Encode a run of equal refusals once, so that they leave an overloaded node time for its work."""
        error, status = error_reply(refused), status_of(refused)
        data = encode(error, self._session.protocol)
        self.ready += [data] * count
        self.has_unserved |= status in UNSERVED_STATUSES
        self.accounts.count_error(first.spec, error, count)
        self.accounts.count_calls(first, count, status, sent_bytes(first.argv), len(data), 0.0)

    def _encode_call(self, call: CommandBlock, reply: object, encoding_s: float) -> Generator[None]:
        """Encode any reply."""
        if call.group is not None:
            reply = yield from call.group.replying()
        elif type(reply) is Outcome:
            now_unix_ms = (call.ended or call.began).unix_ms
            replies = yield from replying(call.request, [call.argv], reply, now_unix_ms, self._value_max)
            reply = replies[0]
        status, size_bytes = yield from self._encode(call.spec, reply)
        self.accounts.count_calls(call, 1, status, sent_bytes(call.argv), size_bytes, encoding_s)

    # --- commands that run alone --------------------------------------------------------------------

    def add(self, spec: CommandSpec, reply: object, count: int = 1) -> None:
        """Add a reply or a failure. `count` is 0 for a part of a reply that more will follow."""
        self._finishes(self._encode_alone(spec, reply, count), 0.0)

    def _encode_alone(self, spec: CommandSpec, reply: object, count: int) -> Generator[None]:
        status, size_bytes = yield from self._encode(spec, reply)
        self._session.caller.room.note(size_bytes)
        self.accounts.count_barrier(spec, status, size_bytes, count)

    def add_pushes(self, messages: list[bytes]) -> None:
        """Add the messages that must precede the next reply."""
        self.ready += messages
        self.push_count += len(messages)

    def add_rejection(self, spec: CommandSpec, failure: PartialReply) -> None:
        """Add the reply to a command that was refused before it could run, or wait for EXEC."""
        if not self._hangs_up(spec, failure.reply, failure.status):
            self.ready.append(encode(failure.reply, self._session.protocol))
            self._session.caller.room.note(len(self.ready[-1]))
        self.has_unserved |= failure.status in UNSERVED_STATUSES
        self.accounts.count_rejected(spec.operation, failure.status, failure.reply)

    # --- both ---------------------------------------------------------------------------------------

    def _encode(self, spec: CommandSpec, reply: object) -> Generator[None, None, tuple[int, int]]:
        """Return the status and the size of a reply. No part of it is ready before all are."""
        if isinstance(reply, Exception):
            reply = self.failure(reply)
        status = 400 if type(reply) is Error else 200
        if type(reply) is PartialReply:
            reply, status = reply.reply, reply.status
            self.has_unserved |= status in UNSERVED_STATUSES
        if type(reply) is Error:
            reply = self._session.shown(reply)
            self.accounts.count_error(spec, reply)
            if self._hangs_up(spec, reply, status):
                return status, 0
        pieces: list[bytes] = []
        yield from encode_into(pieces, reply, self._session.protocol)
        if type(reply) is ChunkedReply:
            reply.pieces.clear()  # Each is freed as soon as it is written.
        self.ready += pieces
        return status, sum([len(piece) for piece in pieces])

    def _hangs_up(self, spec: CommandSpec, reply: object, status: int) -> bool:
        """End the connection after the earlier replies, if this one `is_withheld`. No later command runs then."""
        if type(reply) is not Error or not is_withheld(spec, reply, status):
            return False
        self._session.link.quit()
        self._session.link.leave("ask-another-node")
        return True

    def _finishes(self, steps: Generator[None], began_s: float) -> None:
        """Take steps until the slice is over, and leave the rest to a task."""
        session = self._session
        if not began_s:
            session.pace.begin(monotonic_s())
        if not session.pace.finishes(steps):
            session.caller.room.operations += 1
            self.task = session.spawn(self._continue(steps), self._on_task_done)

    async def _continue(self, steps: Generator[None]) -> None:
        await self._session.pace.turn()
        await self._session.pace.run(steps)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self.task = None
        self._session.caller.room.operations -= 1
        task.result()
        self._window.notify()


def _is_long_read(call: CommandBlock) -> bool:
    outcome = call.outcome
    return type(outcome) is Outcome and is_long_read(call.request, outcome)


def _room_bytes(call: CommandBlock) -> int:
    return call.room_bytes() if call.group is None else call.group.room_bytes


def _refused_alike(calls: list[CommandBlock], start: int) -> int:
    """Return how many calls of one command, from this position on, began together and have the same refusal."""
    first, end = calls[start], start
    refused = first.outcome
    while type(refused) is RefusedError and end < len(calls):
        call = calls[end]
        other = call.outcome
        if type(other) is not RefusedError or other.problem is not refused.problem or other.detail != refused.detail:
            break
        if call.group is not None or call.spec is not first.spec or call.began is not first.began:
            break
        end += 1
    return end - start


def _is_unusual(reply: object) -> bool:
    if reply is None or type(reply) is bytes or type(reply) is str or type(reply) is int:
        return False
    return type(reply) is Error or isinstance(reply, Exception | Outcome) or is_long(reply)
