"""What `Client` and `AsyncClient` have in common: their state, and the methods that never wait."""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, ClassVar, Generic, NoReturn, ParamSpec, TypeAlias, TypeVar, overload

from zephyr.client._hooks import Hook, Observer
from zephyr.client._memoize.decorator import CachedArguments, CachedFunction, CachedOptions, Decorator
from zephyr.client._memoize.policy import LEASE_S, Policy, Serializer
from zephyr.client._routing.circuit_breaker import Outages
from zephyr.client.failover import Result
from zephyr.client.locks import SLEEP_S
from zephyr.client.messages import Stats
from zephyr.client.operations import Key, Operations, Ttl

if TYPE_CHECKING:
    from typing_extensions import Unpack

Arguments = ParamSpec("Arguments")
AnyLock = TypeVar("AnyLock")
Done = TypeVar("Done")
Awaited: TypeAlias = Coroutine[Any, Any, Result]


class BaseClient(Generic[Done, AnyLock]):
    """A client without its I/O. `Done` is what its `delete` returns: None, or a coroutine."""

    _is_async: ClassVar[bool]
    _new_lock: Callable[..., AnyLock]
    _get_or_set: Callable[..., Any]
    delete: Callable[..., Done]

    def __init__(self, operations: Operations, hook: Hook | None, database: int) -> None:
        """Raises TypeError."""
        self._operations = operations
        self._outages = Outages(operations)
        self._observer = Observer(hook, database)
        self._decorator = Decorator(operations.near_cache, self._observer, is_async=self._is_async)

    @overload
    def cached(
        self: BaseClient[None, Any], function: Callable[Arguments, Result], /
    ) -> CachedFunction[Arguments, Result, None]: ...
    @overload
    def cached(
        self: BaseClient[None, Any], /, **options: Unpack[CachedArguments]
    ) -> Callable[[Callable[Arguments, Result]], CachedFunction[Arguments, Result, None]]: ...
    @overload
    def cached(
        self: BaseClient[Awaited[None], Any], function: Callable[Arguments, Awaited[Result]], /
    ) -> CachedFunction[Arguments, Awaited[Result], Awaited[None]]: ...
    @overload
    def cached(
        self: BaseClient[Awaited[None], Any], /, **options: Unpack[CachedArguments]
    ) -> Callable[
        [Callable[Arguments, Awaited[Result]]], CachedFunction[Arguments, Awaited[Result], Awaited[None]]
    ]: ...
    def cached(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        key: Callable[..., Key] | None = None,
        serializer: Serializer = json,
        typed: bool = False,
        ignore: str | Iterable[str] = (),
        stale_if_error: bool = False,
        near: bool | Key = False,
        shared: bool = False,
    ) -> Any:
        """Decorate a function, so that it is called through `get_or_set`. Without options, it needs no parentheses.

        A generated key can hold `None`, numbers, strings, bytes, enums, UUIDs, decimals, paths, addresses, dates, times
        and classes, and collections, dataclasses and models of those. Any other argument raises TypeError. `1` and
        `1.0` give different keys. Dicts that differ only in their order share a key, but not a result, so calls that
        alternate between two orders miss each time.

        If the cluster is down or a result is too large, the function still returns its result. If the cluster refuses
        the call, as for a wrong token, it raises.
        """
        policy = Policy(ttl, stale, lease, serializer, stale_if_error=stale_if_error)
        options = CachedOptions(policy, key, ignore, typed=typed, near=near, shared=shared)
        wrap = functools.partial(self._decorator.wrap, options=options, get_or_set=self._get_or_set, delete=self.delete)
        return wrap if function is None else wrap(function)

    def lock(
        self,
        key: Key,
        timeout: float | None = None,
        *,
        sleep: float = SLEEP_S,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> AnyLock:
        """Return a `Lock` that expires `timeout` seconds after it is acquired. It is no safer than any cached value.

        A waiter asks again every `sleep` seconds, for at most `blocking_timeout`. Pass `thread_local=False` if another
        thread releases the lock.
        """
        return self._new_lock(
            self,
            key,
            timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )

    def stats(self) -> Stats:
        """Return the counts of this client's reads, of `get_or_set` and of its cached functions."""
        return self._observer.stats()

    def __reduce__(self) -> NoReturn:
        """Refuse to be pickled or copied, because a pickle would carry the token. Raises TypeError."""
        raise TypeError(
            f"a ZephyrCache {type(self).__name__} cannot be pickled or copied: make one in each process, for example "
            "at the top of a module, and send the other process only keys or a cached function"
        )

    def _end_background(self) -> None:
        """End the probing of an outage, and the stream of the near cache."""
        self._outages.forget()
        if self._operations.near is not None:
            self._operations.near.close()
