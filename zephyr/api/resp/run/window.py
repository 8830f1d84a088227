"""The sliding window of a connection: its commands on keys, from their arrival to their replies.

    a command on one key   waits for earlier commands on that key only; so does each key of a read of several
    a script               also waits for all earlier commands, so that an unlock cannot pass the write that it guards,
                           except for calls of the same script. It holds up only its own key

Commands that have waited for a key in a row share one request if they can: reads share a read, and brief updates a
round. A limit that the request meets is nobody's outcome: nothing has changed, so they run again, one by one.
Replies leave from the front, as soon as they are known.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from zephyr.api.admission import Caller
from zephyr.api.commands import Commands
from zephyr.api.errors import RefusedError
from zephyr.api.keyed_queue import KeyedQueue
from zephyr.api.resp.spec import Spec
from zephyr.protocol.model import Failure, Instant, Outcome, ReadRequest, Request, UpdateRequest
from zephyr.redis.blocks import has_brief_replies
from zephyr.redis.replies import Error, Reply, TooLargeError, reply_bytes
from zephyr.redis.requests import read_bytes
from zephyr.store.large.head import is_head

CALLS_MAX: Final = 256
"""Size of the window."""
SHARING_MAX: Final = 32
"""Limit of the calls that share a request."""
SHARING_BYTES_MAX: Final = 4 << 10
"""A larger command shares no request, so that `SHARING_MAX` of them stay far below the limit of a block."""
REPLIES_BYTES_USUAL: Final = 256 << 10
"""Once the unwritten replies have this size, or are expected to, only the first command may start."""
REPLIES_BYTES_MAX: Final = 32 << 20
"""Limit of the replies that are on their way, if all values turn out to have the largest size. It is also that of
the sets that one command combines."""


class Call:
    """A command on one key, or one key of a read of several."""

    def __init__(
        self,
        window: SlidingWindow,
        spec: Spec,
        words: list[bytes],
        request: Request,
        outcome: Outcome | Exception | None = None,
    ) -> None:
        self.window = window
        self.spec = spec
        self.words = words
        self.request = request
        self.outcome = outcome
        self.is_brief_update = type(request) is UpdateRequest and has_brief_replies(request.commands)
        """Whether it is an update whose reply needs no room."""
        self.began: Instant
        self.queued_s = 0.0
        """Its wait at the gate, before it began."""
        self.started: Instant | None = None
        """None unless it had to wait for its turn."""
        self.ended: Instant | None = None
        """None unless it is a read that had to wait."""
        self.input_at = window.input_at
        self.read_s = window.read_s
        self.group: list[Call] | None = None
        """All calls of its command, if that has several keys."""
        self.listed_bytes = 0
        """Within a group, the size of the members that it has read."""
        self.sharing: list[Call] | None = None
        """The later calls that its request serves too."""
        self.is_alone = False
        """Whether it has shared a request that met a limit."""
        self.script: bytes | None = None
        self.is_cleared = True
        """False while a script waits for earlier commands on other keys."""
        self.has_key = False
        """Whether such a script waits for nothing else."""

    def end(self, outcome: Outcome) -> None:
        """Take the outcome of its request."""
        self.window.on_outcome(self, outcome)

    def can_share(self, *, is_read: bool) -> bool:
        """Return whether it can be part of a shared read, or else of a shared update."""
        if self.is_alone or not (type(self.request) is ReadRequest if is_read else self.is_brief_update):
            return False
        return sent_bytes(self.words) <= SHARING_BYTES_MAX

    def is_open_ended(self) -> bool:
        """Return whether its reply can be as large as a value."""
        request = self.request
        return type(request) is ReadRequest or (type(request) is UpdateRequest and not self.is_brief_update)


class SlidingWindow:
    """The calls of one connection that have no written reply."""

    def __init__(self, commands: Commands, caller: Caller, notify: Callable[[], None]) -> None:
        """`notify` is called when a call ends that had to wait. It must lead to `take_ended` and `advance`."""
        self.calls: list[Call] = []
        self.open_ended_max = max(1, min(SHARING_MAX, REPLIES_BYTES_MAX // commands.settings.value_max))
        """Limit of the requests in flight whose replies can be large."""
        self.input_at = 0
        """Position in the client's data from which the commands that are parsed now can stem."""
        self.read_s = 0.0
        """Monotonic second at which their last data was read."""
        self.queued_s = 0.0
        """The wait at the gate of the commands that enter now."""
        self._input_end = 0
        self._commands = commands
        self._caller = caller
        self._notify: Callable[[], None] | None = notify
        self._order: KeyedQueue[Call] = KeyedQueue()
        self._open_ended = 0
        self._uncleared = 0

    def close(self) -> None:
        """Drop the calls that have not begun."""
        self._notify = None
        self._order.clear()
        for call in self.calls:
            call.group = None
        self.calls.clear()

    def note_input(self, size_bytes: int, unfinished_bytes: int, read_s: float) -> None:
        """Count data for the parser, which holds a part of a command from before."""
        self.input_at = self._input_end - unfinished_bytes
        self._input_end += size_bytes
        self.read_s = read_s

    def input_bytes(self) -> int:
        """Return at least the size of the commands in the window."""
        return self._input_end - self.calls[0].input_at if self.calls else 0

    def is_busy(self) -> bool:
        """Return whether a call has yet to end."""
        return len(self._order.lines) > 0

    def has_room(self) -> bool:
        """Return whether a further command may enter."""
        return len(self.calls) < CALLS_MAX and self._may_start()

    def _may_start(self) -> bool:
        caller, commands = self._caller, self._commands
        expected_bytes = caller.room.size_bytes + self._open_ended * commands.read_bytes
        return (
            self._open_ended < self.open_ended_max
            and expected_bytes < REPLIES_BYTES_USUAL
            and not caller.room.is_in_the_way()
        )

    # --- starting -----------------------------------------------------------------------------------

    def add(self, call: Call, now: Instant) -> None:
        """Append a call, and start it unless its key is in use."""
        call.began, call.queued_s = now, self.queued_s
        self.calls.append(call)
        if call.outcome is not None:
            return
        key = call.request.key
        if key in self._order.lines:
            self._order.add(key, call)
        else:
            call.outcome = self._submit(call, call.request, now)
            if call.outcome is None:
                self._order.hold(key)

    def add_script(self, call: Call, now: Instant) -> None:
        """Append the call of a script. If it has to wait, `advance` starts it."""
        call.script = call.words[1]
        if call.outcome is not None or not self.is_busy():
            self.add(call, now)
            return
        call.began, call.queued_s, call.is_cleared = now, self.queued_s, False
        self._uncleared += 1
        self.calls.append(call)
        self._order.add(call.request.key, call)

    def add_group(self, calls: list[Call], now: Instant) -> None:
        """Append the calls of one command. Those without room wait for `advance`."""
        is_first = not self.calls
        for call in calls:
            call.group = calls
            if is_first or self._may_start():
                self.add(call, now)
            else:
                call.began, call.queued_s = now, self.queued_s
                self.calls.append(call)
                self._order.add(call.request.key, call)

    def advance(self) -> None:
        """Start the calls whose turn has come. The client must have read the replies that were written."""
        while self._notify is not None:
            if self._uncleared:
                self._clear_scripts()
            if not self._order.ready or (call := self._take_ready()) is None:
                return
            if call.is_cleared:
                self._start(call)
            else:
                call.has_key = True

    def _clear_scripts(self) -> None:
        """Let scripts start that have nothing unfinished before them but calls of the same script."""
        script: bytes | None = None
        for call in self.calls:
            if call.outcome is None:
                if call.script is None or (script is not None and call.script != script):
                    return
                script = call.script
                if not call.is_cleared:
                    call.is_cleared = True
                    self._uncleared -= 1
                    if call.has_key:
                        self._order.ready.append(call)

    def _take_ready(self) -> Call | None:
        """Without room, only the first command starts. Nothing else could make room, since its reply goes first."""
        ready, first = self._order.ready, self.calls[0]
        if self._may_start():
            return ready.popleft()
        for call in ready:
            if call is first or (call.group is not None and call.group is first.group):
                ready.remove(call)
                return call
        return None

    def _start(self, call: Call) -> None:
        request = call.request
        line, is_read = self._order.lines[request.key], type(request) is ReadRequest
        count = 0
        if line and call.can_share(is_read=is_read):
            while count < min(len(line), SHARING_MAX - 1) and line[count].can_share(is_read=is_read):
                count += 1
        if count:
            sharing = call.sharing = line[:count]
            del line[:count]
            if type(request) is ReadRequest:
                if request.protocol:
                    block = [item.words for item in [call, *sharing]]
                    seed = max([item.request.seed for item in [call, *sharing] if type(item.request) is ReadRequest])
                    request = ReadRequest(request.key, None, None, None, seed, block, request.protocol)
            else:
                request = UpdateRequest(request.key, "commands", commands=[item.words for item in [call, *sharing]])
        now = call.started = self._commands.now()
        outcome = self._submit(call, request, now)
        if outcome is not None:
            self._end(call, outcome)

    def _submit(self, call: Call, request: Request, now: Instant) -> Outcome | Exception | None:
        try:
            if type(request) is not ReadRequest:
                self._commands.begin_write(self._caller, call.read_s, now)
            outcome = self._commands.submit(self._caller, request, now, call.end)
        except RefusedError as refused:
            return refused.with_traceback(None)
        if outcome is None and call.is_open_ended():
            self._open_ended += 1
        return outcome

    # --- ending -------------------------------------------------------------------------------------

    def on_outcome(self, call: Call, outcome: Outcome) -> None:
        """End a call whose request was in flight."""
        if call.is_open_ended():
            self._open_ended -= 1
        self._end(call, outcome)

    def _end(self, call: Call, outcome: Outcome | Exception) -> None:
        if self._notify is None:
            return
        call.outcome = outcome
        if type(call.request) is ReadRequest:
            call.ended = self._commands.now()
        if call.sharing is not None:
            self._share(call, call.sharing, outcome)
        if call.group is not None and type(outcome) is Outcome and type(outcome.replies) is list:
            self._limit_group(call, outcome)
        self._order.release(call.request.key)
        self._notify()

    def _share(self, first: Call, others: list[Call], outcome: Outcome | Exception) -> None:
        replies: object = outcome.replies if isinstance(outcome, Outcome) and outcome.failure is None else None
        if type(first.request) is ReadRequest and isinstance(outcome, Outcome) and is_head(outcome.record):
            self._share_replies(first, others, replies if type(replies) is list else [])
            return
        if type(first.request) is UpdateRequest and isinstance(outcome, Outcome) and _has_met_limit(outcome):
            first.outcome = first.sharing = None
            for call in [first, *others]:
                call.is_alone = True
            self._order.lines[first.request.key][:0] = [first, *others]
            return
        if type(replies) is list:
            first.outcome = Outcome(replies=replies[:1])
        for index, call in enumerate(others):
            if type(first.request) is ReadRequest and isinstance(outcome, Outcome):
                is_kept = self._caller.room.size_bytes < REPLIES_BYTES_USUAL
                if not is_kept or not self._commands.share_read(self._caller, outcome):
                    self._order.lines[first.request.key][:0] = others[index:]  # They read again.
                    return
            call.outcome = Outcome(replies=replies[index + 1 : index + 2]) if type(replies) is list else outcome
            call.started, call.ended = first.started, first.ended

    def _share_replies(self, first: Call, others: list[Call], replies: list[Reply]) -> None:
        """Hand out the replies that an owner of a large collection has made. The calls that have none read again."""
        assert isinstance(first.outcome, Outcome)
        record, answered = first.outcome.record, [first, *others][: len(replies)]
        for call, reply in zip(answered, replies, strict=True):
            call.outcome, call.ended = Outcome(record=record, replies=[reply]), first.ended
        self._commands.counts.hits += len(answered[1:])
        self._order.lines[first.request.key][:0] = others[len(answered[1:]) :]

    def _limit_group(self, call: Call, outcome: Outcome) -> None:
        """Drop the members of a large set, if those that its command holds already leave no room for them."""
        call.listed_bytes = read_bytes(outcome)
        if sum([item.listed_bytes for item in call.group or ()]) > REPLIES_BYTES_MAX:
            self._caller.room.give_back(call.listed_bytes)
            call.listed_bytes = 0
            call.outcome = TooLargeError(f"ERR the sets of one command exceed {REPLIES_BYTES_MAX} bytes")

    def take_ended(self) -> list[Call]:
        """Remove the whole commands at the front that have ended, and return their calls."""
        calls, count = self.calls, 0
        if not self.is_busy():
            self.calls = []
            return calls
        while calls[count].outcome is not None:
            count += 1
        group = calls[count].group
        while group is not None and count and calls[count - 1].group is group:
            count -= 1
        ended = calls[:count]
        del calls[:count]
        return ended


def _has_met_limit(outcome: Outcome) -> bool:
    return outcome.failure is Failure.TOO_LARGE or (outcome.failure is None and type(outcome.replies) is Error)


def sent_bytes(words: list[bytes]) -> int:
    """Return the size of a command. Its largest word can be any of them, as in `SET key value EX 60`."""
    size_bytes = 0
    for word in words:
        size_bytes += len(word)
    return size_bytes


def room_bytes(calls: list[Call]) -> int:
    """Return the part of `Caller.room` that calls took with their outcomes."""
    size_bytes = 0
    for call in calls:
        outcome = call.outcome
        if type(outcome) is Outcome and call.is_open_ended():
            is_read = type(call.request) is ReadRequest
            size_bytes += read_bytes(outcome) if is_read else reply_bytes(outcome.replies)
    return size_bytes
