"""The sliding window of a connection: runs its commands concurrently, but in order for each key.

The unit is the command block: commands on one key that apply atomically. A single command is a block of one. A
`BlockGroup` makes the blocks of a multi-key command or a transaction.

    a block    waits for earlier blocks on its key only
    a script   also waits for all earlier commands, so that an unlock cannot pass the write that it guards, except for
               calls of the same script. It holds up only its own key

Consecutive blocks that have waited for a key are coalesced into one request if they can: reads share a read, and
updates with short replies share a Paxos round. If a shared update exceeds a limit, nothing has changed, so its blocks
run again, one by one.

Only one read at a time may build a long reply, and only if that reply is due next. Any other read is postponed when its
reply turns out to be long, so that it never holds the memory for which an earlier one waits.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final

from zephyr.api.admission.controller import Caller
from zephyr.api.callbacks import do_nothing
from zephyr.api.commands import CommandLayer
from zephyr.api.errors import RefusedError
from zephyr.api.keyed_queue import KeyedQueue
from zephyr.api.resp.spec import CommandSpec
from zephyr.api.resp.wire.encoding import EncodedReply
from zephyr.protocol.model import Failure, Instant, ManyReadRequest, Outcome, ReadRequest, Request, UpdateRequest
from zephyr.redis.blocks import has_brief_replies
from zephyr.redis.replies import Error, Reply, reply_bytes
from zephyr.redis.requests import read_bytes
from zephyr.store.large.head import is_head
from zephyr.tracking.readers import TrackedRead

CALLS_MAX: Final = 256
"""Size of the window."""
SHARING_MAX: Final = 32
"""Limit of the blocks that share a request."""
SHARING_BYTES_MAX: Final = 4 << 10
"""A larger command shares no request, so that `SHARING_MAX` of them stay far below the limit of a block."""
REPLIES_BYTES_USUAL: Final = 256 << 10
"""Once the unwritten replies have this size, or are expected to, only the first command may start."""
REPLIES_BYTES_MAX: Final = 32 << 20
"""Limit of the replies that are on their way, if all values turn out to have the largest size."""


class BlockGroup:
    """The base class for command blocks whose outcomes combine into one reply."""

    def __init__(self) -> None:
        self.room_bytes = 0
        """The part of `Caller.room` that their replies hold."""

    def take(self, block: CommandBlock) -> None:
        """Take a block that has ended."""
        raise NotImplementedError

    def take_together(self, outcomes: list[Outcome | None]) -> list[CommandBlock]:
        """Take the outcomes of `SlidingWindow.try_together`. Return a block for each key that has none."""
        raise NotImplementedError

    def keeps(self, _block: CommandBlock) -> bool:
        """Return whether a block that has an outcome will run again. It holds its key until then (`resume`)."""
        return False

    def replying(self) -> Generator[None, None, object]:
        """Return the reply or the failure of its command, once all blocks have ended."""
        raise NotImplementedError


class CommandBlock:
    """Commands on one key that apply atomically: a single pipelined command, or one key's part of a `BlockGroup`.

    An entry of `SlidingWindow.calls` that has a group sends no request, and only holds the place of the group's reply.
    """

    def __init__(
        self,
        window: SlidingWindow,
        spec: CommandSpec,
        argv: list[bytes],
        request: Request,
        outcome: Outcome | Exception | EncodedReply | None = None,
    ) -> None:
        self.window = window
        self.spec = spec
        self.argv = argv
        """The block's first command."""
        self.request = request
        self.outcome = outcome
        """A command that needs no request has its reply here."""
        self.tracked_read: TrackedRead | None = None
        self.is_brief_update = type(request) is UpdateRequest and has_brief_replies(request.commands)
        """Whether the block is an update whose reply needs no reservation."""
        self.began: Instant
        self.queued_s = 0.0
        """The wait at the admission gate, before `began`."""
        self.started: Instant | None = None
        """None unless the block had to wait for its turn."""
        self.ended: Instant | None = None
        """None unless the block is a read that had to wait."""
        self.input_at = window.input_at
        self.arrival_s = window.arrival_s
        self.group: BlockGroup | None = None
        self.place = 0
        """The block's index within its group."""
        self.sharing: list[CommandBlock] | None = None
        """The later blocks that its request serves too."""
        self.is_alone = False
        """Whether the block must not share a request: it has several commands, or its shared request exceeded a
        limit."""
        self.script: bytes | None = None
        self.is_cleared = True
        """False while a script waits for earlier commands on other keys."""
        self.has_key = False
        """Whether such a script waits for nothing else."""

    def end(self, outcome: Outcome) -> None:
        """Take the outcome of its request."""
        self.window.on_outcome(self, outcome)

    def can_share(self, *, is_read: bool) -> bool:
        """Return whether the block can be part of a shared read, or else of a shared update."""
        if self.is_alone or not (type(self.request) is ReadRequest if is_read else self.is_brief_update):
            return False
        if (
            is_read and self.tracked_read is not None and self.tracked_read.is_cached
        ):  # Each reply needs its own invalidation.
            return False
        return sent_bytes(self.argv) <= SHARING_BYTES_MAX

    def is_open_ended(self) -> bool:
        """Return whether its reply can be as large as a value."""
        request = self.request
        return type(request) is ReadRequest or (type(request) is UpdateRequest and not self.is_brief_update)

    def room_bytes(self) -> int:
        """Return the part of `Caller.room` that the block took with its outcome."""
        outcome = self.outcome
        if type(outcome) is not Outcome or not self.is_open_ended():
            return 0
        return read_bytes(outcome) if type(self.request) is ReadRequest else reply_bytes(outcome.replies)


