"""Scripts that only remove: they send a fixed list of DEL, UNLINK, ZREM and SREM, on any keys.

A script in which a reply decides about a later command may be a lock, and splitting it would break that silently. So
each is first *rehearsed*: it runs without effect, several times, with made-up replies. Unless it sends the same
removals each time, it is refused.

Rehearsals cannot try all replies of a long script. So the real run is held to their list too, and ends with an error
instead of sending anything else.

Each command waits for the one before. An application deletes a value and then its entry in an index: the entry must
stay if the value does, and a value that is written again between the two loses its entry, so that time must be short.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Final, NoReturn

from zephyr.api.resp.run.stepping import SteppedScript
from zephyr.api.resp.run.work import OnKeys
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Spec
from zephyr.config import KEY_BYTES_MAX
from zephyr.redis.commands import COMMANDS
from zephyr.redis.draft import WRONG_TYPE
from zephyr.redis.interpreter import Interpreter, script_sha
from zephyr.redis.publishing import may_publish
from zephyr.redis.replies import AcrossKeysError, CommandError, Error, LimitError, Reply, error_of
from zephyr.redis.script_ways import REMOVALS, removal_keys
from zephyr.redis.scripts import ONE_KEY, WRONG_ARITY, command_name

REHEARSALS_MAX: Final = 64
"""A script whose replies have at most this many combinations is rehearsed with all of them."""
_RULE: Final = f"{ONE_KEY}, unless it sends only DEL, UNLINK, ZREM and SREM, and the same ones whatever they reply"
_DECIDES: Final = "a reply decides what it sends"
_WITH_OWN_KEYS: Final = (
    b"local KEYS, ARGV = (function(count) local keys, others = {}, {} for at, word in ipairs(ARGV) do "
    b"if at > count then others[at - count] = word else keys[at] = word end end return keys, others end)(%b); "
)
"""Lets a script find its declared keys among its arguments. It has no line break, so errors name the right line."""


class RemovingScript(SteppedScript):
    """One run, with its rehearsals."""

    def __init__(self, session: Session, spec: Spec, words: list[bytes]) -> None:
        super().__init__(session, words)
        self._spec = spec
        self._hashes: list[int] = []
        """That of each command of the first rehearsal."""
        self._replies_max: list[int] = []
        self._names: set[bytes] = set()
        """Its keys, as far as it takes to know whether there are several."""
        self._done = 0

    def progress(self) -> str:
        """Return the end of an error."""
        if not self.has_begun_removing:
            return "nothing was changed"
        return f"a part of the script ran: {self._done} of its {len(self._hashes)} commands"

    async def perform(self, interpreter: Interpreter) -> Reply:
        """Rehearse the script, and run it. Raises `CommandError` if it is refused."""
        await self._list_commands(interpreter)
        if not self._hashes:
            return interpreter.reply
        self._end_rehearsal(interpreter)
        for replies in other_replies(self._replies_max):
            await self._rehearse(interpreter, replies)
        if len(self._names) == 1 and len(self._hashes) > 1 and _can_exist(name := self._names.pop()):
            return await self._run_at_owner(name)
        return await self._run_split(interpreter)

    async def _list_commands(self, interpreter: Interpreter) -> None:
        """Rehearse with the reply 0 to all."""
        count_max = self.session.api.clearing.removals_max
        self.start(interpreter)
        while (call := await self._next_removal(interpreter)) is not None:
            if len(self._hashes) == count_max:
                raise LimitError(f"ERR the script sends more than {count_max} commands")
            names = {*removal_keys(call)}
            self._hashes.append(hash(tuple(call)))
            self._replies_max.append(len(names) if COMMANDS[call[0].lower()].last_key < 0 else len({*call[2:]}))
            if len(self._names) < 2:
                self._names |= names
            await self.give(interpreter, 0)

    async def _rehearse(self, interpreter: Interpreter, replies: list[int]) -> None:
        self.start(interpreter)
        for place, reply in enumerate(replies):
            self._expect(place, await self._next_removal(interpreter))
            await self.give(interpreter, reply)
        self._expect(len(replies), await self._next_removal(interpreter))
        self._end_rehearsal(interpreter)

    def _end_rehearsal(self, interpreter: Interpreter) -> None:
        """What a script would have sent after its failure is unknown: it may only have missed a function."""
        reply = interpreter.reply
        if interpreter.has_failed and isinstance(reply, Error):
            self._refuse(f"run without effect, it fails with: {reply.text.removesuffix('.')}")
        interpreter.finish()

    async def _run_split(self, interpreter: Interpreter) -> Reply:
        self.session.api.splits["eval"] += 1
        self.start(interpreter)
        while (call := await self._next_removal(interpreter)) is not None:
            self._expect(self._done, call)
            reply = await self._remove(call)
            self._done, self.has_begun_removing = self._done + 1, True
            await self.give(interpreter, reply)
        if not interpreter.has_failed:
            self._expect(self._done, None)
        return interpreter.reply

    async def _run_at_owner(self, name: bytes) -> Reply:
        """Run a script that touches one key as one update, although it declares other keys, or none."""
        words = self.words
        text = _WITH_OWN_KEYS % words[2] + words[1]
        moved = [words[0], text, b"1", name, *words[3:]]
        reply = await self.send_plan(OnKeys(self._spec, moved, name, may_publish=may_publish(text, moved)))
        if isinstance(reply, Error):
            return Error(reply.text.replace(script_sha(text).decode(), script_sha(words[1]).decode()), reply.reason)
        return reply

    async def _next_removal(self, interpreter: Interpreter) -> list[bytes] | None:
        while (call := await self.next_call(interpreter)) is not None:
            if call[0].lower() not in REMOVALS:
                self._refuse(f"it sends {command_name(call)}")
            if COMMANDS[call[0].lower()].accepts(call):
                break
            await self.give(interpreter, Error(WRONG_ARITY))
        return call

    def _expect(self, place: int, call: list[bytes] | None) -> None:
        """Refuse the script unless its command, or its end, is that of the first rehearsal."""
        if self._hashes[place : place + 1] != ([] if call is None else [hash(tuple(call))]):
            self._refuse(_DECIDES)

    def _refuse(self, reason: str) -> NoReturn:
        raise AcrossKeysError(f"{_RULE}; {reason}; {self.progress()}")

    async def _remove(self, call: list[bytes]) -> Reply:
        """A name that no key can have is absent. As an error, one in an index would stop each removal of the others."""
        names = removal_keys(call)
        valid = [name for name in names if _can_exist(name)]
        if not valid:
            return 0
        before_bytes = self.session.caller.room.size_bytes
        try:
            reply = await self.send(COMMANDS[call[0].lower()], [call[0], *valid, *call[1 + len(names) :]])
        except CommandError as error:
            reply = error_of(error)
        self.free_room(before_bytes)
        if isinstance(reply, Error) and reply.text != WRONG_TYPE:  # Redis would have run it, so no script expects that.
            raise LimitError(reply.text)
        return reply


def other_replies(replies_max: list[int]) -> Iterator[list[int]]:
    """Yield the replies for each rehearsal after the first, given the highest that each command can have."""
    combinations = 1
    for most in replies_max:
        combinations = min(combinations * (most + 1), REHEARSALS_MAX + 1)
    if combinations <= REHEARSALS_MAX:
        for replies in product(*[range(most + 1) for most in replies_max]):
            if any(replies):
                yield [*replies]
        return
    yield [1] * len(replies_max)
    if max(replies_max) > 1:
        yield replies_max
    for parity in (0, 1):
        yield [most if place % 2 == parity else 0 for place, most in enumerate(replies_max)]


def _can_exist(name: bytes) -> bool:
    return 0 < len(name) <= KEY_BYTES_MAX
