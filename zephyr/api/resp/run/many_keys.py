"""Commands on several keys. They are split into one atomic block for each key, and are not atomic as a whole."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, NoReturn

from zephyr.api import errors
from zephyr.api.batch import VALUES_BYTES_MAX, Batch, Result
from zephyr.api.errors import RefusedError
from zephyr.api.limits import check_value_length, checked_key
from zephyr.api.queues import Stage
from zephyr.api.reservation import TINY_BYTES
from zephyr.api.resp.run.failures import UNKNOWN_STATUS, refusal_of, status_of
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Spec
from zephyr.protocol.keys import Key
from zephyr.protocol.model import Condition, Failure, Outcome, ReadRequest, Request
from zephyr.redis.arguments import wrong_arity
from zephyr.redis.blocks import has_script
from zephyr.redis.replies import CommandError, Error, Reply, reply_bytes
from zephyr.redis.requests import replies_for, request_for, watch_condition

LIGHT_KEYS_MAX: Final = 32
"""More keys pass the gate of batches."""
KEYS_PER_TURN_MAX: Final = 1024
"""The event loop turns after this many keys of a command were split off, or got their requests."""
ACROSS_KEYS: Final = "nothing is atomic across keys in ZephyrCache"
_UNKNOWN: Final = errors.FAILURES[Failure.UNKNOWN]


class Partial(NamedTuple):
    """A reply with failures inside, and the status under which metrics count it."""

    reply: Any
    status: int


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


class Pending(NamedTuple):
    """A command whose reply is spread over blocks."""

    spec: Spec
    shares: list[Share]
    places: list[int]
    """The position of the command in each of the shares."""

    def reply(self) -> Reply:
        """Combine the replies of all keys. Raises the failure of any of them."""
        results = [share.result for share in self.shares]
        places = zip(results, self.places, strict=True)
        return combined(self.spec, [result[place] if isinstance(result, list) else result for result, place in places])


def combined(spec: Spec, replies: list[Any]) -> Reply:
    """Return the reply to a command, given the reply or the exception of each key. Raises the worst exception."""
    failures = [reply for reply in replies if isinstance(reply, Exception)]
    if failures and len(failures) < len(replies) and "write" in spec.flags:
        raise RefusedError(_UNKNOWN, f"{len(failures)} of {len(replies)} keys failed: {failures[0]}")
    if failures:
        raise max(failures, key=lambda failure: status_of(failure) == UNKNOWN_STATUS).with_traceback(None)
    first: Reply = next((reply for reply in replies if type(reply) is Error), replies[0])
    return first if spec.combine is None or len(replies) == 1 or type(first) is Error else spec.combine(replies)


def within_limit(reply: Reply, value_max: int) -> Reply:
    """Return the reply to a command, or an error if it is too large."""
    return reply if reply_bytes(reply) <= VALUES_BYTES_MAX + value_max else _too_large(value_max)


def _too_large(value_max: int) -> Error:
    return Error(f"ERR the command ran, but the replies exceed {VALUES_BYTES_MAX + value_max} bytes")


class _ShareBatch(Batch):
    """Turns each outcome into its share's replies at once, which may be much smaller than the value."""

    def __init__(self, timeout_s: float, convert: Callable[[Share, Request, Outcome], list[Reply] | Exception]) -> None:
        super().__init__(None, timeout_s)
        self._shares: list[Share] = []
        self._convert = convert

    def add_share(self, share: Share, request: Request) -> None:
        self._shares.append(share)
        self.add(request)

    def keep(self, place: int, result: Result) -> None:
        share, request = self._shares[place], self.requests[place]
        try:
            share.result = result if isinstance(result, RefusedError) else self._convert(share, request, result)
        except Exception as error:  # noqa: BLE001  # it fails this command, and not the event loop
            share.result = error


