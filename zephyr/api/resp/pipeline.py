"""The order in which the commands of one connection run.

Commands start in *runs*. A run passes the admission gate once, and its replies are written in order when all are known.
Only then does the next run begin. Within a run:

    a command on one key   waits for earlier commands on the same key only
    a script               waits for all earlier commands, so that an unlock cannot pass the write that it guards;
                           calls of the same script need not wait for each other
    any other command      waits for all earlier commands, and all later ones wait for it
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from msgspec import Struct

from zephyr.api.access import Role
from zephyr.api.admission import HEAVY_TURN
from zephyr.api.errors import RefusedError
from zephyr.api.resp import many_keys, scripts, transactions
from zephyr.api.resp.encoding import encode
from zephyr.api.resp.failures import error_reply, status_of, succeeded
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.api.resp.table import TABLE, find
from zephyr.protocol.keys import Key, in_database
from zephyr.protocol.model import Instant, Outcome, Request, UpdateRequest
from zephyr.redis.blocks import has_brief_replies
from zephyr.redis.replies import CommandError, Error
from zephyr.redis.requests import replies_for, request_for
from zephyr.redis.scripts import script_key
from zephyr.system.clock import monotonic_s

RUN_COMMANDS_MAX: Final = 32
RUN_BYTES_USUAL: Final = 256 << 10
"""A run takes no more commands once its replies have this size, or are expected to."""
RUN_BYTES_MAX: Final = 32 << 20
"""Limit of the replies of a run if all values turn out to have the largest size."""
_UNKNOWN: Final = Spec("unknown", 0, Kind.LOCAL, None, Role.ADMIN)


class _Call(Struct, gc=False):
    """A command on one key."""

    place: int
    spec: Spec
    words: list[bytes]
    request: Request


class Pipeline:
    """Runs the commands of one connection."""

    __slots__ = (
        "_began", "_commands", "_done", "_lines", "_may_repeat", "_queue", "_run_max", "_session", "_task",
        "_value_max", "replies",
    )  # fmt: skip

    def __init__(self, session: Session, queue: deque[list[bytes] | Error], done: Callable[[], None]) -> None:
        """`done` is called when a run ends that had to wait."""
        self.replies: list[bytes] = []
        """The encoded replies of the current run. The connection takes them at its end."""
        self._session = session
        self._commands = session.commands
        self._queue = queue
        self._done: Callable[[], None] | None = done
        self._value_max = session.commands.settings.value_max
        self._run_max = max(1, min(RUN_COMMANDS_MAX, RUN_BYTES_MAX // self._value_max))
        self._lines: dict[Key, list[_Call]] = {}
        """The calls without a reply, by key. The first ones are in flight."""
        self._task: asyncio.Task[Any] | None = None
        self._began: Instant
        self._may_repeat = False

    def close(self) -> None:
        """Drop the work that has not begun."""
        self._done = None
        self._queue.clear()
        if self._task is not None:
            self._task.cancel()

    def run(self, now: Instant, refusal: RefusedError | None, *, is_alone: bool) -> bool:
        """Start a run, and return whether it is complete. With a `refusal`, its commands on data fail."""
        session, queue, replies = self._session, self._queue, self.replies
        self._began, self._may_repeat = now, is_alone
        room = min(self._run_max, 1 + RUN_BYTES_USUAL // (1 + self._commands.read_bytes))
        while queue and len(replies) < room and session.caller.response_bytes < RUN_BYTES_USUAL:
            words = queue.popleft()
            if type(words) is list and session.transaction is None and refusal is None:
                spec = TABLE.get(words[0].lower(), _UNKNOWN)
                if len(words) in spec.one_key:
                    replies.append(b"")
                    self._add(spec, words[1], words)
                    continue
            if self._lines and not self._is_same_script(words):
                queue.appendleft(words)
                break
            replies.append(b"")
            self._run_other(words, refusal)
            if self._task is not None:
                return False
            if session.has_quit or monotonic_s() - now.monotonic_s > HEAVY_TURN.slice_s:
                break
        return not self._lines

    # --- commands on one key ------------------------------------------------------------------------

    def _add(self, spec: Spec, name: bytes, words: list[bytes]) -> None:
        place, key = len(self.replies) - 1, in_database(self._session.database, name)
        try:
            call = _Call(place, spec, words, request_for(key, [words], self._value_max))
        except CommandError as error:
            self._fail(place, spec, error)
            return
        if key in self._lines:
            self._lines[key].append(call)
        elif not self._submit([call], call.request, self._began):
            self._lines[key] = [call]

    def _submit(self, calls: list[_Call], request: Request, now: Instant) -> bool:
        """Start a request, and return whether its calls have their replies."""
        try:
            outcome = self._commands.submit(self._session.caller, request, now, partial(self._on_outcome, calls))
        except RefusedError as refused:
            for call in calls:
                self._fail(call.place, call.spec, refused)
            return True
        if outcome is not None:
            self._take(calls, outcome, now)
        return outcome is not None

    def _take(self, calls: list[_Call], outcome: Outcome, now: Instant) -> None:
        try:
            block = [call.words for call in calls]
            replies = replies_for(calls[0].request, block, succeeded(outcome), now.unix_ms, self._value_max)
            for call, reply in zip(calls, replies, strict=True):
                self._reply(call.place, call.spec, reply)
        except Exception as error:  # noqa: BLE001  # every command gets a reply
            for call in calls:
                self._fail(call.place, call.spec, error)

    def _on_outcome(self, calls: list[_Call], outcome: Outcome) -> None:
        if self._done is None:
            return
        key, now = calls[0].request.key, self._commands.now()
        self._take(calls, outcome, now)
        line = self._lines[key]
        del line[: len(calls)]
        while line:
            calls, request = _merged(line)
            if not self._submit(calls, request, now):
                return
            del line[: len(calls)]
        del self._lines[key]
        if not self._lines:
            self._done()

    # --- other commands -----------------------------------------------------------------------------

    def _is_same_script(self, words: list[bytes] | Error) -> bool:
        """Return whether this command and all that are unfinished call the same script."""
        text = None if isinstance(words, Error) else self._session.api.scripts.text_of(words)
        calls = (call for line in self._lines.values() for call in line)
        return all(call.spec.kind is Kind.SCRIPT and call.words[1] == text for call in calls)

    def _run_other(self, words: list[bytes] | Error, refusal: RefusedError | None) -> None:
        session, place, spec = self._session, len(self.replies) - 1, _UNKNOWN
        try:
            spec, words = self._checked(words)
            if session.transaction is not None and spec.is_queued:
                self.replies[place] = encode(session.transaction.add(session, spec, words), session.protocol)
                return
            if refusal is not None and spec.kind is not Kind.LOCAL:
                raise refusal
        except (CommandError, RefusedError) as error:
            name = b"" if isinstance(words, Error) else words[0].lower()
            self._reply(
                place, spec, transactions.rejected(session, name, error) or self._error(error), status_of(error)
            )
            return
        try:
            self._start(place, spec, words)
        except Exception as error:  # noqa: BLE001  # every command gets a reply
            self._fail(place, spec, error)

    def _checked(self, words: list[bytes] | Error) -> tuple[Spec, list[bytes]]:
        if isinstance(words, Error):
            raise CommandError(words.text)
        spec = find(words)
        self._commands.access.require(self._session.caller, spec.role)
        return spec, words

    def _start(self, place: int, spec: Spec, words: list[bytes]) -> None:
        session = self._session
        match spec.kind:
            case Kind.LOCAL:
                self._reply(place, spec, spec.call(session, words))
            case Kind.SCRIPT:
                words = spec.call(session, words)
                if (name := script_key(words)) is None:
                    self._reply(place, spec, scripts.run_here(session, words))
                else:
                    self._add(spec, name, words)
            case Kind.KEYS:
                self._spawn(place, spec, many_keys.run(session, spec, words))
            case Kind.TASK:
                self._spawn(place, spec, spec.call(session, words))
        session.caller.response_bytes += len(self.replies[place])

    def _spawn(self, place: int, spec: Spec, work: Coroutine[Any, Any, object]) -> None:
        self._task = asyncio.get_running_loop().create_task(work)
        self._session.api.listener.tasks.add(self._task)
        self._task.add_done_callback(partial(self._on_task_done, place, spec))

    def _on_task_done(self, place: int, spec: Spec, task: asyncio.Task[Any]) -> None:
        self._task = None
        self._session.api.listener.tasks.discard(task)
        if task.cancelled():
            return
        try:
            self._reply(place, spec, task.result())
        except Exception as error:  # noqa: BLE001  # every command gets a reply
            self._fail(place, spec, error)
        if self._done is not None:
            self._done()

    # --- replies ------------------------------------------------------------------------------------

    def _error(self, error: Exception) -> Error:
        return error_reply(error, may_repeat=self._may_repeat)

    def _fail(self, place: int, spec: Spec, error: Exception) -> None:
        self._reply(place, spec, self._error(error), status_of(error))

    def _reply(self, place: int, spec: Spec, reply: object, error_status: int = 400) -> None:
        session, status = self._session, 200
        if type(reply) is many_keys.Partial:
            reply, status = reply.reply, reply.status
        elif type(reply) is Error:
            status = error_status
        self.replies[place] = encode(reply, session.protocol)
        session.api.calls[spec.name] += 1
        self._commands.counts.observe(spec.operation, status, monotonic_s() - self._began.monotonic_s)


def _merged(line: list[_Call]) -> tuple[list[_Call], Request]:
    """Return the next calls of a key, and their request. Updates share one, so that a busy counter needs few rounds."""
    calls = []
    for call in line:
        if type(call.request) is not UpdateRequest or not has_brief_replies([call.words]):
            break
        calls.append(call)
    if len(calls) < 2:
        return line[:1], line[0].request
    return calls, UpdateRequest(line[0].request.key, "commands", commands=[call.words for call in calls])
