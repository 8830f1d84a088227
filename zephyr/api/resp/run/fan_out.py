"""Fans a multi-key command or a transaction out into one command block for each key (scatter-gather).

A *share* (`KeyShare`) holds the commands for one key or group, and their result. A read of a few keys is pipelined, and
gives all its blocks to the sliding window at once. A barrier starts its blocks in waves, which each pass admission.
The plain reads of a wave, such as those of MGET, go out as one request.
"""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any, Final

from zephyr.api import errors
from zephyr.api.admission.queues import RequestStage
from zephyr.api.admission.reservation import TINY_BYTES
from zephyr.api.batch import AT_ONCE_MAX, TOGETHER_MIN, TOO_LATE, VALUES_BYTES_MAX
from zephyr.api.errors import RefusedError
from zephyr.api.limits import TIMEOUT_S_MAX, request_bytes
from zephyr.api.resp.failures import refusal_of
from zephyr.api.resp.run.deferred_publish import DeferredPublish
from zephyr.api.resp.run.parts import reused_groups
from zephyr.api.resp.run.results import KeyShare, PendingReply, ReplyBudget
from zephyr.api.resp.run.work import CommandTask, MassDeletion, PerKeyCommand, settled
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandKind, Trait
from zephyr.api.resp.window import BlockGroup, CommandBlock
from zephyr.api.resp.wire.parser import WORD_OVERHEAD_BYTES, argv_bytes
from zephyr.protocol.keys import Key, is_atomic, is_group, key_name
from zephyr.protocol.model import Instant, ManyReadRequest, Outcome, ReadRequest, Request, WriteRequest
from zephyr.redis.commands import COMMANDS
from zephyr.redis.listings import compacted
from zephyr.redis.replies import OK, CommandError, Error, Reply, TooLargeError, growth_bytes, reply_bytes
from zephyr.redis.requests import (
    command_reply,
    command_request,
    is_long_read,
    read_bytes,
    replying,
    request_for,
    watch_condition,
)
from zephyr.resources.request_policy import wave_keys_max
from zephyr.resources.slices import Work, at_once
from zephyr.system.clock import monotonic_s

LIGHT_KEYS_MAX: Final = 32
"""A fan-out to more keys passes the heavy admission gate."""
KEYS_AT_ONCE_MAX: Final = 1024
"""A command has shares for this many keys at a time, beside those that its transaction uses again."""
WAVE_COMMANDS_USUAL: Final = 1024
"""A wave ends once its shares have this many commands."""
SHARE_BYTES: Final = 600
KEY_REPLY_BYTES: Final = 96
"""The memory of a share, and of what remains of it until its command replies."""
GROUPED_KEY_BYTES: Final = 256
"""The memory of a key that waits in the share of its group."""
UNPACKED_BYTES_MAX: Final = 256 << 10
"""Beyond this much of replies, further ones are kept as `PackedItems`."""
SHORT_BLOCK_MAX: Final = 8
"""More reads of one key run in slices, after all keys of their wave have been read."""
SETS_BYTES_MAX: Final = 32 << 20
"""Limit of the sets that one command combines outside a transaction."""
_VALUE_READS: Final = frozenset([name for name, command in COMMANDS.items() if command.returns_value])
_PLAIN_READS: Final = frozenset(["get", "mget", "exists", "touch"])
_PLAIN_READ: Final = ReadRequest(b"")


