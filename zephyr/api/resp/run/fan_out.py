"""Fans a multi-key command or a transaction out into one command block for each key (scatter-gather).

A *share* (`KeyShare`) holds the commands for one key, and their result. A read of a few keys is pipelined, and gives
all its blocks to the sliding window at once. A barrier starts its blocks in waves, each of which passes admission.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Coroutine, Generator
from typing import Any, Final

from zephyr.api import errors
from zephyr.api.admission.queues import RequestStage
from zephyr.api.admission.reservation import TINY_BYTES
from zephyr.api.batch import AT_ONCE_MAX, TOO_LATE, VALUES_BYTES_MAX
from zephyr.api.errors import RefusedError
from zephyr.api.limits import TIMEOUT_S_MAX, request_bytes
from zephyr.api.resp.failures import refusal_of
from zephyr.api.resp.run.deferred_publish import DeferredPublish
from zephyr.api.resp.run.results import KeyShare, PendingReply, too_large
from zephyr.api.resp.run.window import BlockGroup, CommandBlock, SlidingWindow
from zephyr.api.resp.run.work import CommandTask, MassDeletion, PerKeyCommand, settled
from zephyr.api.resp.session import RedisSession
from zephyr.api.resp.spec import CommandKind
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Instant, Outcome, ReadRequest, Request, WriteRequest
from zephyr.redis.listings import compacted
from zephyr.redis.replies import CommandError, Error, Reply, growth_bytes, reply_bytes
from zephyr.redis.requests import command_reply, command_request, replying, request_for, watch_condition
from zephyr.resources.request_policy import wave_keys_max
from zephyr.resources.slices import Work, at_once
from zephyr.system.clock import monotonic_s

LIGHT_KEYS_MAX: Final = 32
"""A fan-out to more keys passes the heavy admission gate."""
KEYS_AT_ONCE_MAX: Final = 1024
"""A command has shares for this many keys at a time, beside those that its transaction uses again."""
SHARE_BYTES: Final = 600
KEY_REPLY_BYTES: Final = 96
"""The memory of a share, and of what remains of it until its command replies."""
UNPACKED_BYTES_MAX: Final = 256 << 10
"""Beyond this much of replies, further ones are kept as `PackedItems`."""
SHORT_BLOCK_MAX: Final = 8
"""More reads of one key run in slices, after all keys have been read."""
SETS_BYTES_MAX: Final = 32 << 20
"""Limit of the sets that one command combines outside a transaction."""
_SETS: Final = ("sunion", "sinter", "sdiff")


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
        self.reused: Container[bytes] | None = None if alone is None else ()
        """The names that several commands use, if that is known. The share of any other is complete at once."""
        self._session = session
        self._window: SlidingWindow = session.window
        self._stage = stage
        self._alone = alone
        self._value_max = session.commands.settings.value_max
        self.bytes_max = VALUES_BYTES_MAX + self._value_max
        self._kept_bytes_max = max(self.bytes_max, SETS_BYTES_MAX if alone and alone.spec.name in _SETS else 0)
        self._kept_bytes = 0
        self._largest: KeyShare | None = None
        self._largest_bytes = 0
        self._wave: list[KeyShare] = []
        self._open = 0
        self._long: list[Work[None]] = []
        """The replies that `run` has yet to make."""
        self._call: CommandBlock | None = None
        self._pending: PendingReply | None = None
        self._ended: asyncio.Future[None] | None = None

    def keeps(self, size_bytes: int) -> bool:
        """Count a reply, and return whether it is within the limit of one command or transaction."""
        self._kept_bytes += size_bytes
        return self._kept_bytes <= self._kept_bytes_max

    # --- a pipelined read ---------------------------------------------------------------------------

    def slide(self, command: PerKeyCommand, now: Instant) -> None:
        """Put a read into the window. A key that it repeats is read again, so that each reply has its own memory."""
        session, window = self._session, self._window
        call = self._call = CommandBlock(window, command.spec, command.argv, ReadRequest(b""))
        pending = self._pending = PendingReply(command, self.bytes_max)
        for name, argv in command.shares():
            pending.shares.append(KeyShare(session.key(name), command.spec, [argv]))
            pending.places.append(0)
        call.group = self
        window.add(call, now)
        self._start([*pending.shares], [self._request(share) for share in pending.shares], now)

    def pipeline_share(self, call: CommandBlock, share: KeyShare, now: Instant) -> None:
        """Put a command into the window whose reply a subclass makes from one share of reads."""
        self._call, call.group = call, self
        self._window.add(call, now)
        self._start([share], [self._request(share)], now)

    def replying(self) -> Generator[None, None, object]:
        """Return the reply to the pipelined read."""
        assert self._pending is not None
        return self._pending.replying()

    # --- a barrier ----------------------------------------------------------------------------------

    async def add(self, command: PerKeyCommand) -> PendingReply:
        """Add a command to the share of each of its keys.

        If the command has more than `KEYS_AT_ONCE_MAX` keys, the shares that no other command uses run at once.
        """
        session, pending = self._session, PendingReply(command, self.bytes_max)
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
                pending.collect()
                has_given_up = pending.served == served  # Each further part would wait for its deadlines too.
                if has_given_up and not reused:
                    break
            key, shares = session.key(name), self.shares if reused is None or name in reused else complete
            if session.pace.is_over():
                await session.pace.turn()
            if has_given_up and shares is complete:
                continue
            share = shares.get(key)
            if share is None:
                share = shares[key] = KeyShare(key, command.spec, [])
            pending.shares.append(share)
            pending.places.append(len(share.commands))
            share.commands.append(argv)
            share.has_script |= command.spec.kind is CommandKind.SCRIPT
        if complete:
            await self._run([*complete.values()])
            pending.collect()
        return pending

    def run(self) -> Coroutine[Any, Any, None]:
        """Run all shares. Shares with a script go last, as an unlock does in a pipeline."""
        shares, self.shares = [*self.shares.values()], {}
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
            for work in self._long:
                await session.pace.run(work)
            more_bytes = sum([share.more_bytes for share in shares])
            if more_bytes:
                await session.commands.admission.reserve(session.caller, more_bytes)
        except RefusedError as refused:
            for share in shares:
                if share.result is None or share.more_bytes:
                    share.result = refused.with_traceback(None)
        self._long = []
        if self._largest is not None and self._largest_bytes > session.largest_bytes:
            session.largest_key, session.largest_bytes = self._largest.key, self._largest_bytes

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

    def _start_wave(self, shares: list[KeyShare]) -> int:
        """Start shares until their values fill a wave. Return their number."""
        commands, room_bytes = self._session.commands, self._session.caller.gate.wave_bytes
        wave: list[KeyShare] = []
        requests: list[Request] = []
        count = 0
        while count < len(shares) and room_bytes > 0:
            share, count = shares[count], count + 1
            try:
                request = self._request(share)
            except CommandError as error:
                share.result = error.with_traceback(None)
                continue
            wave.append(share)
            requests.append(request)
            room_bytes -= commands.read_bytes if isinstance(request, ReadRequest) else request_bytes(request)
        self._start(wave, requests, commands.now())
        return count

    # --- both ---------------------------------------------------------------------------------------

    def _request(self, share: KeyShare) -> Request:
        """Return the request of a share. One that only reads needs no owner to check its WATCH."""
        if type(self._alone) is MassDeletion:
            return WriteRequest(share.key, None)
        seed = self._session.api.next_seed()
        if len(share.commands) == 1 and share.watched is None:
            return command_request(share.key, share.commands[0], self._value_max, seed)
        request = request_for(share.key, share.commands, self._value_max, None, seed)
        if share.watched is None or type(request) is ReadRequest:
            return request
        return request_for(share.key, share.commands, self._value_max, share.watched, seed)

    def _start(self, wave: list[KeyShare], requests: list[Request], now: Instant) -> None:
        window = self._window
        self._wave, self._open = wave, len(wave)
        for place, share in enumerate(wave):
            block = CommandBlock(window, share.spec, share.commands[0], requests[place])
            block.group, block.place, block.is_alone = self, place, len(share.commands) > 1
            window.add_part(block, now)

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
        elif len(share.commands) == 1 and share.watched is None:
            now_unix_ms = (block.ended or block.began).unix_ms
            self._keep(share, block, [command_reply(request, block.argv, outcome, now_unix_ms, self._value_max)])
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
        """Keep replies within the limit, and let them hold no more memory than they need."""
        outcome, size_bytes, held_bytes = block.outcome, reply_bytes(replies), block.room_bytes()
        assert type(outcome) is Outcome
        share.is_discarded = type(outcome.replies) is Error
        if outcome.refusals:
            self._session.count_refusals(share.spec, outcome.refusals)
        if size_bytes > self._largest_bytes:
            self._largest, self._largest_bytes = share, size_bytes
        if not self.keeps(size_bytes):
            share.has_lost_replies, size_bytes = True, 0
            replies = [too_large(self._kept_bytes_max)] * len(replies)
        elif self._kept_bytes > UNPACKED_BYTES_MAX:
            replies = [compacted(reply) for reply in replies] if len(replies) <= SHORT_BLOCK_MAX else replies
            size_bytes += growth_bytes(replies)
        if held_bytes - size_bytes > TINY_BYTES:
            self._session.caller.room.give_back(held_bytes - size_bytes)
            held_bytes = size_bytes
        elif type(block.request) is ReadRequest and size_bytes - held_bytes > TINY_BYTES:
            share.more_bytes = size_bytes - held_bytes
        share.result = replies
        self.room_bytes += held_bytes


async def run_on_keys(session: RedisSession, command: PerKeyCommand) -> tuple[PendingReply, int]:
    """Run one command as a barrier. Also return the number of its atomic steps."""
    fan_out = FanOut(session, RequestStage.NEW, command)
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
            session.owe_messages()
        spec = planned.spec
        planned, steps = await run_on_keys(session, planned)
        if steps > 1 and spec.may_write:
            session.api.splits[spec.name] += 1
    replies = [planned]
    await DeferredPublish(session).finish(replies)
    return replies.pop()
