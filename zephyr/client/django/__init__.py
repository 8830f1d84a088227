"""A cache backend for Django (docs/web-application.md#django). Nothing else in the client imports Django.

Every stored key begins with `KEY_PREFIX` and a colon, whatever the key function returns. That prefix is what `clear`
removes, and what a near cache follows.

Only `get`, `get_many`, `has_key` and the first read of `get_or_set` take near copies. A read that a write depends on
always asks the cluster.
"""

from __future__ import annotations

import logging
import operator
from collections.abc import Callable, Container, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import islice
from typing import Any, cast

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache, default_key_func
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.utils.module_loading import import_string

from zephyr.client._hooks import handling, internal_reads
from zephyr.client._memoize.policy import DURATION_MAX_S, DURATION_MIN_S
from zephyr.client._near.process import Computation
from zephyr.client._routing.health_probe import one_wait
from zephyr.client.django._errors import OUTAGES, as_connection_error
from zephyr.client.django._keys import PREFIX_BYTES_MAX, Pattern, is_shortened, prefix_of, stored_name, to_bytes
from zephyr.client.django._settings import shared_client
from zephyr.client.django._tolerance import Tolerance
from zephyr.client.django._values import COUNTERS, TOO_LARGE, compressing, decoded, encoded, fits
from zephyr.client.errors import ConditionFailedError, RejectedError
from zephyr.client.failover import Result
from zephyr.client.locks import SLEEP_S, Lock
from zephyr.client.messages import Stats
from zephyr.client.operations import BATCH_OPERATIONS_MAX

__all__ = ["ZephyrCache"]

NOT_A_COUNTER = 409
FLUSH_REFUSALS = (429, 503)
COLLECTIONS: tuple[type, ...] = (list, tuple, set, frozenset, dict, type({}.keys()))
"""What can be read on the event loop, and twice, unlike a queryset or a generator."""
_MISSING = object()

log = logging.getLogger(__name__.partition(".django")[0])


