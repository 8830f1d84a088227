"""`AsyncClient`: the operations as coroutines. `zephyr.client._io.loop_driver` performs their I/O."""

from __future__ import annotations

import asyncio
import functools
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Concatenate

from zephyr.client._base import Arguments, Awaited, BaseClient
from zephyr.client._hooks import Hook, keys_reader
from zephyr.client._io.lookups import Lookups
from zephyr.client._io.loops import PerLoop
from zephyr.client._memoize.policy import LEASE_S, Policy, Serializer
from zephyr.client.credentials import names_authorities
from zephyr.client.failover import Result, Steps
from zephyr.client.locks import AsyncLock
from zephyr.client.messages import Entry, Miss, Stats
from zephyr.client.operations import AnyKey, Key, Operations, Options, Quorum, Ttl, several

try:
    import aiohttp

    from zephyr.client._io.loop_driver import LoopDriver, OnOneLoop
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        "AsyncClient needs aiohttp: install the client with its extra, as zephyrcache-client[aiohttp]", name="aiohttp"
    ) from missing

if sys.version_info >= (3, 11):
    from typing import Self, Unpack
elif TYPE_CHECKING:
    from typing_extensions import Self, Unpack


def _awaitable(
    operation: Callable[Concatenate[Operations, Arguments], Steps[Result]],
) -> Callable[Concatenate[AsyncClient, Arguments], Coroutine[Any, Any, Result]]:
    read_keys = keys_reader(operation)

    @functools.wraps(operation)
    async def method(self: AsyncClient, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        if self._observer.hook is None:
            return await self._drivers.current().run(operation(self._operations, *args, **kwargs))
        keys, steps_of = read_keys(args, kwargs)
        with self._observer.scope(operation.__name__, keys) as scope:
            return await self._drivers.current().run(scope.carry(steps_of(self._operations)))

    return method


class AsyncClient(BaseClient[Awaited[None], AsyncLock]):
    """The client for asyncio, with the arguments of `Client`, and all its methods but `stream`.

    You await them, except for `cached`, `lock` and `stats`. It serves any number of event loops, and runs 100
    operations at a time on each. Further ones wait for up to 30 s.
    """

    _is_async = True
    _new_lock = AsyncLock

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        session: aiohttp.ClientSession | None = None,
        hook: Hook | None = None,
        **options: Unpack[Options],
    ) -> None:
        """A given `session` provides the connections and the loop, and stays open. Allow it several connections."""
        super().__init__(Operations(urls, stream_session=session, **options), hook, options.get("database", 0))
        has_tls = session is None or names_authorities(options.get("ca"))
        make = functools.partial(LoopDriver, self._outages, self._observer, Lookups(), session, has_tls=has_tls)
        self._drivers = PerLoop(make) if session is None else OnOneLoop(make(), session)

    async def get(self, key: Key, *, r: Quorum = None) -> bytes | None:
        """Return a value, or None if the key is missing."""
        near = self._operations.near
        if near is not None and r is None and (copy := near.find_key(key)) is not None:
            observer, body = self._observer, copy.body
            if observer.hook is not None:  # Without one, this call would cost a near hit too much.
                observer.report_copies("get", [key], int(body is not None))
            elif body is None:
                observer.own.misses += 1
            else:
                observer.own.near_hits += 1
            return body
        with self._observer.scope("get", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.get(key, r=r))))

    async def get_entry(self, key: Key, *, r: Quorum = None) -> Entry | None:
        """Return a value with its ETag, content type and TTL, or None if the key is missing."""
        with self._observer.scope("get_entry", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.get_entry(key, r=r))))

    async def lookup(self, key: Key, *, r: Quorum = None) -> Entry | Miss:
        """Return a value with its metadata, or why the key has none."""
        with self._observer.scope("lookup", (key,)) as scope:
            return scope.count(await self._drivers.current().run(scope.carry(self._operations.lookup(key, r=r))))

    async def get_many(self, keys: Iterable[AnyKey], *, r: Quorum = None) -> dict[AnyKey, bytes]:
        """Return the values of those keys that exist."""
        copies = self._operations.find_copies(keys := tuple(several(keys)), r)
        with self._observer.scope("get_many", keys, is_local=None not in copies.values()) as scope:
            return await self._drivers.current().run(
                scope.carry(self._operations.get_and_count(scope.stats, copies, r))
            )

    set = _awaitable(Operations.set)
    add = _awaitable(Operations.add)
    delete = _awaitable(Operations.delete)
    incr = _awaitable(Operations.incr)
    expire = _awaitable(Operations.expire)
    set_many = _awaitable(Operations.set_many)
    delete_many = _awaitable(Operations.delete_many)
    scan_page = _awaitable(Operations.scan_page)
    flush = _awaitable(Operations.flush)
    request = _awaitable(Operations.request)

    async def get_or_set(
        self,
        key: Key,
        make: Callable[[], object],
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        serializer: Serializer | None = None,
        stale_if_error: bool = False,
    ) -> Any:
        """Return a value. On a miss, only one of all callers computes it. It is bytes, unless there is a serializer."""
        policy = Policy(ttl, stale, lease, serializer, stale_if_error=stale_if_error)
        near = self._operations.near
        if near is not None and (from_copy := near.find_result(key, policy)) is not None:
            if self._observer.hook is None:
                self._observer.own.near_hits += 1
            else:
                self._observer.report_copies("get_or_set", [key], 1)
            return from_copy()
        return await self._get_or_set(key, make, policy, self._observer.own)

    async def scan(self, prefix: Key = "") -> AsyncIterator[bytes]:
        """Yield the keys with a prefix. A key can appear more than once."""
        cursor: str | None = ""
        while cursor is not None:
            keys, cursor = await self.scan_page(prefix, cursor)
            for key in keys:
                yield key

    async def close(self) -> None:
        """Finish the releases of fill leases and locks, and close the pooled connections. Closing the loop does too."""
        await self._drivers.close()
        self._end_background()

    async def __aenter__(self) -> Self:
        """Return the client, which is closed after the block."""
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Close the client."""
        await self.close()

    def _finish(self, work: Awaited[Result]) -> asyncio.Task[Result]:
        """Begin work for a lock. It goes on if its caller is cancelled, and `close` waits for it."""
        return self._drivers.current().finish(work)

    async def _get_or_set(self, key: Key, make: Callable[[], object], policy: Policy, stats: Stats) -> Any:
        with self._observer.scope_of_fill(key, policy.function_name, stats) as scope:
            return await self._drivers.current().get_or_set(key, make, policy, scope)
