"""RENAME and COPY as steps. Each reads one key and then writes another, so neither is atomic as a whole.

A command is a generator that yields requests and is sent their outcomes. The Redis port and the simulator both run it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TypeAlias

from zephyr.config import Settings
from zephyr.protocol.keys import Key, key_database, key_name
from zephyr.protocol.limits import copy_s
from zephyr.protocol.model import Failure, Outcome, ReadRequest, Request, UpdateRequest
from zephyr.redis.draft import Draft
from zephyr.redis.dumps import BUSY, dump, reference_to
from zephyr.redis.replies import OK, CommandError, Error, Reply
from zephyr.redis.requests import replies_for, request_for, watch_condition
from zephyr.store.entry import unpack_entry
from zephyr.store.large.head import body_bytes, is_head

Steps: TypeAlias = Generator[Request, Outcome, None]
"""They set `Move.reply`, or raise `CommandError` or `MoveError`."""


class MoveError(Exception):
    """A step has failed. Nothing was changed, unless the failure is `Failure.UNKNOWN`."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome.detail)
        self.outcome = outcome


class Move:
    """One RENAME or COPY."""

    def __init__(self, old: Key, new: Key, settings: Settings, now_unix_ms: Callable[[], int]) -> None:
        self.reply: Reply = OK
        self.is_split = False
        """Whether the command has found something to write."""
        self.has_written = False
        self._old = old
        self._new = new
        self._is_in_place = (key_database(old), key_name(old)) == (key_database(new), key_name(new))
        self._settings = settings
        self._now_unix_ms = now_unix_ms

    def rename(self) -> Steps:
        """Read, write, delete. A value that is written to the old key meanwhile stays there."""
        record = _succeeded((yield ReadRequest(self._old))).record
        if record is None:
            raise CommandError("ERR no such key")
        if self._is_in_place:
            return
        yield from self._write(record, may_replace=True)
        deleted = yield UpdateRequest(self._old, "delete", (watch_condition(record),))
        if deleted.failure not in (None, Failure.PRECONDITION):
            detail = f"the new key was written, but the old one may remain: {deleted.detail}"
            raise MoveError(Outcome(Failure.UNKNOWN, detail))

    def copy(self, *, may_replace: bool) -> Steps:
        """Read and write."""
        if self._is_in_place:
            raise CommandError("ERR source and destination objects are the same")
        record = _succeeded((yield ReadRequest(self._old))).record
        if record is not None:
            yield from self._write(record, may_replace=may_replace)
        self.reply = int(self.has_written)

    def _write(self, record: bytes, *, may_replace: bool) -> Steps:
        """Give the new key the value and the expiry of a record, unless it keeps a value of its own."""
        self.is_split = True
        name, value_max = key_name(self._new), self._settings.value_max
        old = Draft(unpack_entry(record), self._now_unix_ms(), value_max)
        if may_replace and old.type_name == "string" and not old.expires_unix_ms:
            words = [b"set", name, old.string() or b""]  # A plain write needs no round.
        else:
            payload = reference_to(self._old, record) if is_head(record) else dump(old) or b""
            words = [b"restore", name, b"%d" % old.expires_unix_ms, payload, b"absttl"]
            words += [b"replace"] if may_replace else []
        request = request_for(self._new, [words], value_max)
        if is_head(record):
            request.timeout_s = self._settings.request_timeout + copy_s(body_bytes(record))
        outcome = _succeeded((yield request))
        [reply] = replies_for(request, [words], outcome, 0, value_max)
        if isinstance(reply, Error) and reply.text != BUSY:
            raise CommandError(reply.text)
        self.has_written = reply == OK


def advance(steps: Steps, outcome: Outcome | None) -> Request | None:
    """Return the first request, or the one that follows an outcome. None means that the command has its reply."""
    try:
        return next(steps) if outcome is None else steps.send(outcome)
    except StopIteration:
        return None


def _succeeded(outcome: Outcome) -> Outcome:
    if outcome.failure is not None:
        raise MoveError(outcome)
    return outcome
