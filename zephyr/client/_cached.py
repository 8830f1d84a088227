"""The decorator `cached` of both clients."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from zephyr.client._keys import call_key, function_name, shortened
from zephyr.client._policy import Policy
from zephyr.client.messages import Stats
from zephyr.client.operations import Key, to_bytes

Arguments = ParamSpec("Arguments")
Result_co = TypeVar("Result_co", covariant=True)
Done_co = TypeVar("Done_co", covariant=True)


class CachedFunction(Protocol[Arguments, Result_co, Done_co]):
    """A function under `cached`."""

    __name__: str

    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result_co:
        """Return the cached result, or compute it."""

    def invalidate(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Done_co:
        """Remove the result of a call, and keep any computation that has begun from storing one. Raises ClientError."""

    def key(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> bytes:
        """Return the key of a call."""

    def stats(self) -> Stats:
        """Return the counts of this process."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> CachedFunction[Arguments, Result_co, Done_co]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> CachedFunction[..., Result_co, Done_co]: ...


class Decorator:
    """Makes the cached functions of one client, and sees to it that no two of them share a name."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async
        self._functions: dict[str, Callable[..., object]] = {}

    def wrap(
        self,
        function: Callable[..., Any],
        key: Callable[..., Key] | None,
        policy: Policy,
        get_or_set: Callable[[Key, Callable[[], Any], Policy, Stats], Any],
        delete: Callable[[Key], Any],
    ) -> Any:
        """Return a real function, so that frameworks can inspect it. Raises TypeError or ValueError."""
        if inspect.iscoroutinefunction(function) != self._is_async:
            raise TypeError("Client caches plain functions, and AsyncClient those with async def")
        if key is not None and not callable(key):
            raise TypeError("key is a function that takes the same arguments, and returns the key")
        name, signature, stats = "" if key else self._name(function), inspect.signature(function), Stats()
        names = list(signature.parameters)
        is_plain = all(item.kind <= item.POSITIONAL_OR_KEYWORD for item in signature.parameters.values())

        def key_of(*args: Any, **kwargs: Any) -> bytes:
            if is_plain and not kwargs and len(args) == len(names):  # Binding would take a tenth of a hit.
                return shortened(to_bytes(key(*args) if key else call_key(name, dict(zip(names, args, strict=True)))))
            call = signature.bind(*args, **kwargs)
            call.apply_defaults()
            return shortened(to_bytes(key(*call.args, **call.kwargs) if key else call_key(name, call.arguments)))

        def blocking(*args: Any, **kwargs: Any) -> Any:
            return get_or_set(key_of(*args, **kwargs), lambda: function(*args, **kwargs), policy, stats)

        async def awaitable(*args: Any, **kwargs: Any) -> Any:
            return await blocking(*args, **kwargs)

        cached = functools.wraps(function)(awaitable if self._is_async else blocking)
        vars(cached).update(
            key=key_of,
            invalidate=lambda *args, **kwargs: delete(key_of(*args, **kwargs)),
            stats=lambda: dataclasses.replace(stats),
        )
        return cached

    def _name(self, function: Callable[..., object]) -> str:
        name = function_name(function)
        if not _is_same(self._functions.setdefault(name, function), function):
            raise ValueError(f"another cached function is called {name}, and would share its keys: give cached a key=")
        return name


def _is_same(first: Callable[..., object], second: Callable[..., object]) -> bool:
    """Tell whether both are one function, perhaps defined again, as when a module is reloaded. Closures may differ."""
    if first is second:
        return True
    if not (inspect.isfunction(first) and inspect.isfunction(second)):
        return False
    return first.__closure__ is None and first.__code__ == second.__code__
