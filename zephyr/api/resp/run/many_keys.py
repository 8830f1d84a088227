"""Commands on several keys. They are split into one atomic block for each key, and are not atomic as a whole."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn

from zephyr.api import errors
from zephyr.api.batch import VALUES_BYTES_MAX, Batch, Result
from zephyr.api.errors import RefusedError
from zephyr.api.queues import Stage
from zephyr.api.reservation import TINY_BYTES
from zephyr.api.resp.failures import UNKNOWN_STATUS, refusal_of, status_of
from zephyr.api.resp.run.work import OnKeys
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Kind, Spec
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Condition, Failure, Outcome, ReadRequest, Request
from zephyr.redis.blocks import has_script
from zephyr.redis.replies import TOO_LARGE, AcrossKeysError, CommandError, Error, Reply, reply_bytes
from zephyr.redis.requests import replying, request_for, watch_condition
from zephyr.store.slices import Work, at_once

LIGHT_KEYS_MAX: Final = 32
"""More keys pass the gate of batches."""
KEYS_AT_ONCE_MAX: Final = 4096
"""A command that runs alone has blocks for this many keys at a time. Each takes about 700 bytes."""
SHORT_BLOCK_MAX: Final = 8
"""More reads of one key run in slices, after all keys have been read."""
ACROSS_KEYS: Final = "nothing is atomic across keys in ZephyrCache"
_UNKNOWN: Final = errors.FAILURES[Failure.UNKNOWN]


@dataclass(slots=True, eq=False)
class Share:
    """The block of one key."""

    key: Key
    block: list[list[bytes]] = field(default_factory=list)
    watched: Condition | None = None
    result: list[Reply] | Exception | None = None
    more_bytes: int = 0
    """A read has room for its record. Replies that repeat the value take this much more, once they are encoded."""
    is_discarded: bool = False
    """Whether the block has exceeded a limit, and so has changed nothing."""
    has_lost_replies: bool = False
    """Whether the block has run, but its replies have found no room."""


class Pending(NamedTuple):
    """A command whose reply is spread over blocks."""

    spec: Spec
    shares: list[Share]
    places: list[int]
    """The position of the command in each of the shares."""
    value_max: int
    may_publish: bool
    results: list[Any]
    """The reply or the failure of each key whose share is gone."""

    def collect(self) -> None:
        """Take the results of the shares, which must have run, and let go of them."""
        for index, share in enumerate(self.shares):
            result = share.result
            self.results.append(result[self.places[index]] if isinstance(result, list) else result)
        self.shares.clear()
        self.places.clear()

    def combine(self) -> Generator[None, None, object]:
        """Return the reply to the command, or its failure."""
        self.collect()
        return combine(self.spec, self.results, self.value_max)


def combine(spec: Spec, results: list[Any], value_max: int) -> Generator[None, None, object]:
    """Return the reply to a command or its failure, given that of each key."""
    failures = [result for result in results if isinstance(result, Exception)]
    for failure in failures:
        if not isinstance(failure, CommandError | RefusedError):  # A bug must reach the log.
            return failure
    if failures and len(failures) < len(results) and "write" in spec.flags:
        return RefusedError(_UNKNOWN, f"{len(failures)} of {len(results)} keys failed: {failures[0]}")
    if failures:
        return max(failures, key=lambda error: status_of(error) == UNKNOWN_STATUS)
    first = next((result for result in results if type(result) is Error), results[0])
    if spec.combine is None or len(results) == 1 or type(first) is Error:
        return first
    reply = yield from spec.combine(results)
    yield
    return reply if reply_bytes(reply) <= VALUES_BYTES_MAX + value_max else _too_large(value_max)


def _too_large(value_max: int) -> Error:
    return Error(f"ERR the command ran, but the replies exceed {VALUES_BYTES_MAX + value_max} bytes", TOO_LARGE)


class _ShareBatch(Batch):
    """Turns each outcome into its share's replies at once, which may be much smaller than the value."""

    def __init__(self, timeout_s: float, convert: Callable[[Share, Request, Outcome], Work[None]]) -> None:
        super().__init__(None, timeout_s)
        self._shares: list[Share] = []
        self._convert = convert
        self.long: list[Work[None]] = []
        """The conversions that are left to the caller."""

    def add_share(self, share: Share, request: Request) -> None:
        self._shares.append(share)
        self.add(request)

    def keep(self, place: int, result: Result) -> None:
        share, request = self._shares[place], self.requests[place]
        if isinstance(result, RefusedError):
            share.result = result
        elif type(request) is ReadRequest and len(share.block) > SHORT_BLOCK_MAX:
            self.long.append(self._convert(share, request, result))
        else:
            at_once(self._convert(share, request, result))


