"""A cache backend for Django (docs/web-application.md#django). Nothing else in the client imports Django.

Keys and values are stored as Django's own Redis backend stores them, so the two can share a cluster: an integer of
64 bits as its digits, which a node can increment, and all else as a pickle.

Every stored key begins with `KEY_PREFIX` and a colon, whatever the key function returns. That prefix is what `clear`
removes, and what a near cache follows.

Only `get`, `get_many`, `has_key` and the first read of `get_or_set` take near copies. A read that a write depends on
goes through `get_entry`, which always asks the cluster.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import operator
import pickle
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache, default_key_func
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation

from zephyr.client._django_settings import shared_client
from zephyr.client._near.process import Computation
from zephyr.client._policy import DURATION_MAX_S, DURATION_MIN_S
from zephyr.client.errors import ConditionFailedError, OutcomeUnknownError, RejectedError, UnavailableError
from zephyr.client.locks import SLEEP_S, Lock
from zephyr.client.messages import Stats
from zephyr.client.operations import BATCH_OPERATIONS_MAX

__all__ = ["ZephyrCache"]

KEY_BYTES_MAX = 1024
"""Longer keys end in a digest. A node takes more, but proxies limit the length of a URL."""
PREFIX_BYTES_MAX = 512
FOREIGN = b"~"
"""Follows the prefix if the key function has not put that in front. No two keys are then stored as one."""
COUNTERS = range(-(1 << 63), 1 << 63)
NOT_A_COUNTER, TOO_MANY_FLUSHES = 409, 429
TOO_LARGE = (413, 507)
COLLECTIONS: tuple[type, ...] = (list, tuple, set, frozenset, dict, type({}.keys()))
"""What can be read on the event loop, and twice, unlike a queryset or a generator."""
_DIGEST_BYTES = 64
assert PREFIX_BYTES_MAX + _DIGEST_BYTES < KEY_BYTES_MAX
_MISSING = object()

log = logging.getLogger(__package__)


def _in_thread(name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Return the async form of a method. It runs in the request's thread, because pickling a queryset evaluates it."""

    async def method(self: ZephyrCache, /, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*args, **kwargs)

    method.__name__ = method.__qualname__ = f"a{name}"
    method.__doc__ = f"See `{name}`."
    return method