class FanOut(BlockGroup):
    """Groups the commands of a transaction, of one of its parts or of one command by key, and runs each key's block."""

    def __init__(
        self, session: RedisSession, stage: RequestStage = RequestStage.NEW, alone: PerKeyCommand | None = None
    ) -> None:
        """`alone` is the command, if no other will join it."""
        super().__init__()
        self.shares: dict[Key, KeyShare] = {}
        """The shares that have not run."""
        self.steps = 0
        """The number of atomic steps so far."""
        self.reused: dict[bytes, int] | None = None if alone is None else {}
        """The uses that are left of each record's name that has several, if that is known. Any other has one."""
        self._complete: list[Key] | None = []
        """The keys in `shares` that have all their commands. None if these are to wait for `run`."""
        self._session = session
        self._window = session.window
        self._stage = stage
        self._alone = alone
        self._value_max = session.commands.settings.value_max
        self._bytes_max = VALUES_BYTES_MAX + self._value_max
        others_bytes_max = max(self._bytes_max, SETS_BYTES_MAX if alone and alone.spec.has(Trait.COMBINES_SETS) else 0)
        self.budget = ReplyBudget(others_bytes_max, session.api.bulk.values_bytes_max)
        self._largest: KeyShare | None = None
        self._largest_bytes = 0
        self._wave: list[KeyShare] = []
        """Its plain reads come last."""
        self._open = 0
        self._long: list[Work[None]] = []
        """The replies that are made at the end of the wave."""
        self._call: CommandBlock | None = None
        self._pending: PendingReply | None = None
        self._ended: asyncio.Future[None] | None = None

    def _new_reply(self, command: PerKeyCommand) -> PendingReply:
        is_bulk = command.spec.has(Trait.RETURNS_VALUES)
        return PendingReply(command, self._session.api.bulk.values_bytes_max if is_bulk else self._bytes_max)

    # --- a pipelined read ---------------------------------------------------------------------------

    def slide(self, command: PerKeyCommand, now: Instant) -> None:
        """Put a read into the window. A key that it repeats is read again, so that each reply has its own memory."""
        session, window = self._session, self._window
        call = self._call = CommandBlock(window, command.spec, command.argv, ReadRequest(b""))
        pending = self._pending = self._new_reply(command)
        for name, argv in command.shares():
            _join_share({}, session.key(name), argv, pending)
        call.group = self
        window.add(call, now)
        if _is_plain_read(pending.shares[0]):
            self._start([], [], [*pending.shares], now)
        else:
            self._start([*pending.shares], [self._request(share) for share in pending.shares], [], now)

    def pipeline_share(self, call: CommandBlock, share: KeyShare, now: Instant) -> None:
        """Put a command into the window whose reply a subclass makes from one share of reads."""
        self._call, call.group = call, self
        self._window.add(call, now)
        self._start([share], [self._request(share)], [], now)

    def replying(self) -> Generator[None, None, object]:
        """Return the reply to the pipelined read."""
        assert self._pending is not None
        return self._pending.replying()

    # --- a barrier ----------------------------------------------------------------------------------

    async def add(self, command: PerKeyCommand) -> PendingReply:
        """Add a command to the share of each of its keys.

        If the command has more than `KEYS_AT_ONCE_MAX` keys, the shares that no other command uses run at once. Others
        run as soon as that many have all their commands.
        """
        session, pending = self._session, self._new_reply(command)
        reused = self.reused if command.count > KEYS_AT_ONCE_MAX else None
        complete: dict[Key, KeyShare] = {}
        has_given_up = False
        if reused is not None and not command.spec.may_write:
            await session.commands.admission.reserve(session.caller, command.count * KEY_REPLY_BYTES)
        for name, argv in command.shares():
            if len(complete) >= KEYS_AT_ONCE_MAX:
                served = pending.served
                await self._run([*complete.values()])
                complete = {}
                await session.pace.run(pending.collecting())
                if self.budget.is_exceeded and not command.spec.may_write:
                    pending.failure = TooLargeError(self.budget.refusal().text)
                    break
                has_given_up = pending.served == served  # Each further part would wait for its deadlines too.
                if has_given_up and not reused:
                    break
            key = session.key(name)
            shares = self.shares if reused is None or key_name(key) in reused else complete
            if session.pace.is_over():
                await session.pace.turn()
            if has_given_up and shares is complete:
                continue
            _join_share(shares, key, argv, pending)
            if shares is not complete and self._count_use(key):
                await self._run_complete()
        if complete:
            await self._run([*complete.values()])
            await session.pace.run(pending.collecting())
        return pending

    def _count_use(self, key: Key) -> bool:
        """Note that a share has got a command. Return whether enough shares are complete to run them."""
        reused, complete = self.reused, self._complete
        if not reused or complete is None or self.shares[key].has_script:
            return False
        name = key_name(key)
        left = reused.get(name, 1) - 1
        if left:
            reused[name] = left
        else:
            complete.append(key)
        return len(complete) >= KEYS_AT_ONCE_MAX

    async def _run_complete(self) -> None:
        """Run the complete shares. If all fail, later ones wait for `run`, where they share one deadline."""
        shares = [self.shares.pop(key) for key in self._complete or [] if key in self.shares]
        await self._run(shares)
        self._complete = [] if any(type(share.result) is list for share in shares) else None

    def run(self) -> Coroutine[Any, Any, None]:
        """Run all shares. Shares with a script go last, as an unlock does in a pipeline."""
        shares, self.shares = [*self.shares.values()], {}
        return self._run(shares)

    def run_ahead(self, shares: list[KeyShare]) -> Coroutine[Any, Any, None]:
        """Run some shares before the others. One whose `watched` has not held may run again."""
        for share in shares:
            self.shares.pop(share.key, None)
        return self._run(shares)

    async def _run(self, shares: list[KeyShare]) -> None:
        session = self._session
        self.steps += len(shares)
        try:
            if len(shares) > LIGHT_KEYS_MAX:
                await session.pass_heavy_gate(self._stage)
                self._stage = RequestStage.RUNNING
            await self._run_waves([share for share in shares if not share.has_script])
            await self._run_waves([share for share in shares if share.has_script])
            more_bytes = sum([share.more_bytes for share in shares])
            if more_bytes:
                await session.commands.admission.reserve(session.caller, more_bytes)
        except RefusedError as refused:
            for share in shares:
                if share.result is None or share.more_bytes:
                    share.result = refused.with_traceback(None)
        if self._largest is not None:
            session.barrier.note_replies(self._largest.key, self._largest_bytes)

    async def _run_waves(self, shares: list[KeyShare]) -> None:
        session, deadline_s, done = self._session, monotonic_s() + TIMEOUT_S_MAX, 0
        while done < len(shares):
            if done:
                await session.pass_gate(RequestStage.RUNNING)
            if monotonic_s() > deadline_s:
                raise RefusedError(TOO_LATE.problem, TOO_LATE.detail)
            keys_max = wave_keys_max(session.commands.admission.responses, session.caller.room, AT_ONCE_MAX)
            done += self._start_wave(shares[done : done + keys_max])
            if self._open:
                self._ended = asyncio.get_running_loop().create_future()
                await self._ended
                session.pace.begin(monotonic_s())
            for work in self._long:  # Each holds a record.
                await session.pace.run(work)
            self._long.clear()

    def _start_wave(self, shares: list[KeyShare]) -> int:
        """Start shares until their values fill a wave. Return their number."""
        commands, room_bytes = self._session.commands, self._session.caller.gate.wave_bytes
        wave: list[KeyShare] = []
        requests: list[Request] = []
        plain: list[KeyShare] = []
        count = command_count = 0
        while count < len(shares) and room_bytes > 0 and command_count < WAVE_COMMANDS_USUAL:
            share, count = shares[count], count + 1
            command_count += len(share.commands)
            if _is_plain_read(share) and not self.budget.is_exceeded:
                plain.append(share)
                room_bytes -= commands.read_bytes
                continue
            try:
                request = self._request(share)
            except CommandError as error:
                share.result = error.with_traceback(None)
                continue
            if self.budget.is_exceeded and type(request) is ReadRequest and share.watched is None:
                share.result = [self.budget.refusal()] * len(share.commands)
                continue
            wave.append(share)
            requests.append(request)
            room_bytes -= commands.read_bytes if isinstance(request, ReadRequest) else request_bytes(request)
        self._start(wave, requests, plain, commands.now())
        return count

    # --- both ---------------------------------------------------------------------------------------

    def _request(self, share: KeyShare) -> Request:
        """Return the request of a share. One that only reads needs no owner to check its WATCH."""
        if type(self._alone) is MassDeletion and not is_group(share.key):
            return WriteRequest(share.key, None)
        seed = self._session.api.next_seed()
        if len(share.commands) == 1 and share.watched is None:
            return command_request(share.key, share.commands[0], self._value_max, seed)
        if (joined := _as_one_set(share)) is not None:
            write = command_request(share.key, joined, self._value_max)
            if type(write) is WriteRequest:
                return write
        if share.size_bytes > (bytes_max := self._session.api.command_bytes_max):
            raise TooLargeError(f"ERR the commands for one key exceed {bytes_max} bytes; send fewer at a time")
        request = request_for(share.key, share.commands, self._value_max, None, seed)
        if share.watched is None or type(request) is ReadRequest:
            return request
        return request_for(share.key, share.commands, self._value_max, share.watched, seed)

    def _start(self, shares: list[KeyShare], requests: list[Request], plain: list[KeyShare], now: Instant) -> None:
        """Start a wave: some shares with their requests, and some plain reads."""
        window = self._window
        self._wave, self._open = shares + plain, len(shares) + len(plain)
        for place, request in enumerate(requests):
            window.add_part(self._block(place, request), now)
        if len(plain) < TOGETHER_MIN or not window.try_together(self, ManyReadRequest([it.key for it in plain]), now):
            for place, share in enumerate(plain, len(shares)):
                window.add_part(self._block(place, self._request(share)), now)

    def _block(self, place: int, request: Request) -> CommandBlock:
        share = self._wave[place]
        block = CommandBlock(self._window, share.spec, share.commands[0], request)
        block.group, block.place, block.is_alone = self, place, len(share.commands) > 1
        return block

    def take_together(self, outcomes: list[Outcome | None]) -> list[CommandBlock]:
        """Turn the outcomes of the plain reads into their replies."""
        first, now_unix_ms = len(self._wave) - len(outcomes), self._session.commands.now().unix_ms
        undecided: list[CommandBlock] = []
        for at, outcome in enumerate(outcomes):
            share = self._wave[first + at]
            if outcome is None:
                undecided.append(self._block(first + at, self._request(share)))
            elif outcome.failure is not None:
                share.result = refusal_of(outcome)
            else:
                reply = command_reply(_PLAIN_READ, share.commands[0], outcome, now_unix_ms, self._value_max)
                self._keep_replies(share, [reply], read_bytes(outcome), is_read=True)
        self._open -= len(outcomes) - len(undecided)
        if not self._open:
            self._end_wave()
        return undecided

    def take(self, block: CommandBlock) -> None:
        """Turn an outcome into its share's replies at once, which may be much smaller than the value."""
        share = self._wave[block.place]
        try:
            self._convert(share, block)
        except Exception as error:  # noqa: BLE001  # it fails this command, and not the connection
            share.result = error
        self._open -= 1
        if not self._open:
            self._end_wave()

    def _convert(self, share: KeyShare, block: CommandBlock) -> None:
        outcome, request = block.outcome, block.request
        if type(outcome) is not Outcome:
            assert isinstance(outcome, Exception)
            share.result = outcome
        elif outcome.failure is not None:
            share.result = refusal_of(outcome)
        elif type(request) is WriteRequest and request.value is None:
            share.result = [int(outcome.existed and not place) for place in range(len(share.commands))]
        elif type(self._alone) is MassDeletion and type(outcome.replies) is Error:  # Its replies are added up.
            share.result = CommandError(outcome.replies.text)
        elif is_long_read(request, outcome):
            self._long.append(self._converting(share, block, outcome))
        elif len(share.commands) == 1 and share.watched is None:
            now_unix_ms = (block.ended or block.began).unix_ms
            self._keep(share, block, [command_reply(request, block.argv, outcome, now_unix_ms, self._value_max)])
        elif type(request) is WriteRequest:  # See `_as_one_set`.
            self._keep(share, block, [OK, 1])
        elif type(request) is ReadRequest and len(share.commands) > SHORT_BLOCK_MAX:
            self._long.append(self._converting(share, block, outcome))
        else:
            at_once(self._converting(share, block, outcome))

    def _end_wave(self) -> None:
        call, ended, self._call, self._ended = self._call, self._ended, None, None
        if call is not None:
            call.outcome = Outcome()
            call.request.key = (self._largest or self._wave[0]).key  # The slow log names it.
        elif ended is not None and not ended.cancelled():
            ended.set_result(None)
        self._wave = []

    def _converting(self, share: KeyShare, block: CommandBlock, outcome: Outcome) -> Work[None]:
        request, now_unix_ms = block.request, self._session.commands.now().unix_ms
        if type(request) is ReadRequest and share.watched not in (None, watch_condition(outcome.record)):
            share.result = RefusedError(errors.PRECONDITION_FAILED, "the watched key has changed")
        else:
            replies = yield from replying(request, share.commands, outcome, now_unix_ms, self._value_max)
            self._keep(share, block, replies)
        yield

    def _keep(self, share: KeyShare, block: CommandBlock, replies: list[Reply]) -> None:
        assert type(block.outcome) is Outcome
        share.is_discarded = type(block.outcome.replies) is Error
        self._keep_replies(share, replies, block.room_bytes(), is_read=type(block.request) is ReadRequest)

    def _keep_replies(self, share: KeyShare, replies: list[Reply], held_bytes: int, *, is_read: bool) -> None:
        """Keep replies within the limit, and let them hold no more memory than they need."""
        size_bytes = reply_bytes(replies)
        if size_bytes > self._largest_bytes:
            self._largest, self._largest_bytes = share, size_bytes
        if not self.budget.try_add(size_bytes, _values_bytes(share, replies, size_bytes)):
            share.has_lost_replies, size_bytes = True, 0
            replies = [self.budget.refusal()] * len(replies)
        elif self.budget.size_bytes > UNPACKED_BYTES_MAX:
            replies = [compacted(reply) for reply in replies] if len(replies) <= SHORT_BLOCK_MAX else replies
            size_bytes += growth_bytes(replies)
        if held_bytes - size_bytes > TINY_BYTES:
            self._session.caller.room.give_back(held_bytes - size_bytes)
            held_bytes = size_bytes
        elif is_read and size_bytes - held_bytes > TINY_BYTES:
            share.more_bytes = size_bytes - held_bytes
        share.result = replies
        self.room_bytes += held_bytes


