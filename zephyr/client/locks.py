"""A lock in the cache, with the methods of redis-py's (docs/python.md#locks).

A lock is a key that holds its holder's token. Each change is a conditional write. After an unknown outcome or a failed
condition, the holder reads the key again:

    the key has          acquiring            releasing or extending
    our token            has succeeded        is repeated
    another token        waits, or fails      fails, unless our own deletion may have made room for that token
    no value             is repeated          the same

`_Steps` has this logic once. It yields what each call of its client returns, which `AsyncLock` awaits.

The writes of an `AsyncLock` run in tasks of their own, so a cancellation never leaves their outcome open. After a
cancelled `acquire` or `release`, another task waits for that outcome, and removes what is certainly ours.
"""

from __future__ import annotations

import contextlib
import math
import secrets
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Generator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from zephyr.client._driving import drive, drive_async
from zephyr.client._hooks import internal_reads
from zephyr.client._memoize.policy import DURATION_MAX_S, DURATION_MIN_S, RELEASE_WAIT_MAX_S
from zephyr.client._routing.health_probe import one_wait
from zephyr.client.errors import (
    ClientError,
    ConditionFailedError,
    LockError,
    LockNotOwnedError,
    OutcomeUnknownError,
    UnavailableError,
)
from zephyr.client.messages import Entry
from zephyr.client.operations import Key, to_bytes
from zephyr.system.clock import monotonic_s

if sys.version_info >= (3, 11):
    from typing import Self
elif TYPE_CHECKING:
    from typing_extensions import Self

__all__ = ["AsyncLock", "Lock"]

SLEEP_S = 0.1
WRITES_MAX = 8
"""Limit of the conditional writes in a row that may fail, or have an unknown outcome."""

_Result = TypeVar("_Result")
_Calls: TypeAlias = Generator[Any, Any, _Result]


class _Claim:
    """One attempt to acquire a lock, and the holding that may follow."""

    def __init__(self, token: Key | None) -> None:
        self.token = secrets.token_hex(16).encode() if token is None else to_bytes(token)
        self.is_unique = token is None
        """Otherwise others may have been given the same token."""
        self.is_over = False
        self.write: Any = None
        """The task of an `AsyncLock`'s last write."""


