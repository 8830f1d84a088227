"""Takes the commands of one connection in order, and encodes their replies.

Commands on one key, scripts on a key, and reads of a few keys enter the sliding window (`zephyr.api.resp.run.window`).
Any other command is a *barrier*: it waits until the window is empty, and all later commands wait for it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from zephyr.api.access import Role
from zephyr.api.admission import HEAVY_TURN
from zephyr.api.errors import UNSERVED_STATUSES, RefusedError
from zephyr.api.reservation import SMALL_BYTES
from zephyr.api.resp.commands import clearing, monitor, scripts, subscriptions
from zephyr.api.resp.run import many_keys, mass_deletion, publishing, transactions
from zephyr.api.resp.run.accounts import Accounts, sent_bytes
from zephyr.api.resp.run.failures import error_reply, refusal_of, status_of
from zephyr.api.resp.run.window import Call, SlidingWindow, room_bytes
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.api.resp.table import TABLE, find
from zephyr.api.resp.wire.encoding import Pieces, encode
from zephyr.api.resp.wire.packed_keys import PackedKeys
from zephyr.api.resp.wire.parser import Parsed, unpacked
from zephyr.api.resp.wire.pushes import Pushes
from zephyr.protocol.keys import in_database
from zephyr.protocol.model import Instant, Outcome, ReadRequest
from zephyr.redis.publishing import may_publish
from zephyr.redis.replies import CommandError, Error, Listing
from zephyr.redis.requests import command_reply, command_request
from zephyr.redis.scripts import LISTS_KEYS, script_key
from zephyr.system.clock import monotonic_s

TAKEN_AT_ONCE_MAX: Final = 32
"""Limit of the commands that pass the gate together."""
_UNKNOWN: Final = Spec("unknown", 0, Kind.LOCAL, None, Role.ADMIN)
_HMGET: Final = TABLE[b"hmget"]


def _repeats_members(spec: Spec, words: list[bytes]) -> bool:
    """Return whether a reply can far exceed the record. The command then runs like an MGET, which waits for room."""
    if spec is _HMGET:
        return len(set(words[2:])) < len(words) - 2
    return spec.is_random and len(words) > 2 and words[2].startswith(b"-")


class Pipeline:
    """Runs the commands of one connection."""

    def __init__(
        self,
        session: Session,
        queue: deque[Parsed],
        pushes: Pushes,
        notify: Callable[[], None],
        has_input: Callable[[], bool],
    ) -> None:
        """`notify` is called when something ends that had to wait. `has_input` tells of data beyond the queue."""
        self.window = SlidingWindow(session.commands, session.caller, notify)
        self.taken = 0
        """The number of commands since the connection last had nothing to do."""
        self.has_unserved = False
        """Whether a command has failed for lack of owners. The connection resets it."""
        self.freed_bytes = 0
        """The room of the last replies that left the window while it was busy."""
        self._replies: list[bytes] = []
        """Encoded replies. They come before those of the window."""
        self._pushes = pushes
        self._accounts = Accounts(session)
        self._session = session
        self._commands = session.commands
        self._queue = queue
        self._prepared: list[Call] = []
        """The calls for the first commands of the queue, the first one last."""
        self._notify: Callable[[], None] | None = notify
        self._has_input: Callable[[], bool] = has_input
        self._value_max = session.commands.settings.value_max
        self._is_at_barrier = False
        self._task: asyncio.Task[Any] | None = None
        self._unfinished: Callable[[], Coroutine[Any, Any, object]] | None = None
        """Continues the EXEC at the head of the queue, whose reply has begun."""
        self._began: Instant

    def close(self) -> None:
        """Drop the work that has not begun."""
        self._notify = self._unfinished = None
        self._has_input = bool
        self._queue.clear()
        self._prepared.clear()
        self.window.close()
        if self._task is not None:
            self._task.cancel()

    def is_busy(self) -> bool:
        """Return whether a command has been taken, and its reply has not."""
        return len(self.window.calls) > 0 or self._task is not None or len(self._replies) > 0

    def is_in_reply(self) -> bool:
        """Return whether the next command continues an EXEC whose reply has begun."""
        return self._unfinished is not None

    def can_take(self) -> bool:
        """Return whether the next command may start, as far as that is known."""
        if self._task is not None or self._replies:
            return False
        return not self.window.calls or (not self._is_at_barrier and self.window.has_room())

    def prepare(self) -> None:
        """Build the requests for the commands on one key at the head of the queue. `take` starts them."""
        session, prepared, queue = self._session, self._prepared, self._queue
        if prepared or session.transaction is not None or session.is_only_subscriber or self.is_in_reply():
            return
        for words in queue:
            if type(words) is not list:
                break
            spec = TABLE.get(words[0].lower(), _UNKNOWN)
            fewest, most = spec.one_key
            if not fewest <= len(words) <= most or _repeats_members(spec, words):
                break
            prepared.append(self._call_for(spec, words[1], words))
            if session.has_quit:
                break
        prepared.reverse()
        while session.has_quit and len(queue) > len(prepared):
            queue.pop()

    def take(self, now: Instant, refusal: RefusedError | None, queued_s: float) -> None:
        """Start the next commands, which have waited `queued_s` at the gate. With a `refusal`, those on data fail."""
        queue, prepared, window = self._queue, self._prepared, self.window
        session, watchers = self._session, self._commands.monitors.watchers
        self._began, self._is_at_barrier, session.active_s = now, False, now.monotonic_s
        window.queued_s = queued_s
        for _ in range(TAKEN_AT_ONCE_MAX):
            if not prepared:
                self.prepare()
            words = queue.popleft()
            self.taken += 1
            if prepared:
                call = prepared.pop()
                session.last_command = call.spec.name
                if watchers and call.outcome is None:
                    monitor.show(session, call.spec, call.words)
                if refusal is not None and call.outcome is None:
                    call.outcome = refusal
                window.add(call, now)
            elif not self._take_other(words, refusal):
                break
            if not queue or not window.has_room():
                break
        if window.is_busy():
            window.advance()

    def has_replies(self) -> bool:
        """Return whether `take_replies` may have some."""
        calls = self.window.calls
        return len(self._replies) > 0 or (len(calls) > 0 and calls[0].outcome is not None)

    def take_replies(self) -> list[bytes]:
        """Return the encoded replies that are due."""
        ended = self.window.take_ended()
        self.freed_bytes = room_bytes(ended) if self.window.calls else 0
        self._encode(ended)
        replies, self._replies = self._replies, []
        return replies

    def is_between_replies(self) -> bool:
        """Return whether a message may be written now. The reply to SUBSCRIBE must come before its first message."""
        return self._task is None and self._unfinished is None

    # --- the window ---------------------------------------------------------------------------------

    def _call_for(self, spec: Spec, name: bytes, words: list[bytes]) -> Call:
        session = self._session
        key = in_database(session.database, name)
        try:
            if session.redirect is not None and spec.kind is Kind.KEYS:
                session.redirect(session, spec, words)
            seed = session.api.next_seed() if spec.is_random else 0
            return Call(self.window, spec, words, command_request(key, words, self._value_max, seed, session.protocol))
        except CommandError as error:
            return Call(self.window, spec, words, ReadRequest(key), error.with_traceback(None))

    def _take_other(self, words: Parsed, refusal: RefusedError | None) -> bool:
        """Take a command that is not prepared, or put it back. Return whether the next one may follow at once."""
        if isinstance(words, list) and self._session.transaction is None and self._slides(words):
            self._add_to_window(words, refusal)
        elif self.window.is_busy():
            self._queue.appendleft(words)
            self._is_at_barrier = True
            return False
        else:
            self._encode(self.window.take_ended())
            self._run_barrier(words, refusal)
        if self._session.has_quit:
            self._queue.clear()
        return self._task is None and monotonic_s() - self._began.monotonic_s <= HEAVY_TURN.slice_s

    def _slides(self, words: list[bytes]) -> bool:
        """Return whether a command is a script on a key, or a read of a few keys."""
        spec = TABLE.get(words[0].lower(), _UNKNOWN)
        if spec.kind is Kind.SCRIPT:
            has_key = len(words) > 3 and words[2] != b"0"
            return has_key and not self._session.api.scripts.may_publish(words, if_unknown=False)
        is_read = spec.kind is Kind.KEYS and spec.keys[1] < 0 and "readonly" in spec.flags
        return is_read and 1 < len(words) - 1 <= self.window.open_ended_max

    def _add_to_window(self, words: list[bytes], refusal: RefusedError | None) -> None:
        session, window, spec = self._session, self.window, TABLE[words[0].lower()]
        try:
            self._checked(words)
            if refusal is not None:
                raise refusal
            if spec.kind is Kind.SCRIPT:
                words = spec.call(session, words)
                window.add_script(self._call_for(spec, script_key(words) or b"", words), self._began)
            else:
                shares = [[words[0], name] for name in words[1:]]
                calls = [
                    Call(window, spec, share, command_request(session.key(share[1]), share, 0)) for share in shares
                ]
                window.add_group(calls, self._began)
        except (CommandError, RefusedError) as error:
            window.add(Call(window, spec, words, ReadRequest(b""), error.with_traceback(None)), self._began)

    def _encode(self, calls: list[Call]) -> None:
        """Encode replies. Successes of the same command in a row are counted in one step."""
        accounts = self._accounts
        encoding_s = monotonic_s() if self._session.caller.room.size_bytes > SMALL_BYTES else 0.0
        first: Call | None = None
        count = first_bytes = 0
        for call in calls:
            outcome = call.outcome
            if call.group is not None or type(outcome) is not Outcome or outcome.failure is not None:
                self._encode_unusual(call, encoding_s)
                continue
            unix_ms = (call.ended or call.began).unix_ms
            reply = command_reply(call.request, call.words, outcome, unix_ms, self._value_max)
            if type(reply) is Listing:  # Joining its pieces would hold up the loop.
                self._replies += reply.pieces
                size_bytes = reply.size_bytes
            else:
                data = encode(reply, self._session.protocol)
                self._replies.append(data)
                size_bytes = len(data)
            if type(reply) is Error:
                accounts.count_calls(call, 1, 400, size_bytes, encoding_s)
                accounts.count_error(call.spec, reply)
            elif size_bytes + sent_bytes(call.words) >= accounts.large_bytes:
                accounts.count_calls(call, 1, 200, size_bytes, encoding_s)
            elif first is not None and call.spec is first.spec and call.began is first.began:
                count += 1
            else:
                if first is not None:
                    accounts.count_calls(first, count, 200, first_bytes, encoding_s)
                first, count, first_bytes = call, 1, size_bytes
        if first is not None:
            accounts.count_calls(first, count, 200, first_bytes, encoding_s)

    def _encode_unusual(self, call: Call, encoding_s: float) -> None:
        """Encode a failure, or the reply for a group with its last call."""
        group = call.group or [call]
        if call is group[-1]:
            try:
                reply = many_keys.combined(call.spec, [self._result(item) for item in group])
                reply = many_keys.within_limit(reply, self._value_max)
                status = 400 if type(reply) is Error else 200
            except (CommandError, RefusedError) as error:
                reply, status = self._error(error), self._status_of(error)
                error.with_traceback(None)
            self._replies.append(encode(reply, self._session.protocol))
            self._accounts.count_calls(call, 1, status, len(self._replies[-1]), encoding_s)
            if type(reply) is Error:
                self._accounts.count_error(call.spec, reply)
        call.group = None

    def _result(self, call: Call) -> object:
        outcome = call.outcome
        if not isinstance(outcome, Outcome):
            return outcome
        if outcome.failure is not None:
            return refusal_of(outcome)
        return command_reply(call.request, call.words, outcome, (call.ended or call.began).unix_ms, self._value_max)

    # --- barriers -----------------------------------------------------------------------------------

    def _run_barrier(self, words: Parsed, refusal: RefusedError | None) -> None:
        self._accounts.begin_barrier(words, self._began.monotonic_s, self.window.queued_s)
        if self._unfinished is not None:
            self._spawn(TABLE[b"exec"], self._unfinished())
            self._unfinished = None
            return
        if self._pushes.waiting:  # No message may follow the reply that ends its subscription.
            self._replies += self._pushes.take_all()
        session, spec = self._session, _UNKNOWN
        keys = words if isinstance(words, PackedKeys) else None
        try:
            spec, words = self._checked(words)
            if session.transaction is not None and spec.is_queued:
                self._replies.append(
                    encode(transactions.enqueue(session, session.transaction, spec, words), session.protocol)
                )
                self._accounts.end_barrier()
                return
            if refusal is not None and spec.kind is not Kind.LOCAL and not spec.name.endswith("subscribe"):
                raise refusal
        except (CommandError, RefusedError) as error:
            name = words[0].lower() if isinstance(words, list) else b""
            reply = transactions.rejected(session, name, error) or self._error(error)
            self._append(encode(reply, session.protocol))
            self._accounts.count_rejected(spec.operation, self._status_of(error), reply)
            return
        try:
            if keys is None:
                self._start(spec, words)
            else:
                self._spawn(spec, mass_deletion.run(session, keys))
        except Exception as error:  # noqa: BLE001  # every command gets a reply
            self._fail(spec, error)

    def _checked(self, words: Parsed) -> tuple[Spec, list[bytes]]:
        if isinstance(words, Error):
            raise CommandError(words.text)
        command = words
        if isinstance(words, PackedKeys):
            if self._session.transaction is None:
                words = [words.name, *words.extremes]
            else:
                words = unpacked(words, self._session.api.command_bytes_max)
        spec = find(words)
        self._session.last_command = spec.name
        self._commands.access.require(self._session.caller, spec.role)
        if self._session.is_only_subscriber:
            subscriptions.check_while_subscribed(spec)
        if self._session.redirect is not None:
            self._session.redirect(self._session, spec, words)
        if self._commands.monitors.watchers:
            monitor.show(self._session, spec, command)
        return spec, words

    def _start(self, spec: Spec, words: list[bytes]) -> None:
        session = self._session
        match spec.kind:
            case Kind.LOCAL:
                self._end(spec, spec.call(session, words))
            case Kind.SCRIPT:
                words = spec.call(session, words)
                script_key(words)  # Unless it may publish, it has none, or a wrong number of them.
                if may_publish(words[1], words):
                    self._spawn(spec, publishing.run_script(session, words))
                elif type(reply := scripts.run_here(session, words)) is scripts.NoRoom:
                    self._spawn(spec, scripts.run_with_room(session, words, reply))
                elif reply == LISTS_KEYS:
                    self._spawn(spec, clearing.run(session, words))
                else:
                    self._end(spec, reply)
            case Kind.PUBLISH:
                posts = publishing.take_posts(words, self._queue, self._value_max)
                if self._commands.monitors.watchers:
                    monitor.show_posts(session, spec, words[0], posts[1:])
                self._spawn(spec, publishing.publish(session, spec, posts))
            case Kind.KEYS:
                self._spawn(spec, many_keys.run(session, spec, words))
            case Kind.TASK:
                self._spawn(spec, spec.call(session, words))

    def _spawn(self, spec: Spec, work: Coroutine[Any, Any, object]) -> None:
        self._task = asyncio.get_running_loop().create_task(work)
        self._session.api.listener.tasks.add(self._task)
        self._task.add_done_callback(partial(self._on_task_done, spec))

    def _on_task_done(self, spec: Spec, task: asyncio.Task[Any]) -> None:
        self._task = None
        self._session.api.listener.tasks.discard(task)
        if task.cancelled():
            return
        if self._session.has_quit:  # A command in a transaction has ended the connection.
            self._queue.clear()
        try:
            self._end(spec, task.result())
        except Exception as error:  # noqa: BLE001  # every command gets a reply
            self._fail(spec, error)
        if self._notify is not None:
            self._notify()

    # --- replies ------------------------------------------------------------------------------------

    def _error(self, error: Exception) -> Error:
        return error_reply(error, may_repeat=self.taken == 1 and not self._queue and not self._has_input())

    def _status_of(self, error: Exception) -> int:
        status = status_of(error)
        self.has_unserved |= status in UNSERVED_STATUSES
        return status

    def _fail(self, spec: Spec, error: Exception) -> None:
        self._end(spec, self._error(error), self._status_of(error))

    def _end(self, spec: Spec, reply: object, error_status: int = 400) -> None:
        status = 200
        if type(reply) is Error:
            status = error_status
            self._accounts.count_error(spec, reply)
        elif type(reply) is many_keys.Partial:
            reply, status = reply
            self.has_unserved |= status in UNSERVED_STATUSES
        if type(reply) is Pieces:
            self._replies += reply.pieces
            self._accounts.count_barrier(spec, status, sum(len(piece) for piece in reply.pieces), 1)
            reply.pieces.clear()
        elif type(reply) is transactions.Unfinished:
            self._unfinished = reply.resume
            self._queue.appendleft([b"exec"])
            self._accounts.count_barrier(spec, status, self._append(reply.data), 0)
        else:
            self._accounts.count_barrier(spec, status, self._append(encode(reply, self._session.protocol)), 1)

    def _append(self, data: bytes) -> int:
        """Add the reply of a barrier, and return its size."""
        self._replies.append(data)
        self._session.caller.room.note_encoded(len(data))
        return len(data)