class Blocks:
    """Collects commands by key, and runs the block of each key."""

    def __init__(self, session: Session, stage: Stage = Stage.NEW) -> None:
        self.shares: dict[Key, Share] = {}
        self._stage = stage
        self._session = session
        self._value_max = session.commands.settings.value_max
        self._room_bytes = VALUES_BYTES_MAX + self._value_max

    async def add(self, spec: Spec, words: list[bytes]) -> Pending:
        """Split a command of `Kind.KEYS`. If one of its keys or values is invalid, none of it is added."""
        _, last, step = spec.keys
        if last > 0:
            return self.add_one(spec, words[1], words)
        if (len(words) - 1) % step:
            raise CommandError(wrong_arity(spec.name))
        checked_key(min(words[1::step], key=len))
        checked_key(max(words[1::step], key=len))
        if step > 1:
            check_value_length(self._value_max, max(map(len, words[2::step])))
            last_values = dict(zip(words[1::2], words[2::2], strict=True))
            words = [words[0], *[word for pair in last_values.items() for word in pair]]
        pending = Pending(spec, [], [])
        for at in range(1, len(words), step):
            self._append(pending, words[at], [words[0], *words[at : at + step]])
            if not len(pending.shares) % KEYS_PER_TURN_MAX:
                await asyncio.sleep(0)
        return pending

    def add_one(self, spec: Spec, name: bytes, words: list[bytes]) -> Pending:
        """Add a command on one key."""
        pending = Pending(spec, [], [])
        self._append(pending, name, words)
        return pending

    def _append(self, pending: Pending, name: bytes, words: list[bytes]) -> None:
        key = self._session.key(name)
        share = self.shares.get(key) or self.shares.setdefault(key, Share(key))
        pending.shares.append(share)
        pending.places.append(len(share.block))
        share.block.append(words)

    def keeps(self, size_bytes: int) -> bool:
        """Count a reply, and return whether it is within the limit of one command or transaction."""
        self._room_bytes -= size_bytes
        return self._room_bytes >= 0

    def too_large(self) -> Error:
        """Return what replaces a reply beyond that limit."""
        return _too_large(self._value_max)

    async def run(self, *, has_scripts: bool = False) -> None:
        """Give each share its result. Those with a script go last, as an unlock does in a pipeline."""
        shares, self.shares = [*self.shares.values()], {}
        if has_scripts:
            await self._run_all([share for share in shares if not has_script(share.block)])
        await self._run_all([share for share in shares if share.result is None])

    async def _run_all(self, shares: list[Share]) -> None:
        session = self._session
        batch = _ShareBatch(session.commands.settings.request_timeout, self._result)
        try:
            for count, share in enumerate(shares, 1):
                try:
                    batch.add_share(share, self._request(share))
                except CommandError as error:
                    share.result = error.with_traceback(None)
                if not count % KEYS_PER_TURN_MAX:
                    await asyncio.sleep(0)
            if len(shares) > LIGHT_KEYS_MAX:
                await session.pass_heavy_gate(self._stage)
            await session.complete(batch)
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

    def _result(self, share: Share, request: Request, outcome: Outcome) -> list[Reply] | Exception:
        commands, is_read = self._session.commands, type(request) is ReadRequest
        if outcome.failure is not None:
            return refusal_of(outcome)
        if is_read and share.watched is not None and watch_condition(outcome.record) != share.watched:
            return RefusedError(errors.PRECONDITION_FAILED, "the watched key has changed")
        share.is_discarded = type(outcome.replies) is Error
        replies = replies_for(request, share.block, outcome, commands.now().unix_ms, self._value_max)
        size_bytes = reply_bytes(replies)
        if size_bytes > self._session.largest_bytes:
            self._session.largest_key, self._session.largest_bytes = share.key, size_bytes
        if not self.keeps(size_bytes):
            return [self.too_large()] * len(replies)
        if is_read and size_bytes - len(outcome.record or b"") > TINY_BYTES:
            share.more_bytes = size_bytes - len(outcome.record or b"")
        return replies


async def run(session: Session, spec: Spec, words: list[bytes]) -> Reply:
    """Run a command of `Kind.KEYS` with several keys."""
    blocks = Blocks(session)
    pending = await blocks.add(spec, words)
    if len(blocks.shares) > 1 and "write" in spec.flags:
        session.api.splits[spec.name] += 1
    await blocks.run()
    return pending.reply()


def refuse(_session: Session | None = None, *_arguments: bytes) -> NoReturn:
    """RENAMENX, and MSETNX of several keys."""
    raise CommandError(f"ERR this command lets one key decide about another, and {ACROSS_KEYS}")