class ZephyrCache(BaseCache):  # type: ignore[misc]  # Django has no types
    """The `BACKEND` of an alias. Its `close` does nothing: Django calls it after each request, on a shared client."""

    def __init__(self, location: str | Iterable[str] | None, params: Mapping[str, Any]) -> None:
        """Raises ImproperlyConfigured. Nothing is sent yet."""
        options = params.get("OPTIONS") or {}
        super().__init__({**params, "OPTIONS": {}})
        self._prefix = _prefix_of(params)
        try:
            if len(self._prefix) > PREFIX_BYTES_MAX:
                raise ValueError(f"KEY_PREFIX must be shorter than {PREFIX_BYTES_MAX} bytes")  # noqa: TRY301
            self._client = shared_client(location, options, self._prefix)
        except ValueError as error:
            raise ImproperlyConfigured(f"A ZephyrCache in CACHES cannot be used: {error}") from None
        self._can_flush = not options.get("database")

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
        data = self._client.get(self._stored_key(key, version))
        return default if data is None else _decoded(data)

    def get_many(self, keys: Iterable[str], version: Any = None) -> dict[str, Any]:
        """Return the values of those keys that exist."""
        stored = {key: self._stored_key(key, version) for key in keys}
        found = self._client.get_many(stored.values())
        return {key: _decoded(found[name]) for key, name in stored.items() if name in found}

    def has_key(self, key: str, version: Any = None) -> bool:
        """Return whether a key exists."""
        return self._client.get(self._stored_key(key, version)) is not None

    def get_or_set(self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> Any:
        """Return a value. On a miss, add `default` or what it returns. Of several callers, the first wins."""
        value = self.get(key, _MISSING, version)
        if value is not _MISSING:
            return value
        with Computation():  # Storing belongs to it, because pickling a queryset evaluates it.
            return self._add_and_get(key, _computed(default), timeout, version)

    def _add_and_get(self, key: str, value: Any, timeout: Any, version: Any) -> Any:
        try:
            self.add(key, value, timeout=timeout, version=version)
        except RejectedError as error:
            if error.status not in TOO_LARGE:
                raise
            log.warning("the result for %.200r is not cached: %r", key, str(error))
        return self._get_exactly(key, value, version)

    def _get_exactly(self, key: str, default: Any, version: Any) -> Any:
        entry = self._client.get_entry(self._stored_key(key, version))
        return default if entry is None else _decoded(entry.value)

    # --- writing ------------------------------------------------------------------------------------

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> None:
        """Store a value. If it is too large, delete the old one and raise RejectedError."""
        self._put(self._stored_key(key, version), _encoded(value), self.get_backend_timeout(timeout))

    def set_many(self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> list[str]:
        """Store several values. Return the keys of those that are too large, whose old values are deleted."""
        stored = {key: self._stored_key(key, version) for key in data}
        values = {stored[key]: _encoded(value) for key, value in data.items()}
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self._client.delete_many(values)
            return []
        if _fits(partial(self._client.set_many, values, ttl=ttl)):
            return []
        return [key for key, name in stored.items() if not _fits(partial(self._put, name, values[name], ttl))]

    def _put(self, name: bytes, data: bytes, ttl: float | None) -> None:
        if ttl == 0:
            self._client.delete(name)
            return
        try:
            self._client.set(name, data, ttl=ttl)
        except RejectedError as error:
            if error.status in TOO_LARGE:
                self._client.delete(name)
            raise

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        """Store a value unless the key exists. Return whether it was stored. Only one of several callers can win."""
        name, data = self._stored_key(key, version), _encoded(value)
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return self._client.get_entry(name) is None
        return self._client.add(name, data, ttl=ttl) is not None

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: Any = None) -> bool:
        """Give a value a new timeout. Return whether the key exists."""
        name, ttl = self._stored_key(key, version), self.get_backend_timeout(timeout)
        return self._remove(name) if ttl == 0 else self._client.expire(name, ttl)

    def incr(self, key: str, delta: int = 1, version: Any = None) -> int:
        """Add to an integer atomically, and keep its timeout. Raises ValueError only if the key is missing."""
        name, step = self._stored_key(key, version), operator.index(delta)
        if step not in COUNTERS:
            raise OverflowError("the step of a counter is an integer of 64 bits")
        try:
            return self._client.incr(name, step, if_match="*")
        except ConditionFailedError:
            raise ValueError(f"Key '{key}' not found") from None
        except RejectedError as error:
            if error.status != NOT_A_COUNTER:
                raise
        if type(self._get_exactly(key, None, version)) is int:
            raise OverflowError(f"the counter {key!r} and its sum must be integers of 64 bits")
        raise TypeError(f"the value of {key!r} is not an int")

    def incr_version(self, key: str, delta: int = 1, version: Any = None) -> int:
        """Move a value to another version, with the default timeout. Raises ValueError if the key is missing."""
        old: int = self.version if version is None else version
        if (value := self._get_exactly(key, _MISSING, old)) is _MISSING:
            raise ValueError(f"Key '{key}' not found")
        self.set(key, value, version=old + delta)
        if delta:
            self.delete(key, version=old)
        return old + delta

    # --- removing -----------------------------------------------------------------------------------

    def delete(self, key: str, version: Any = None) -> bool:
        """Delete a key, and return whether it existed."""
        return self._remove(self._stored_key(key, version))

    def _remove(self, name: bytes) -> bool:
        """Only a conditional deletion tells whether there was a value. Unless it succeeds, a plain one follows.

        That one is retried at other nodes, and also removes a value that only some replica still has.
        """
        try:
            self._client.delete(name, if_match="*")
        except (ConditionFailedError, OutcomeUnknownError) as error:
            self._client.delete(name)
            return isinstance(error, OutcomeUnknownError)
        return True

    def delete_many(self, keys: Iterable[str], version: Any = None) -> None:
        """Delete several keys."""
        self._client.delete_many([self._stored_key(key, version) for key in keys])

    def clear(self) -> None:
        """Remove the keys under this `KEY_PREFIX`, in all versions, except for those of other aliases within it."""
        spared = self._inner_prefixes()
        if self._can_flush and not spared and self._try_flush():
            return
        names = (name for name in self._client.scan(self._prefix) if not name.startswith(spared))
        while batch := list(islice(names, BATCH_OPERATIONS_MAX)):
            self._client.delete_many(batch)

    def _try_flush(self) -> bool:
        """A cluster refuses a flush while etcd is unavailable, and beyond its limit of prefixes."""
        try:
            self._client.flush(self._prefix)
        except (UnavailableError, RejectedError) as error:
            if error.status not in (TOO_MANY_FLUSHES, 503):
                raise
            return False
        return True

    def _inner_prefixes(self) -> tuple[bytes, ...]:
        """Return the prefixes of other aliases that begin with this one's, as `shop:sessions:` does with `shop:`."""
        prefixes = map(_prefix_of, settings.CACHES.values() if settings.configured else ())
        own = b"%b%b:" % (self._prefix, _to_bytes(str(self.version)))
        return tuple(other for other in prefixes if other.startswith(self._prefix) and not own.startswith(other))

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
        from zephyr.client._django_lock import DjangoLock  # noqa: PLC0415  # it imports redis-py

        waiting: dict[str, Any] = {"sleep": sleep, "blocking": blocking, "blocking_timeout": blocking_timeout}
        return DjangoLock(self._client, self._stored_key(key, version), timeout, thread_local=thread_local, **waiting)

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
            with contextlib.suppress(SynchronousOnlyOperation):  # Unpickling has queried the database.
                return {key: _decoded(body) for key, body in bodies.items()}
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

    # --- keys ---------------------------------------------------------------------------------------

    def _stored_key(self, key: str, version: Any) -> bytes:
        name, prefix = _to_bytes(self.make_and_validate_key(key, version=version)), self._prefix
        if not name.startswith(prefix) or name.startswith(FOREIGN, len(prefix)):
            name = prefix + FOREIGN + name
        if len(name) < KEY_BYTES_MAX:
            return name
        return name[: KEY_BYTES_MAX - _DIGEST_BYTES] + hashlib.sha256(name).hexdigest().encode()


def _prefix_of(params: Mapping[str, Any]) -> bytes:
    return _to_bytes(f"{params.get('KEY_PREFIX', '')}:")


def _to_bytes(text: str) -> bytes:
    """A key that comes from a request's JSON can hold half of a surrogate pair."""
    return text.encode(errors="surrogatepass")


def _encoded(value: object) -> bytes:
    """A bool or an enum is an instance of int too, but must come back as it was."""
    return b"%d" % value if type(value) is int and value in COUNTERS else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _decoded(data: bytes) -> Any:
    return int(data) if data.removeprefix(b"-").isdigit() else pickle.loads(data)  # noqa: S301  # as all backends do


def _computed(default: Any) -> Any:
    return default() if callable(default) else default


def _fits(write: Callable[[], object]) -> bool:
    """Write, and return False if a value is too large for the cluster."""
    try:
        write()
    except RejectedError as error:
        if error.status not in TOO_LARGE:
            raise
        return False
    return True