class _Steps:
    """The state and the logic of both locks."""

    error: type[Exception] = LockError
    not_owned_error: type[Exception] = LockNotOwnedError

    def __init__(
        self,
        client: Any,
        name: Key,
        timeout: float | None = None,
        *,
        sleep: float = SLEEP_S,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> None:
        """Raises ValueError or TypeError. Nothing is sent yet."""
        if not to_bytes(name):
            raise ValueError("the name of a lock is empty; it needs at least one byte")
        self.name = name
        self.timeout = _seconds("timeout", timeout or 0) or None
        self.sleep = _seconds("sleep", sleep)
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        """Has the holder's `token` and `claim`, and `held_until_s`, by when its lock has certainly expired."""
        self.local.token = None
        self._client = client

    def _token(self) -> bytes | None:
        token = getattr(self.local, "token", None)
        return None if token is None else to_bytes(token)

    def _written(self, call: Any, _claim: _Claim) -> Any:
        """Return what to yield for a write."""
        return call

    def _acquiring(
        self,
        pause: Callable[[float], object],
        sleep: float | None,
        blocking: bool | None,  # noqa: FBT001
        blocking_timeout: float | None,
        claim: _Claim,
    ) -> _Calls[bool]:
        sleep_s = self.sleep if sleep is None else _seconds("sleep", sleep)
        wait_s = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        if not (self.blocking if blocking is None else blocking):
            wait_s = -math.inf
        give_up_at_s = math.inf if wait_s is None else monotonic_s() + wait_s
        is_taken = yield from self._adding(claim)
        while not is_taken:
            if monotonic_s() + sleep_s > give_up_at_s:
                return False
            yield pause(sleep_s)
            if (entry := (yield from self._read())) is None:
                is_taken = yield from self._adding(claim)
            else:
                is_taken = claim.is_unique and entry.value == claim.token
        self.local.claim, self.local.token = claim, claim.token
        self.local.held_until_s = monotonic_s() + (self.timeout or math.inf)
        return True

    def _adding(self, claim: _Claim) -> _Calls[bool]:
        """Store a token unless the lock is taken. Return whether the key has it."""
        unknown: OutcomeUnknownError | None = None
        for _ in range(WRITES_MAX):
            try:
                if (yield self._written(self._client.add(self.name, claim.token, ttl=self.timeout), claim)) is not None:
                    return True
            except OutcomeUnknownError as error:
                unknown = error
            if (entry := (yield from self._read(unknown))) is not None:
                return entry.value == claim.token and (claim.is_unique or unknown is not None)
        if unknown is not None:
            raise unknown
        return False

    def _read(self, unknown: OutcomeUnknownError | None = None) -> _Calls[Entry | None]:
        """If the read after an `unknown` outcome fails, its own error would claim that nothing was changed."""
        try:
            entry: Entry | None = yield self._client.get_entry(self.name)
        except UnavailableError as error:
            if unknown is None:
                raise
            raise unknown from error
        return entry

    def _own_entry(self, token: bytes | None, unknown: OutcomeUnknownError | None = None) -> _Calls[Entry | None]:
        """Return the lock's value if it is this token."""
        entry = yield from self._read(unknown)
        return entry if entry is not None and entry.value == token else None

    def _releasing(self, claim: _Claim) -> _Calls[None]:
        """The first read shows whether the lock has lasted, which a deletion with an unknown outcome would hide."""
        unknown = None
        for _ in range(WRITES_MAX):
            if (entry := (yield from self._own_entry(claim.token, unknown))) is None:
                self._end(claim)
                if unknown is None:
                    raise self._lost("release")
                return
            try:
                yield self._client.delete(self.name, if_match=entry.etag)
            except OutcomeUnknownError as error:
                unknown = error
            except ConditionFailedError:
                continue
            else:
                self._end(claim)
                return
        raise unknown or self._unsteady()

    def _extending(self, seconds: float, *, replaces_ttl: bool) -> _Calls[bool]:
        """The new end is fixed at the first read, so that a repetition adds nothing more."""
        claim, unknown = self._held("extend"), None
        if self.timeout is None:
            raise self.error("cannot extend a lock that has no timeout")
        seconds, until_s = _seconds("the time", seconds), None
        for _ in range(WRITES_MAX):
            if (entry := (yield from self._own_entry(claim.token, unknown))) is None:
                raise self._lost("extend")
            until_s = until_s or seconds + (monotonic_s() if replaces_ttl else self._end_s(entry))
            ttl_s = min(max(until_s - monotonic_s(), DURATION_MIN_S), DURATION_MAX_S)
            self.local.held_until_s = math.inf  # The write may be applied, although this call never learns that.
            try:
                if (yield self._written(self._client.expire(self.name, ttl_s, if_match=entry.etag), claim)):
                    self.local.held_until_s = monotonic_s() + ttl_s
                    return True
            except OutcomeUnknownError as error:
                unknown = error
            except ConditionFailedError:
                continue
        raise unknown or self._unsteady()

    def _end_s(self, entry: Entry) -> float:
        """Return a time that is not before the lock's end. A node tells only whole seconds."""
        left_s = DURATION_MAX_S if entry.ttl is None else entry.ttl + 1
        held_until_s: float = getattr(self.local, "held_until_s", math.inf)
        end_s = monotonic_s() + left_s
        return held_until_s if end_s - 1 <= held_until_s < end_s else end_s

    def _held(self, action: str) -> _Claim:
        if (token := self._token()) is None:
            raise self.error(f"cannot {action} a lock that was not acquired, or was acquired by another thread")
        claim: _Claim | None = getattr(self.local, "claim", None)
        if claim is None or claim.token != token:  # The application has set the token, as it can in redis-py.
            claim = self.local.claim = _Claim(token)
        return claim

    def _end(self, claim: _Claim) -> None:
        """The next holder may share this object, and have stored its own token by now."""
        claim.is_over = True
        if getattr(self.local, "claim", None) is claim and self._token() == claim.token:
            self.local.token = None

    def _lost(self, action: str) -> Exception:
        return self.not_owned_error(f"cannot {action} a lock that has expired or was removed; another may hold it now")

    def _unsteady(self) -> Exception:
        return UnavailableError("others keep changing the key of this lock; nothing was changed")

    def _not_acquired(self) -> Exception:
        return self.error("the lock was not acquired within the time given")


class Lock(_Steps):
    """What `Client.lock` returns. As a context manager, it raises LockError if it cannot be acquired.

    Waiters are not served in order, and a holder cannot acquire its own lock again. After OutcomeUnknownError, the lock
    may stay taken until its timeout.
    """

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,  # noqa: FBT001  # as in redis-py
        blocking_timeout: float | None = None,
        token: Key | None = None,
    ) -> bool:
        """Take the lock, and return whether that succeeded. The arguments replace those of the lock for this call."""
        return self._take(self._acquiring(time.sleep, sleep, blocking, blocking_timeout, _Claim(token)))

    def release(self) -> None:
        """Give the lock up. Raises LockNotOwnedError if it has expired, and then changes nothing."""
        self._take(self._releasing(self._held("release")))

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:  # noqa: FBT001, FBT002  # as in redis-py
        """Add seconds to the time that is left, or replace it. Raises LockNotOwnedError if the lock has expired."""
        return self._take(self._extending(additional_time, replaces_ttl=replace_ttl))

    def reacquire(self) -> bool:
        """Start the lock's `timeout` again. Raises LockNotOwnedError if it has expired."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    def locked(self) -> bool:
        """Return whether anybody holds the lock."""
        return self._take(self._read()) is not None

    def owned(self) -> bool:
        """Return whether this object holds the lock."""
        return self._take(self._own_entry(self._token())) is not None

    def __enter__(self) -> Self:
        """Acquire the lock."""
        if not self.acquire():
            raise self._not_acquired()
        return self

    def __exit__(self, *_error: object) -> None:
        """Release the lock."""
        self.release()

    def _take(self, calls: _Calls[_Result]) -> _Result:
        with one_wait(), internal_reads():
            return drive(calls, lambda returned: returned)  # A blocking client has made each call by then.


class AsyncLock(_Steps):
    """What `AsyncClient.lock` returns. It has the methods of `Lock`, as coroutines."""

    async def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,  # noqa: FBT001  # as in redis-py
        blocking_timeout: float | None = None,
        token: Key | None = None,
    ) -> bool:
        """See `Lock.acquire`."""
        import asyncio  # noqa: PLC0415  # a script with only `Client` does not pay for it

        claim = _Claim(token)
        calls = self._acquiring(asyncio.sleep, sleep, blocking, blocking_timeout, claim)
        return await self._released_if_cancelled(_awaiting(calls), claim)

    async def release(self) -> None:
        """See `Lock.release`."""
        claim = self._held("release")
        await self._released_if_cancelled(self._written(_awaiting(self._releasing(claim)), claim), claim)

    async def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:  # noqa: FBT001, FBT002
        """See `Lock.extend`."""
        return await _awaiting(self._extending(additional_time, replaces_ttl=replace_ttl))

    async def reacquire(self) -> bool:
        """See `Lock.reacquire`."""
        return await self.extend(self.timeout or 0, replace_ttl=True)

    async def locked(self) -> bool:
        """See `Lock.locked`."""
        return await _awaiting(self._read()) is not None

    async def owned(self) -> bool:
        """See `Lock.owned`."""
        return await _awaiting(self._own_entry(self._token())) is not None

    async def __aenter__(self) -> Self:
        """Acquire the lock."""
        if not await self.acquire():
            raise self._not_acquired()
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Release the lock."""
        await self.release()

    def _written(self, call: Any, claim: _Claim) -> Awaitable[Any]:
        claim.write = self._client._finish(call)  # noqa: SLF001
        return _result_of(claim.write)

    async def _released_if_cancelled(self, work: Awaitable[_Result], claim: _Claim) -> _Result:
        import asyncio  # noqa: PLC0415

        try:
            return await work
        except asyncio.CancelledError:
            if claim.write is not None:
                await asyncio.wait([self._client._finish(self._clean_up(claim))], timeout=RELEASE_WAIT_MAX_S)  # noqa: SLF001
            raise

    async def _clean_up(self, claim: _Claim) -> None:
        """If this fails, nobody is left to tell, and the lock stays until its timeout."""
        import asyncio  # noqa: PLC0415

        [outcome] = await asyncio.gather(claim.write, return_exceptions=True)
        with contextlib.suppress(ClientError):
            if claim.is_unique and not claim.is_over:
                await _awaiting(self._releasing(claim))
            elif isinstance(outcome, str):  # A token that others may share proves nothing, unlike our write's ETag.
                await self._delete_version(outcome)

    async def _delete_version(self, etag: str) -> None:
        for _ in range(WRITES_MAX):
            with contextlib.suppress(OutcomeUnknownError):
                await self._client.delete(self.name, if_match=etag)
                return


async def _awaiting(calls: _Calls[_Result]) -> _Result:
    with one_wait(), internal_reads():
        return await drive_async(calls, lambda call: call)


async def _result_of(task: Any) -> Any:
    """Unlike `asyncio.shield`, log nothing if the task fails after its caller was cancelled."""
    import asyncio  # noqa: PLC0415

    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    await asyncio.wait([task])
    return task.result()


def _seconds(name: str, seconds: float) -> float:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{name} is a number of seconds, not {type(seconds).__name__}")
    if not 0 <= seconds <= DURATION_MAX_S:
        raise ValueError(f"{name} must be between 0 and ten years")
    return max(seconds, DURATION_MIN_S) if seconds else 0