def _in_thread(name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Return the async form of a method. It runs in the request's thread, because pickling a queryset evaluates it."""

    async def method(self: ZephyrCache, /, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*args, **kwargs)

    method.__name__ = method.__qualname__ = f"a{name}"
    method.__doc__ = f"See `{name}`."
    return method


class ZephyrCache(BaseCache):  # type: ignore[misc]  # Django has no types
    """The `BACKEND` of an alias in Django. Its `close` does nothing, because a process shares one client.

    `OPTIONS` takes the arguments of `Client`, but `near` is `True` or `False`, and `hook` can be a dotted path. Without
    a `LOCATION`, the backend uses `ZEPHYR_URL`.

    With `ignore_exceptions`, an outage or a value that is too large gives a miss, or a write that reports no success.
    `add`, `incr`, conditional writes and locks still raise, because their result decides what your code does next.

    The methods that take a pattern walk all keys of the cluster, so use `delete_many` if you know the keys. Of
    django-redis, it lacks `client`, `pexpire`, `expire_at`, and the methods for sets, sorted sets and hashes.
    """

    def __init__(self, location: str | Iterable[str] | None, params: Mapping[str, Any]) -> None:
        """Raises ImproperlyConfigured. Nothing is sent yet."""
        options = params.get("OPTIONS") or {}
        super().__init__({**params, "OPTIONS": {}})
        self._prefix = prefix_of(params)
        try:
            if len(self._prefix) > PREFIX_BYTES_MAX:
                raise ValueError(f"KEY_PREFIX must be shorter than {PREFIX_BYTES_MAX} bytes")  # noqa: TRY301
            self._client = shared_client(location, options, self._prefix)
        except ValueError as error:
            raise ImproperlyConfigured(f"A ZephyrCache in CACHES cannot be used: {error}") from None
        self._tolerance = Tolerance(self._client) if options.get("ignore_exceptions") else None
        self._reverse_key = params.get("REVERSE_KEY_FUNCTION")

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Return a TTL that a node accepts, None for no expiry, or 0 for a value that expires at once."""
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if timeout is None:
            return None
        seconds = float(timeout)
        return min(max(seconds, DURATION_MIN_S), DURATION_MAX_S) if seconds > 0 else 0

    def stats(self) -> Stats:
        """Return the counts of this process. Aliases that share a client share them too."""
        return self._client.stats()

    # --- reading ------------------------------------------------------------------------------------

    def get(self, key: str, default: Any = None, version: Any = None) -> Any:
        """Return a value, or `default` if the key is missing."""
        data = self._body(self._stored_key(key, version))
        return default if data is None else decoded(data)

    def get_many(self, keys: Iterable[str], version: Any = None) -> dict[str, Any]:
        """Return the values of those keys that exist."""
        stored = {key: self._stored_key(key, version) for key in keys}
        names = [name for name in stored.values() if not self._bypasses(name)]
        if self._tolerance is not None and len(names) < len(stored):
            bypassed = [*set(stored.values()).difference(names)]
            self._tolerance.count_misses("get_many", bypassed, is_reported=bool(names))
        if not names:
            return {}
        found: dict[bytes, bytes] = self._read("get_many", names, lambda: self._client.get_many(names), {})
        return {key: decoded(found[name]) for key, name in stored.items() if name in found}

    def has_key(self, key: str, version: Any = None) -> bool:
        """Return whether a key exists."""
        return self._body(self._stored_key(key, version)) is not None

    def _body(self, name: bytes) -> bytes | None:
        if self._tolerance is not None:
            return self._tolerance.read("get", (name,), partial(self._client.get, name), None)
        try:  # A near hit is so quick that `_read` would show.
            return self._client.get(name)
        except OUTAGES as error:
            raise as_connection_error(error) from error.__cause__

    def get_or_set(self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        """Return a value. On a miss, add `default` or what it returns. Of several callers, the first wins."""
        value = self.get(key, _MISSING, version)
        if value is not _MISSING:
            return value
        with Computation():  # Storing belongs to it, because pickling a queryset evaluates it.
            return self._add_and_get(key, _computed(default), timeout, version)

    def _add_and_get(self, key: str, value: Any, timeout: Any, version: Any) -> Any:
        """Within a `Computation`, `get` takes no copy. Adding may be skipped, since it replaces no old value."""
        if self._tolerance is not None and self._tolerance.bypasses(self._stored_key(key, version)):
            self._tolerance.count_errors()
            return value
        try:
            self._attempt(partial(self.add, key, value, timeout=timeout, version=version), None)
        except RejectedError as error:
            if error.status not in TOO_LARGE:
                raise
            log.warning("the result for %.200r is not cached: %r", key, str(error))
        with internal_reads():
            return self.get(key, value, version=version)

    def _read_exactly(self, name: bytes) -> bytes | None:
        """Read what a write depends on."""
        with internal_reads():
            entry = self._insist(partial(self._client.get_entry, name))
        return None if entry is None else entry.value

    # --- writing ------------------------------------------------------------------------------------

    def set(  # noqa: PLR0917
        self,
        key: str,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: Any = None,
        client: object = None,  # noqa: ARG002
        nx: bool = False,  # noqa: FBT001, FBT002  # as in django-redis
        xx: bool = False,  # noqa: FBT001, FBT002
    ) -> bool:
        """Store a value, with `nx` only if the key is missing, and with `xx` only if it exists. Return whether it did.

        A value that is too large even when compressed raises RejectedError. A plain `set` then deletes the old one.
        """
        if nx and xx:
            raise ValueError("give either nx or xx: no key is both missing and present")
        if nx:
            return self._add(key, value, timeout, version)
        name, data, ttl = self._stored_key(key, version), encoded(value), self.get_backend_timeout(timeout)
        if xx:
            return self._insist(partial(self._replace, name, data, ttl))
        return self._attempt(partial(self._put, name, data, ttl), substitute=False)

    def set_many(self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> list[str]:
        """Store several values. Return the keys of those that are too large, whose old values are deleted."""
        stored = {key: self._stored_key(key, version) for key in data}
        values = {stored[key]: encoded(value) for key, value in data.items()}
        ttl = self.get_backend_timeout(timeout)
        refused: Container[bytes] = self._attempt(lambda: self._put_many(values, ttl), values, len(values))
        return [key for key, name in stored.items() if name in refused]

    def _put_many(self, values: Mapping[bytes, bytes], ttl: float | None) -> Container[bytes]:
        """Return the names of the values that are too large."""
        if ttl == 0:
            self._client.delete_many(values)
            return ()
        with handling(lambda error: error.status in TOO_LARGE):
            if fits(partial(self._client.set_many, values, ttl=ttl)):
                return ()
        return {name for name, data in values.items() if not fits(partial(self._put, name, data, ttl))}

    def _replace(self, name: bytes, data: bytes, ttl: float | None) -> bool:
        if ttl == 0:
            return self._remove(name)
        try:
            compressing(partial(self._client.set, name, ttl=ttl, if_match="*"), data)
        except ConditionFailedError:
            return False
        return True

    def _put(self, name: bytes, data: bytes, ttl: float | None) -> bool:
        if ttl == 0:
            self._client.delete(name)
            return False
        try:
            compressing(partial(self._client.set, name, ttl=ttl), data)
        except RejectedError as error:
            if error.status not in TOO_LARGE:
                raise
            self._client.delete(name)
            advice = "; with the option ignore_exceptions, such a value is a miss" if self._tolerance is None else ""
            raise RejectedError(f"{error}, even when compressed{advice}", error.status) from None
        return True

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        """Store a value unless the key exists. Return whether it was stored. Only one of several callers can win."""
        return self._add(key, value, timeout, version)

    def _add(self, key: str, value: Any, timeout: Any, version: Any) -> bool:
        """A subclass may have changed the key or the value in `set`, and would do so again in `add`."""
        name, data = self._stored_key(key, version), encoded(value)
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return self._read_exactly(name) is None
        return self._insist(partial(compressing, partial(self._client.add, name, ttl=ttl), data)) is not None

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        """Give a value a new timeout. Return whether the key exists."""
        name, ttl = self._stored_key(key, version), self.get_backend_timeout(timeout)
        change = partial(self._remove, name) if ttl == 0 else partial(self._client.expire, name, ttl)
        return self._attempt(change, substitute=False)

    def incr(
        self,
        key: str,
        delta: int = 1,
        version: Any = None,
        client: object = None,  # noqa: ARG002
        ignore_key_check: bool = False,  # noqa: FBT001, FBT002  # as in django-redis
    ) -> int:
        """Add to an integer atomically, and keep its timeout. Raises ValueError only if the key is missing.

        With `ignore_key_check`, a missing key begins at 0, and does not expire.
        """
        name, step = self._stored_key(key, version), operator.index(delta)
        if step not in COUNTERS:
            raise OverflowError("the step of a counter is an integer of 64 bits")
        try:
            return self._insist(partial(self._client.incr, name, step, if_match=None if ignore_key_check else "*"))
        except ConditionFailedError:
            raise ValueError(f"Key '{key}' not found") from None
        except RejectedError as error:
            if error.status != NOT_A_COUNTER:
                raise
        if (data := self._read_exactly(name)) is not None and type(decoded(data)) is int:
            raise OverflowError(f"the counter {key!r} and its sum must be integers of 64 bits")
        raise TypeError(f"the value of {key!r} is not an int")

    def incr_version(self, key: str, delta: int = 1, version: Any = None) -> int:
        """Move a value to another version, with the time that it has left. Raises ValueError if the key is missing."""
        old: int = self.version if version is None else version
        name, new_name = self._stored_key(key, old), self._stored_key(key, old + delta)
        data = self._read_exactly(name)
        if data is None or (left_ms := self._insist(partial(self._left_ms, name))) == 0:
            raise ValueError(f"Key '{key}' not found")
        if new_name != name:
            self._insist(partial(self._put, new_name, data, None if left_ms is None else left_ms / 1000))
            self._insist(partial(self._client.delete, name))
        return old + delta

    # --- removing -----------------------------------------------------------------------------------

    def delete(self, key: str, version: Any = None) -> bool:
        """Delete a key. Return True only if this call is known to have removed its value."""
        return self._attempt(partial(self._remove, self._stored_key(key, version)), substitute=False)

    def _remove(self, name: bytes) -> bool:
        with one_wait():
            return self._client._remove(name)  # noqa: SLF001

    def delete_many(self, keys: Iterable[str], version: Any = None) -> None:
        """Delete several keys."""
        names = [self._stored_key(key, version) for key in keys]
        if names:
            self._attempt(partial(self._client.delete_many, names), None, len(names))

    def clear(self) -> None:
        """Remove the keys under this `KEY_PREFIX`, in all versions, except for those of other aliases within it."""
        self._attempt(self._clear, None)

    def _clear(self) -> None:
        if self._inner_prefixes() or not self._try_flush():
            self._delete_all(self._scan(self._prefix))

    def _try_flush(self) -> bool:
        """Return whether the cluster has confirmed a flush. That needs etcd, and the number of prefixes is limited."""
        try:
            with handling(lambda error: error.status in FLUSH_REFUSALS):
                self._client.flush(self._prefix)
        except OUTAGES:
            return False
        return True

    def _scan(self, start: bytes) -> Iterator[bytes]:
        """Yield each name that begins with `start`, unless it belongs to another alias. A name may be repeated."""
        spared = self._inner_prefixes()
        return (name for name in self._client.scan(start) if not name.startswith(spared))

    def _delete_all(self, names: Iterator[bytes]) -> int:
        count = 0
        while batch := list(islice(names, BATCH_OPERATIONS_MAX)):
            self._client.delete_many(batch)
            count += len(batch)
        return count

    def _inner_prefixes(self) -> tuple[bytes, ...]:
        """Return the prefixes of other aliases that begin with this one's, as `shop:sessions:` does with `shop:`."""
        prefixes = map(prefix_of, settings.CACHES.values() if settings.configured else ())
        own = b"%b%b:" % (self._prefix, to_bytes(str(self.version)))
        return tuple(other for other in prefixes if other.startswith(self._prefix) and not own.startswith(other))

    # --- the methods of django-redis: `client` and `itersize` are accepted, and have no effect ------

    def ttl(self, key: str, version: Any = None, client: object = None) -> int | None:
        """Return the seconds that a value has left, None if it does not expire, or 0 if the key is missing."""
        left_ms = self.pttl(key, version, client)
        return None if left_ms is None else (left_ms + 500) // 1000

    def pttl(self, key: str, version: Any = None, client: object = None) -> int | None:  # noqa: ARG002
        """Like `ttl`, in milliseconds."""
        name = self._stored_key(key, version)
        return self._read("", (name,), partial(self._left_ms, name), cast("int | None", 0))

    def _left_ms(self, name: bytes) -> int | None:
        return self._client._left_ms(name)  # noqa: SLF001

    def expire(self, key: str, timeout: Any, version: Any = None, client: object = None) -> bool:  # noqa: ARG002
        """Like `touch`, but `timeout` may be a timedelta."""
        return self.touch(key, timeout.total_seconds() if isinstance(timeout, timedelta) else timeout, version)

    def persist(self, key: str, version: Any = None, client: object = None) -> bool:  # noqa: ARG002
        """Remove the timeout of a value. Return whether it had one."""
        name = self._stored_key(key, version)
        return self._attempt(lambda: bool(self._left_ms(name)) and self._client.expire(name, None), substitute=False)

    def keys(self, search: str, version: Any = None, client: object = None) -> list[str]:
        """Return the keys that match a glob pattern, except for those that were shortened."""
        return list(self.iter_keys(search, None, client, version))

    def iter_keys(
        self,
        search: str,
        itersize: int | None = None,  # noqa: ARG002
        client: object = None,  # noqa: ARG002
        version: Any = None,
    ) -> Iterator[str]:
        """Like `keys`, but read the keys page by page."""
        reverse = import_string(self._reverse_key) if isinstance(self._reverse_key, str) else self._reverse_key
        pattern = self._pattern(search, version)
        names = self._matching(pattern)
        while name := self._attempt(partial(next, names, b""), b"", writes=0):
            if not is_shortened(name):
                yield pattern.key_of(name, reverse)

    def delete_pattern(
        self,
        pattern: str,
        version: Any = None,
        prefix: str | None = None,
        client: object = None,  # noqa: ARG002
        itersize: int | None = None,  # noqa: ARG002
    ) -> int:
        """Delete the keys that match a glob pattern, and return their number. Raises ValueError for another prefix."""
        if prefix not in (None, self.key_prefix):
            raise ValueError(f"this alias has the prefix {self.key_prefix!r}; use one whose KEY_PREFIX is {prefix!r}")
        return self._attempt(partial(self._delete_all, self._matching(self._pattern(pattern, version))), 0)

    def _pattern(self, text: str, version: Any) -> Pattern:
        return Pattern(text, partial(self.make_key, version=version), self._prefix)

    def _matching(self, pattern: Pattern) -> Iterator[bytes]:
        if not pattern.is_usable:
            log.warning("a pattern matches no key, because KEY_FUNCTION does not keep the text of keys")
            return
        seen = set()
        for name in filter(pattern.selects, self._scan(pattern.start)):
            if name not in seen:
                seen.add(name)
                yield name

    # --- locks --------------------------------------------------------------------------------------

    def lock(  # noqa: PLR0917
        self,
        key: str,
        version: Any = None,
        timeout: float | None = None,
        sleep: float = SLEEP_S,
        blocking: bool = True,  # noqa: FBT001, FBT002  # as in django-redis
        blocking_timeout: float | None = None,
        *,
        thread_local: bool = True,
    ) -> Lock:
        """Return a lock on a key of this alias."""
        from zephyr.client.django._lock import DjangoLock  # noqa: PLC0415  # it imports redis-py

        waiting: dict[str, Any] = {"sleep": sleep, "blocking": blocking, "blocking_timeout": blocking_timeout}
        return DjangoLock(
            self._insist, self._client, self._stored_key(key, version), timeout, thread_local=thread_local, **waiting
        )

    # --- async forms: those of Django would send a request for each key, or read and then write -----

    async def aget(self, key: str, default: Any = None, version: Any = None) -> Any:
        """See `get`."""
        if (values := self._from_copies([key], version)) is not None:
            return values.get(key, default)
        return await sync_to_async(self.get)(key, default, version)

    async def aget_many(self, keys: Iterable[str], version: Any = None) -> dict[str, Any]:
        """See `get_many`."""
        values = self._from_copies(keys, version, "get_many") if type(keys) in COLLECTIONS else None
        return await sync_to_async(self.get_many)(keys, version) if values is None else values

    async def ahas_key(self, key: str, version: Any = None) -> bool:
        """See `has_key`."""
        bodies = self._copies([key], version)
        return await sync_to_async(self.has_key)(key, version) if bodies is None else key in bodies

    async def aget_or_set(self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        """See `get_or_set`. As with Django's backends, `default` is called on the event loop."""
        value = await self.aget(key, _MISSING, version)
        if value is not _MISSING:
            return value
        with Computation():
            return await sync_to_async(self._add_and_get)(key, _computed(default), timeout, version)

    aset_many = _in_thread("set_many")
    adelete_many = _in_thread("delete_many")
    aincr = _in_thread("incr")
    aincr_version = _in_thread("incr_version")

    def _from_copies(self, keys: Iterable[str], version: Any, operation: str = "get") -> dict[str, Any] | None:
        if (bodies := self._copies(keys, version, operation)) is not None:
            try:  # `suppress` would slow a near hit down.
                return {key: decoded(body) for key, body in bodies.items()}
            except SynchronousOnlyOperation:  # Unpickling has queried the database.
                return None
        return None

    def _copies(self, keys: Iterable[str], version: Any, operation: str = "get") -> dict[str, bytes] | None:
        """Return the values that exist, if the near cache knows all keys. A thread would cost far more than such a hit.

        The application's own key function or subclass stays in the thread, where it may find its tenant, for example.
        """
        near = self._client._operations.near  # noqa: SLF001
        if near is None or self.key_func is not default_key_func or type(self) is not ZephyrCache:
            return None
        bodies, names = {}, {}
        for key in keys:
            if (copy := near.find_key(name := self._stored_key(key, version))) is None:
                return None
            names[key] = name
            if copy.body is not None:
                bodies[key] = copy.body
        self._client._observer.report_copies(operation, names.values(), len(bodies))  # noqa: SLF001
        return bodies

    # --- keys, and the option `ignore_exceptions` ---------------------------------------------------

    def _stored_key(self, key: str, version: Any) -> bytes:
        return stored_name(to_bytes(self.make_and_validate_key(key, version=version)), self._prefix)

    def _bypasses(self, name: bytes) -> bool:
        return self._tolerance is not None and self._tolerance.bypasses(name)

    def _read(self, operation: str, names: Sequence[bytes], call: Callable[[], Result], substitute: Result) -> Result:
        if self._tolerance is None:
            return self._insist(call)
        return self._tolerance.read(operation, names, call, substitute)

    def _attempt(self, call: Callable[[], Result], substitute: Result, writes: int = 1) -> Result:
        return self._insist(call) if self._tolerance is None else self._tolerance.attempt(call, substitute, writes)

    def _insist(self, call: Callable[[], Result]) -> Result:
        """Make a call whose failure is never ignored."""
        try:
            return call() if self._tolerance is None else self._tolerance.insist(call)
        except OUTAGES as error:
            raise as_connection_error(error) from error.__cause__


def _computed(default: Any) -> Any:
    return default() if callable(default) else default
