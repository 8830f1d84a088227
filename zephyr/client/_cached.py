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
        self._functions: dict[str, tuple[Callable[..., object], object]] = {}
        """Name -> the function, and the `_run_of` its module."""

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
        keys, stats = _Keys(function, "" if key else self._name(function), key), Stats()

        def blocking(*args: Any, **kwargs: Any) -> Any:
            return get_or_set(keys.of_call(args, kwargs), lambda: function(*args, **kwargs), policy, stats)

        async def awaitable(*args: Any, **kwargs: Any) -> Any:
            return await blocking(*args, **kwargs)

        cached = functools.wraps(function)(awaitable if self._is_async else blocking)
        vars(cached).update(
            key=keys.named,
            invalidate=lambda *args, **kwargs: delete(keys.named(*args, **kwargs)),
            stats=lambda: dataclasses.replace(stats),
        )
        return cached

    def _name(self, function: Callable[..., object]) -> str:
        name, run = function_name(function), _run_of(function)
        earlier, earlier_run = self._functions.get(name, (function, run))
        if earlier_run == run and not _is_same(earlier, function):
            raise ValueError(f"another cached function is called {name}, and would share its keys: give cached a key=")
        self._functions[name] = function, run
        return name


class _Keys:
    """The keys of one function's calls."""

    def __init__(self, function: Callable[..., object], name: str, key: Callable[..., Key] | None) -> None:
        self._function, self._name, self._key = function, name, key
        self._signature = inspect.signature(function)
        self._parameters = list(self._signature.parameters)
        self._is_plain = all(item.kind <= item.POSITIONAL_OR_KEYWORD for item in self._signature.parameters.values())

    def of_call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Raises TypeError."""
        key = self._key
        if self._is_plain and not kwargs and len(args) == len(self._parameters):  # Binding takes a tenth of a hit.
            text = key(*args) if key else call_key(self._name, dict(zip(self._parameters, args, strict=True)))
            return shortened(to_bytes(text))
        try:
            call = self._signature.bind(*args, **kwargs)
        except TypeError:
            if key is None or not hasattr(self._function, "__wrapped__"):
                raise
            return shortened(to_bytes(key(*args, **kwargs)))  # Another decorator supplies an argument.
        call.apply_defaults()
        return shortened(to_bytes(key(*call.args, **call.kwargs) if key else call_key(self._name, call.arguments)))

    def named(self, /, *args: Any, **kwargs: Any) -> bytes:
        """`shop.report.invalidate(42)` gets no instance, and with defaults would silently name another key."""
        name = getattr(self._function, "__qualname__", "")
        owner = name.rpartition(".")[0]
        is_method = self._parameters[:1] == ["self"] and owner and not owner.endswith("<locals>")
        if is_method and args and args[0] is not None and owner not in [k.__qualname__ for k in type(args[0]).__mro__]:
            raise TypeError(f"{name} is a method, so pass its instance first")
        return self.of_call(args, kwargs)


def _run_of(function: Callable[..., object]) -> object:
    """Return what differs once a module is reloaded or a notebook's cell is edited, which replaces its functions."""
    inner = inspect.unwrap(function)
    spec = inner.__globals__.get("__spec__")
    return inner.__code__.co_filename, id(spec), spec  # Specs compare equal. Keeping one keeps its id its own.


def _is_same(first: object, second: object) -> bool:
    """Tell whether both are one function, perhaps defined twice with the same captured values."""
    if first is second:
        return True
    if not (inspect.isfunction(first) and inspect.isfunction(second)):
        return type(first) in (str, bytes, int) and type(first) is type(second) and first == second
    try:
        cells = zip(first.__closure__ or (), second.__closure__ or (), strict=False)
        return first.__code__ == second.__code__ and all(_is_same(a.cell_contents, b.cell_contents) for a, b in cells)
    except (ValueError, RecursionError):  # A variable has no value yet, or a function has captured itself.
        return False