class Blocks:
    """Collects commands by key, and runs the block of each key."""

    def __init__(self, session: Session, stage: Stage = Stage.NEW) -> None:
        self.shares: dict[Key, Share] = {}
        self.key_count = 0
        """The number of blocks that commands have begun."""
        self._has_scripts = False
        self._stage = stage
        self._session = session
        self._value_max = session.commands.settings.value_max
        self._room_bytes = VALUES_BYTES_MAX + self._value_max

    async def add(self, command: OnKeys, *, is_alone: bool) -> Pending:
        """Add a command to the block of each of its keys. If no other can join them, full parts run at once."""
        session, pending = self._session, Pending(command.spec, [], [], self._value_max, command.may_publish, [])
        self._has_scripts |= command.spec.kind is Kind.SCRIPT
        for name, words in command.shares():
            key = session.key(name)
            if is_alone and len(self.shares) >= KEYS_AT_ONCE_MAX:
                await self.run()
                self._stage = Stage.RUNNING
                pending.collect()
            share = self.shares.get(key) or self.shares.setdefault(key, Share(key))
            self.key_count += not share.block
            pending.shares.append(share)
            pending.places.append(len(share.block))
            share.block.append(words)
            if session.pace.is_over():
                await session.pace.turn()
        return pending

    def keeps(self, size_bytes: int) -> bool:
        """Count a reply, and return whether it is within the limit of one command or transaction."""
        self._room_bytes -= size_bytes
        return self._room_bytes >= 0

    def too_large(self) -> Error:
        """Return what replaces a reply beyond that limit."""
        return _too_large(self._value_max)

    async def run(self) -> None:
        """Give each share its result. Those with a script go last, as an unlock does in a pipeline."""
        shares, self.shares = [*self.shares.values()], {}
        if not shares:
            return
        if self._has_scripts:
            await self._run_all([share for share in shares if not has_script(share.block)])
        await self._run_all([share for share in shares if share.result is None])

    async def _run_all(self, shares: list[Share]) -> None:
        session = self._session
        batch = _ShareBatch(session.commands.settings.request_timeout, self._converting)
        try:
            for share in shares:
                try:
                    batch.add_share(share, self._request(share))
                except CommandError as error:
                    share.result = error.with_traceback(None)
                if session.pace.is_over():
                    await session.pace.turn()
            if len(shares) > LIGHT_KEYS_MAX:
                await session.pass_heavy_gate(self._stage)
            await session.complete(batch)
            for work in batch.long:
                await session.pace.run(work)
            more_bytes, admission = sum([share.more_bytes for share in shares]), session.commands.admission
            if more_bytes and not session.caller.room.take(more_bytes):
                await admission.room(session.caller, more_bytes)
        except RefusedError as refused:
            for share in shares:
                if share.result is None or share.more_bytes:
                    share.result = refused.with_traceback(None)

    def _request(self, share: Share) -> Request:
        """Return the request of a share. One that only reads needs no owner to check its WATCH."""
        seed = self._session.api.next_seed()
        request = request_for(share.key, share.block, self._value_max, None, seed)
        if share.watched is None or type(request) is ReadRequest:
            return request
        return request_for(share.key, share.block, self._value_max, share.watched, seed)

    def _converting(self, share: Share, request: Request, outcome: Outcome) -> Work[None]:
        try:
            share.result = yield from self._result(share, request, outcome)
        except Exception as error:  # noqa: BLE001  # it fails this command, and not the connection
            share.result = error
        yield

    def _result(self, share: Share, request: Request, outcome: Outcome) -> Work[list[Reply] | Exception]:
        commands, is_read = self._session.commands, type(request) is ReadRequest
        if outcome.failure is not None:
            return refusal_of(outcome)
        if is_read and share.watched is not None and watch_condition(outcome.record) != share.watched:
            return RefusedError(errors.PRECONDITION_FAILED, "the watched key has changed")
        share.is_discarded = type(outcome.replies) is Error
        replies = yield from replying(request, share.block, outcome, commands.now().unix_ms, self._value_max)
        size_bytes = reply_bytes(replies)
        if size_bytes > self._session.largest_bytes:
            self._session.largest_key, self._session.largest_bytes = share.key, size_bytes
        if not self.keeps(size_bytes):
            share.has_lost_replies = True
            return [self.too_large()] * len(replies)
        if is_read and size_bytes - len(outcome.record or b"") > TINY_BYTES:
            share.more_bytes = size_bytes - len(outcome.record or b"")
        return replies


def refuse(_session: Session | None = None, *_arguments: bytes) -> NoReturn:
    """RENAMENX, and MSETNX of several keys."""
    raise AcrossKeysError(f"ERR this command lets one key decide about another, and {ACROSS_KEYS}")