class SlidingWindow:
    """Schedules a connection's command blocks, and keeps its commands in order until their replies are encoded."""

    def __init__(self, commands: CommandLayer, caller: Caller, notify: Callable[[], object]) -> None:
        self.calls: list[CommandBlock] = []
        """The commands of the pipeline, in its order. A barrier is not among them, and has the window to itself."""
        self.order: KeyedQueue[CommandBlock] = KeyedQueue()
        self.notify = notify
        """Called when a block ends that had to wait. It must lead to the replies, and to `advance`."""
        self.open_ended_max = max(1, min(SHARING_MAX, REPLIES_BYTES_MAX // commands.settings.value_max))
        """Limit of the requests in flight whose replies can be large."""
        self.input_at = self.input_end = 0
        """Positions in the client's data between which the commands lie that are parsed now."""
        self.arrival_s = 0.0
        """The arrival time of those commands' last data (`zephyr.api.arrivals`)."""
        self.queued_s = 0.0
        """The wait at the gate of the commands that enter now."""
        self.tracked_read: TrackedRead | None = None
        """The tracked read of the command that enters now, or of the barrier, if CLIENT TRACKING is on."""
        self._commands = commands
        self._caller = caller
        self._has_dropped = False
        self._open_ended = 0
        self._uncleared = 0
        self._first_read: CommandBlock | None = None
        """The read in flight that `is_first`."""
        self._postponed: list[CommandBlock] = []

    def close(self) -> None:
        """Drop the commands of the pipeline. A barrier may go on."""
        self.notify = do_nothing
        if self.calls:
            self._has_dropped = True
            self.order.clear()
            self._postponed.clear()
            for call in self.calls:
                call.group = None
            self.calls.clear()

    def note_input(self, unfinished_bytes: int, parsed_bytes: int, arrival_s: float) -> None:
        """Note that more data was parsed, whose first command began `unfinished_bytes` earlier."""
        self.input_at = self.input_end - unfinished_bytes
        self.input_end += parsed_bytes
        self.arrival_s = arrival_s

    def note_admitted(self, queued_s: float) -> None:
        """Note how long the commands that enter next have waited at the gate."""
        self.queued_s = queued_s

    def use_tracked_read(self, tracked_read: TrackedRead | None) -> None:
        """Give the commands that enter next a tracked read, or none."""
        self.tracked_read = tracked_read

    def cache_reads(self) -> None:
        """Let the client cache what the barrier reads, if CLIENT TRACKING is on."""
        if self.tracked_read is not None:
            self.tracked_read.is_cached = True

    def remove_first(self, count: int) -> None:
        """Let go of the commands whose replies have been taken."""
        if count == len(self.calls):
            self.calls = []
        elif count:
            del self.calls[:count]

    def input_bytes(self) -> int:
        """Return at least the size of the commands in the window."""
        return self.input_end - self.calls[0].input_at if self.calls else 0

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

    def add(self, call: CommandBlock, now: Instant) -> None:
        """Append a command, and start it unless it has to wait. `advance` starts it then."""
        call.began, call.queued_s, call.tracked_read = now, self.queued_s, self.tracked_read
        self.calls.append(call)
        if call.outcome is not None or call.group is not None:
            return
        order, key = self.order, call.request.key
        if call.script is not None and order.lines:
            call.is_cleared = False
            self._uncleared += 1
            order.add(key, call)
        elif key in order.lines:
            order.add(key, call)
        else:
            call.outcome = self._submit(call, call.request, now)
            if call.outcome is None:
                order.hold(key)

    def add_part(self, block: CommandBlock, now: Instant) -> None:
        """Add a block of the last command, or of a barrier. The first command's blocks start even without capacity."""
        block.began, block.tracked_read, key = now, self.tracked_read, block.request.key
        if key in self.order.lines or (len(self.calls) > 1 and not self._may_start()):
            self.order.add(key, block)
            return
        block.outcome = self._submit(block, block.request, now)
        if block.outcome is None or (block.group is not None and self._is_kept(block.group, block)):
            self.order.hold(key)
        elif block.group is not None:
            self._complete_key(block.group, block)

    def _is_kept(self, group: BlockGroup, block: CommandBlock) -> bool:
        if not group.keeps(block):
            return False
        block.outcome = None
        return True

    def resume(self, block: CommandBlock) -> None:
        """Let a block of a pipelined command start that holds its key."""
        self.order.ready.append(block)
        self.notify()

    def try_together(self, group: BlockGroup, request: ManyReadRequest, now: Instant) -> bool:
        """Like `add_part`, for plain reads that become one request. Return False if any of them would have to wait.

        A barrier has the window to itself. A pipelined command holds its keys, so that no later write passes its read.
        """
        keys, lines, is_pipelined = request.keys, self.order.lines, len(self.calls) > 0
        if is_pipelined and (len(set(keys)) < len(keys) or not lines.keys().isdisjoint(keys)):
            return False
        if len(self.calls) > 1 and not self._may_start():
            return False
        request.tracked_read = self.tracked_read
        outcome = self._commands.read_many(self._caller, request, now, partial(self._on_together, group, request, now))
        if outcome is not None:
            for block in self._take_together(group, outcome):
                self.add_part(block, now)
            return True
        self._open_ended += 1
        for key in keys if is_pipelined else ():
            self.order.hold(key)
        return True

    def _on_together(self, group: BlockGroup, request: ManyReadRequest, began: Instant, outcome: Outcome) -> None:
        self._open_ended -= 1
        if self._has_dropped:
            return
        is_pipelined = len(self.calls) > 0
        for block in self._take_together(group, outcome):
            if is_pipelined:
                block.began, block.tracked_read = began, request.tracked_read
                self.order.ready.append(block)
            else:
                self.add_part(block, self._commands.now())
        if is_pipelined:
            for at, key in enumerate(request.keys):
                if outcome.replies[at] is not None:
                    self.order.release(key)
            self.notify()

    def _take_together(self, group: BlockGroup, outcome: Outcome) -> list[CommandBlock]:
        if not self.calls or self.calls[0].group is group:
            self._caller.note_served()
        return group.take_together(outcome.replies)

    def advance(self) -> None:
        """Start the blocks whose turn has come. The client must have read the replies that were written."""
        if self._postponed:
            self._resume_postponed()
        while not self._has_dropped:
            if self._uncleared:
                self._clear_scripts()
            if not self.order.ready or (block := self._take_ready()) is None:
                return
            if block.is_cleared:
                self._start(block)
            else:
                block.has_key = True

    def _is_due_next(self, block: CommandBlock) -> bool:
        calls = self.calls
        return not calls or block is calls[0] or (block.group is not None and block.group is calls[0].group)

    def _resume_postponed(self) -> None:
        for block in [block for block in self._postponed if self._is_due_next(block)]:
            if self._first_read is None:
                self._postponed.remove(block)
                self._start(block)

    def _postpone(self, block: CommandBlock) -> None:
        """Put a read aside until its reply is due. The block holds its key meanwhile."""
        if block.sharing is not None:
            self.order.lines[block.request.key][:0] = block.sharing
            block.sharing = None
        self._postponed.append(block)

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
                        self.order.ready.append(call)

    def _take_ready(self) -> CommandBlock | None:
        """Return the next block to start.

        Without capacity, only the first command starts: its reply goes first, so nothing else could free memory.
        """
        ready = self.order.ready
        if self._may_start():
            return ready.pop(0)
        for block in ready:
            if self._is_due_next(block):
                ready.remove(block)
                return block
        return None

    def _start(self, block: CommandBlock) -> None:
        request = block.request
        line, is_read = self.order.lines[request.key], type(request) is ReadRequest
        count = 0
        if line and block.can_share(is_read=is_read):
            while count < min(len(line), SHARING_MAX - 1) and line[count].can_share(is_read=is_read):
                count += 1
        if count:
            sharing = block.sharing = line[:count]
            del line[:count]
            if type(request) is not ReadRequest:
                commands = [
                    item.request.commands[0] for item in [block, *sharing] if type(item.request) is UpdateRequest
                ]
                request = UpdateRequest(request.key, "commands", commands=commands)
            elif request.protocol or request.block:
                request = _shared_read(request, [block, *sharing])
        now = block.started = self._commands.now()
        outcome = self._submit(block, request, now)
        if outcome is not None:
            self._end(block, outcome)

    def _submit(self, block: CommandBlock, request: Request, now: Instant) -> Outcome | Exception | None:
        is_first = False
        if block.tracked_read is not None:
            request.tracked_read = block.tracked_read
        try:
            if type(request) is ReadRequest:
                if request.commands:
                    is_first = request.is_first = self._first_read is None and self._is_due_next(block)
            elif block.group is None:  # A barrier that has begun goes on.
                self._commands.begin_write(self._caller, block.arrival_s, now)
            outcome = self._commands.submit(self._caller, request, now, block.end)
        except RefusedError as refused:
            return refused.with_traceback(None)
        if outcome is None:
            if block.is_open_ended():
                self._open_ended += 1
            if is_first:
                self._first_read = block
        elif outcome.missing_bytes:
            self._postpone(block)
            return None
        return outcome

    # --- ending -------------------------------------------------------------------------------------

    def on_outcome(self, block: CommandBlock, outcome: Outcome) -> None:
        """End a block whose request was in flight."""
        if block.is_open_ended():
            self._open_ended -= 1
        if block is self._first_read:
            self._first_read = None
        if outcome.missing_bytes and not self._has_dropped:
            self._postpone(block)
            self.notify()
        else:
            self._end(block, outcome)
        if self._postponed and not self.calls:
            self._resume_postponed()

    def _end(self, block: CommandBlock, outcome: Outcome | Exception) -> None:
        if self._has_dropped:
            return
        block.outcome = outcome
        if block.group is not None and self._is_kept(block.group, block):
            return
        if type(block.request) is ReadRequest:
            block.ended = self._commands.now()
        if (sharing := block.sharing) is not None:
            self._share(block, sharing, outcome)
            for other in sharing:
                if other.group is not None and other.outcome is not None:
                    other.group.take(other)
        self.order.release(block.request.key)
        if block.group is not None:
            self._complete_key(block.group, block)
        if self.calls:
            self.notify()

    def _complete_key(self, group: BlockGroup, block: CommandBlock) -> None:
        """Pass a block to its group. It counts as service only if the client waits for that group's reply."""
        if self._is_due_next(block):
            self._caller.note_served()
        group.take(block)

    def _share(self, first: CommandBlock, others: list[CommandBlock], outcome: Outcome | Exception) -> None:
        replies: object = outcome.replies if isinstance(outcome, Outcome) and outcome.failure is None else None
        is_of_owner = isinstance(outcome, Outcome) and (replies is not None or is_head(outcome.record))
        if type(first.request) is ReadRequest and is_of_owner:
            self._share_replies(first, others, replies if type(replies) is list else [])
            return
        if type(first.request) is UpdateRequest and isinstance(outcome, Outcome) and _has_met_limit(outcome):
            first.outcome = first.sharing = None
            for block in [first, *others]:
                block.is_alone = True
            self.order.lines[first.request.key][:0] = [first, *others]
            return
        if type(replies) is list:
            first.outcome = Outcome(replies=replies[:1])
        for index, block in enumerate(others):
            if type(block.request) is ReadRequest and isinstance(outcome, Outcome):
                is_kept = self._caller.room.size_bytes < REPLIES_BYTES_USUAL
                if not is_kept or not self._commands.share_read(self._caller, block.request, outcome):
                    self.order.lines[first.request.key][:0] = others[index:]  # They read again.
                    return
            block.outcome = Outcome(replies=replies[index + 1 : index + 2]) if type(replies) is list else outcome
            block.started, block.ended = first.started, first.ended

    def _share_replies(self, first: CommandBlock, others: list[CommandBlock], replies: list[Reply]) -> None:
        """Hand out the replies that an owner has made. The blocks that have none read again."""
        assert isinstance(first.outcome, Outcome)
        record, answered = first.outcome.record, [first, *others][: len(replies)]
        for block, reply in zip(answered, replies, strict=True):
            outcome = block.outcome = Outcome(record=record, replies=[reply])
            block.ended = first.ended
            if block is not first and type(block.request) is ReadRequest:
                self._commands.counts.count_read(block.request, outcome)
        self.order.lines[first.request.key][:0] = others[len(answered[1:]) :]


def _shared_read(first: ReadRequest, blocks: list[CommandBlock]) -> ReadRequest:
    """Return the read that serves several blocks of one command each."""
    reads = [block.request for block in blocks if type(block.request) is ReadRequest]
    commands, seed = [block.argv for block in blocks], max([read.seed for read in reads])
    shared = ReadRequest(
        first.key, None, None, None, seed, commands if first.protocol else first.commands, first.protocol
    )
    shared.names = first.names  # `_share` counts those of the others.
    shared.block = commands if all(read.block for read in reads) else ()
    return shared


def _has_met_limit(outcome: Outcome) -> bool:
    return outcome.failure is Failure.TOO_LARGE or (outcome.failure is None and type(outcome.replies) is Error)


def sent_bytes(argv: list[bytes]) -> int:
    """Return the size of a command. Its largest argument can be any of them, as in `SET key value EX 60`."""
    size_bytes = 0
    for word in argv:
        size_bytes += len(word)
    return size_bytes