def _join_share(shares: dict[Key, KeyShare], key: Key, argv: list[bytes], pending: PendingReply) -> None:
    """Append a command to the share of one of its keys."""
    command, share = pending.command, shares.get(key)
    if share is None:
        share = shares[key] = KeyShare(key, command.spec, [])
    share.size_bytes += argv_bytes(argv) if command.count == 1 else len(argv[-1]) + WORD_OVERHEAD_BYTES
    pending.shares.append(share)
    pending.places.append(len(share.commands))
    share.commands.append(argv)
    share.has_script |= command.spec.kind is CommandKind.SCRIPT
    share.value_reads += int(command.spec.has(Trait.RETURNS_VALUES))


def _is_plain_read(share: KeyShare) -> bool:
    """Return whether a share needs nothing but the record of one key."""
    is_one_read = len(share.commands) == 1 and share.spec.name in _PLAIN_READS
    return is_one_read and share.watched is None and not is_group(share.key)


def _as_one_set(share: KeyShare) -> list[bytes] | None:
    """Return the SET that equals an MSET followed by EXPIRE, which is how Django writes many keys.

    With a positive TTL, it is a plain write, and costs far less than an update.
    """
    if len(share.commands) != 2 or share.spec.name != "mset" or share.watched is not None:
        return None
    mset, expire = share.commands
    return [b"set", mset[1], mset[2], b"ex", expire[2]] if len(expire) == 3 and expire[0].lower() == b"expire" else None


