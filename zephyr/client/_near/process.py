"""What all clients of a process owe its near caches, even those that have none: news of writes and of computations."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Generator, Iterable
from contextvars import ContextVar
from typing import Any, Protocol, TypeVar
from urllib.parse import unquote_to_bytes

Step = TypeVar("Step")
Result = TypeVar("Result")


class Cache(Protocol):
    """A near cache, as other clients see it."""

    def forget(self, keys: Iterable[bytes] | None) -> None:
        """Drop some copies or all, with the reads that are under way."""

    def close(self) -> None:
        """End the stream. The next call opens another."""


_CACHES: list[weakref.ref[Cache]] = []


def register(cache: Cache) -> None:
    """Tell a near cache of all writes, for as long as it lives."""
    _CACHES.append(weakref.ref(cache, _CACHES.remove))


def caches() -> list[Cache]:
    """Return the near caches of this process."""
    return [cache for reference in _CACHES.copy() if (cache := reference()) is not None]


def writing(
    steps: Generator[Step, Any, Result], target: str, batch: Iterable[bytes] | None
) -> Generator[Step, Any, Result]:
    """Run a write, and drop its keys from all near caches when it ends, in whatever way. `batch` lists its keys."""
    try:
        return (yield from steps)
    finally:
        if _CACHES:
            keys = _keys_of(target) if batch is None else list(batch)
            for cache in caches():
                cache.forget(keys)


def _keys_of(target: str) -> list[bytes] | None:
    """Return None for a flush, and for a batch that was sent with `request`."""
    path = target.partition("?")[0]
    if path.startswith("/kv/") and path != "/kv/":
        return [unquote_to_bytes(path.removeprefix("/kv/"))]
    return None if path.startswith(("/kv", "/batch")) else []


class Computation:
    """A block that computes a result for the cluster. It takes no copies, or their staleness would last a whole TTL.

    Tasks that it starts inherit the ban, but only until the block ends.
    """

    __slots__ = ("_token", "is_running")

    def __enter__(self) -> None:
        self.is_running = True
        self._token = COMPUTATIONS.set((*[outer for outer in COMPUTATIONS.get() if outer.is_running], self))

    def __exit__(self, *_error: object) -> None:
        self.is_running = False
        with contextlib.suppress(ValueError):  # An abandoned coroutine is closed in another context.
            COMPUTATIONS.reset(self._token)
        del self._token  # It refers to earlier computations, which a task that goes on would keep alive.


COMPUTATIONS: ContextVar[tuple[Computation, ...]] = ContextVar("computations", default=())
"""The computations that the running code is part of, or was started by."""