def _values_bytes(share: KeyShare, replies: list[Reply], size_bytes: int) -> int:
    """Return the part of a share's replies that comes from GET and MGET."""
    if share.value_reads in (0, len(replies)):
        return size_bytes if share.value_reads else 0
    commands = share.commands
    return sum([reply_bytes(reply) for at, reply in enumerate(replies) if commands[at][0].lower() in _VALUE_READS])


async def run_on_keys(session: RedisSession, command: PerKeyCommand) -> tuple[PendingReply, int]:
    """Run one command as a barrier. Also return the number of its atomic steps."""
    fan_out = FanOut(session, RequestStage.NEW, command)
    if command.count > KEYS_AT_ONCE_MAX and is_atomic(session.database):  # Each group must get all its keys at once.
        reused, names_bytes = await session.pace.run(reused_groups(command, session.api.bulk.step))
        fan_out.reused = reused
        if reused:
            size_bytes = len(reused) * SHARE_BYTES + sum(reused.values()) * GROUPED_KEY_BYTES + names_bytes
            await session.commands.admission.reserve(session.caller, size_bytes)
    pending = await fan_out.add(command)
    await fan_out.run()
    pending.collect()
    return pending, fan_out.steps


async def run_alone(session: RedisSession, planned: object) -> object:
    """Return the reply to a barrier that is no EXEC. Its failure is returned or raised."""
    planned = await settled(planned)
    if type(planned) is CommandTask:
        return await planned.start()
    if isinstance(planned, PerKeyCommand):
        if planned.may_publish:
            session.barrier.owe_messages()
        spec = planned.spec
        planned, steps = await run_on_keys(session, planned)
        if steps > 1 and spec.may_write:
            session.api.splits[spec.name] += 1
    replies = [planned]
    await DeferredPublish(session).finish(replies)
    return replies.pop()
