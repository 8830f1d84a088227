"""The decorator `cached` of both clients: memoizes a function in the cluster, through `get_or_set`."""

from __future__ import annotations

import functools
import inspect
import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import chain, combinations, islice
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypedDict, TypeVar, overload

from zephyr.client._hooks import Observer, with_near_hits
from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._memoize.argument_classes import ArgumentClasses
from zephyr.client._memoize.argument_types import ArgumentTypes
from zephyr.client._memoize.definitions import FirstArgument, signature_of
from zephyr.client._memoize.keys import call_key, function_name, shortened
from zephyr.client._memoize.policy import Policy, Serializer
from zephyr.client._typed.records import ATOMS
from zephyr.client._typed.serializer import TypedJson
from zephyr.client.messages import Stats
from zephyr.client.operations import Key, Ttl, to_bytes

if TYPE_CHECKING:
    from zephyr.client._near.cache import NearCache
    from zephyr.client._near.calls import NearCalls

READINGS_MAX = 64
"""The ways to read one `invalidate` that are tried. That is all of them for six ignored parameters."""

Arguments = ParamSpec("Arguments")
Rest = ParamSpec("Rest")
Owner = TypeVar("Owner")
Owner_contra = TypeVar("Owner_contra", contravariant=True)
Result_co = TypeVar("Result_co", covariant=True)
Done_co = TypeVar("Done_co", covariant=True)
_GetOrSet = Callable[[Key, Callable[[], Any], Policy, Stats], Any]
_Find = Callable[[tuple[Any, ...], dict[str, Any]], tuple[bytes, Callable[[], Any] | None]]


class _TakesFirst(Protocol[Owner_contra, Rest, Result_co]):
    """A callable with a typed first argument. As the type of `self`, only a protocol suits both mypy and pyright."""

    def __call__(self, owner: Owner_contra, /, *args: Rest.args, **kwargs: Rest.kwargs) -> Result_co: ...


class CachedMethod(Protocol[Owner_contra, Rest, Result_co, Done_co]):
    """A `CachedFunction` that is bound to an instance or class. `invalidate` and `key` remain unbound."""

    __name__: str

    def __call__(self, *args: Rest.args, **kwargs: Rest.kwargs) -> Result_co:
        """Return the cached result, or compute it."""

    def invalidate(self, owner: Owner_contra, /, *args: Rest.args, **kwargs: Rest.kwargs) -> Done_co:
        """See `CachedFunction.invalidate`."""

    def key(self, owner: Owner_contra, /, *args: Rest.args, **kwargs: Rest.kwargs) -> bytes:
        """Return the key of a call."""

    def stats(self) -> Stats:
        """Return the counts of this process."""


class CachedFunction(Protocol[Arguments, Result_co, Done_co]):
    """What the decorator `cached` returns. For a method, `invalidate` and `key` take the instance first."""

    __name__: str

    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result_co:
        """Return the cached result, or compute it."""

    def invalidate(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Done_co:
        """Remove the result of a call, and keep any computation that has begun from storing one. Raises ClientError."""

    def key(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> bytes:
        """Return the key of a call."""

    def stats(self) -> Stats:
        """Return the counts of this process."""

    # Type checkers show a descriptor neither `classmethod` nor `staticmethod`, so the first parameter's type decides.
    @overload
    def __get__(
        self: _TakesFirst[type[Owner], Rest, Result_co], instance: Owner | None, owner: type[Owner], /
    ) -> CachedMethod[type[Owner], Rest, Result_co, Done_co]: ...
    @overload
    def __get__(self, instance: None, owner: type, /) -> CachedFunction[Arguments, Result_co, Done_co]: ...
    @overload
    def __get__(
        self: _TakesFirst[Owner, Rest, Result_co], instance: Owner, owner: type, /
    ) -> CachedMethod[Owner, Rest, Result_co, Done_co]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> CachedFunction[Arguments, Result_co, Done_co]: ...


class CachedArguments(TypedDict, total=False):
    """The keyword arguments of `cached`."""

    ttl: Ttl
    """How long a result is fresh. By default, it does not expire."""
    stale: Ttl
    """For how much longer it is served while one caller refreshes it. A refresh that takes longer stores nothing."""
    stale_if_error: bool
    """If a refresh raises, log a warning and return the stale result. Nobody tries again for one `lease`."""
    lease: Ttl
    """When another caller takes over from one that has died or is slow, after 10 s by default. After an exception, that
    happens at once. A slow caller can still store its result for another 300 s."""
    serializer: Serializer
    """Any object with `dumps` and `loads`, by default `json`. Pass `pickle` only if you trust everyone who can write to
    the cache, because a pickle can run code in your process."""
    typed: bool
    """Convert results to the type of the return annotation, with pydantic 2.11 or later, or else with msgspec. A result
    that this would change is returned uncached, with a warning. Examples are a key that the model lacks, a `SecretStr`,
    an instance of a subclass, or a time in a zone such as `Europe/Berlin`. A result that cannot be converted raises
    `TypeError`, and a stored value that does not fit is a miss. A database row fills a `NamedTuple` by position, so
    name the columns like its fields."""
    key: Callable[..., Key] | None
    """A function of the same arguments that returns the key. You need it for a lambda, a closure, and a class from a
    factory, because a generated key knows only their names."""
    ignore: str | Iterable[str]
    """The names of arguments that are no part of the key."""
    near: bool | Key
    """Keep results in the near cache. With `key`, pass the prefix of those keys in place of `True`."""
    shared: bool
    """With `near`, give all callers the same object, which they must not change."""


class CachedOptions:
    """The checked arguments of `cached`."""

    def __init__(
        self,
        policy: Policy,
        key: Callable[..., Key] | None,
        ignore: str | Iterable[str],
        *,
        typed: bool,
        near: bool | Key = False,
        shared: bool = False,
    ) -> None:
        """Raises TypeError or ValueError."""
        if key is not None and not callable(key):
            raise TypeError("key is a function that takes the same arguments, and returns the key")
        names = ignore.replace(",", " ").split() if isinstance(ignore, str) else list(ignore or ())
        if not all(isinstance(name, str) for name in names):
            raise TypeError('ignore takes the names of parameters, such as ["session", "request"]')
        if names and key is not None:
            raise ValueError("give either key or ignore: a key function leaves out what it does not use")
        if not isinstance(typed, bool):
            raise TypeError("typed is True or False, and the type is the function's return annotation")
        if typed and policy.serializer is not json:
            raise ValueError("give either typed or serializer")
        self.policy, self.key, self.ignored, self.is_typed = policy, key, frozenset(names), typed
        if not isinstance(near, bool | Key):
            raise TypeError('near is True, or with key the prefix of its keys, such as near="shop:"')
        if near is True and key is not None:
            raise ValueError('with key, near names the prefix of its keys, such as near="shop:"')
        if not isinstance(shared, bool):
            raise TypeError("shared is True or False")
        if shared and near is False:
            raise ValueError("shared needs near, because only the callers of one copy can share an object")
        self.near, self.is_shared = near, shared

    def near_prefix(self, name: str) -> bytes:
        """Return what all keys of a function with `near` begin with. Raises ValueError."""
        own = to_bytes(f"{name}(")
        prefix = own if isinstance(self.near, bool) else to_bytes(self.near)
        if self.key is None and not own.startswith(prefix):
            raise ValueError(f"without key, all keys begin with {name}( and not with {self.near!r}: pass near=True")
        return prefix


class Decorator:
    """Wraps the cached functions of one client, and ensures that no two of them share a name."""

    def __init__(self, near_cache: Callable[[], NearCache], observer: Observer, *, is_async: bool) -> None:
        self._near_cache = near_cache
        self._observer = observer
        self._is_async = is_async
        self._functions: dict[str, tuple[Callable[..., object], object]] = {}
        """Name -> the function, and the `_run_of` its module."""
        self._classes: defaultdict[str, ArgumentClasses] = defaultdict(ArgumentClasses)
        """By the name of a function, which may be defined many times."""

    def wrap(
        self,
        function: Callable[..., Any],
        options: CachedOptions,
        get_or_set: _GetOrSet,
        delete: Callable[[Key], Any],
    ) -> Any:
        """Return a real function, so that frameworks can inspect it. Raises TypeError or ValueError."""
        self._check(function)
        name = getattr(function, "__qualname__", "the function") if options.key else self._name(function)
        keys, stats, policy = _Keys(function, name, options, self._classes[name]), Stats(), options.policy
        serializer = TypedJson(function, name) if options.is_typed else policy.serializer
        policy = policy.for_function(name, serializer, takes_copies=options.near is not False)

        def blocking(*args: Any, **kwargs: Any) -> Any:
            return get_or_set(keys.of_call(args, kwargs), lambda: function(*args, **kwargs), policy, stats)

        async def awaitable(*args: Any, **kwargs: Any) -> Any:
            return await blocking(*args, **kwargs)

        call: Callable[..., Any] = awaitable if self._is_async else blocking
        if options.near is not False:
            find = self._observer.reporting(name, self._near_calls(name, keys, options, policy).find)
            call = (_near_awaitable if self._is_async else _near_blocking)(find, function, get_or_set, policy, stats)

        def delete_each(named: list[bytes]) -> None:
            for key in named:
                delete(key)

        async def await_each(named: list[bytes]) -> None:
            for key in named:
                await delete(key)

        remove = await_each if self._is_async else delete_each
        cached = functools.wraps(function)(call)
        vars(cached).update(
            key=keys.named,
            invalidate=lambda *args, **kwargs: remove(keys.to_invalidate(args, kwargs)),
            stats=lambda: with_near_hits(stats),
        )
        self._observer.include(cached, stats)
        return cached

    def _check(self, function: object) -> None:
        if isinstance(function, classmethod | property):
            raise TypeError(f"put @{type(function).__name__} above cached, and not below it")
        if not callable(function):
            raise TypeError("cached takes a function, and its options by name, as in @cache.cached(ttl=60)")
        if inspect.iscoroutinefunction(function) != self._is_async:
            raise TypeError("Client caches plain functions, and AsyncClient those with async def")

    def _near_calls(self, name: str, keys: _Keys, options: CachedOptions, policy: Policy) -> NearCalls:
        from zephyr.client._near.calls import NearCalls  # noqa: PLC0415

        prefix, is_shared = options.near_prefix(name), options.is_shared
        return NearCalls(self._near_cache(), prefix, keys.of_call, policy, is_shared=is_shared, remembers=keys.is_pure)

    def _name(self, function: Callable[..., object]) -> str:
        name, run = function_name(function), _run_of(function)
        earlier, earlier_run = self._functions.get(name, (function, run))
        if earlier_run == run and not _is_same(earlier, function):
            raise ValueError(f"another cached function is called {name}, and would share its keys: give cached a key=")
        self._functions[name] = function, run
        return name


def _near_blocking(
    find: _Find, function: Callable[..., Any], get_or_set: _GetOrSet, policy: Policy, stats: Stats
) -> Callable[..., Any]:
    def blocking(*args: Any, **kwargs: Any) -> Any:
        key, make = find(args, kwargs)
        if make is None:
            return get_or_set(key, functools.partial(function, *args, **kwargs), policy, stats)
        stats.near_hits += 1
        return make()

    return blocking


def _near_awaitable(
    find: _Find, function: Callable[..., Any], get_or_set: _GetOrSet, policy: Policy, stats: Stats
) -> Callable[..., Any]:
    async def awaitable(*args: Any, **kwargs: Any) -> Any:
        key, make = find(args, kwargs)
        if make is None:
            return await get_or_set(key, functools.partial(function, *args, **kwargs), policy, stats)
        stats.near_hits += 1
        return make()

    return awaitable


class _Keys:
    """Derives cache keys from the arguments of one function."""

    def __init__(
        self, function: Callable[..., object], name: str, options: CachedOptions, classes: ArgumentClasses
    ) -> None:
        self._function, self._name, self._key, self._ignored = function, name, options.key, options.ignored
        self._met_classes = classes
        self._signature = signature_of(function)
        self._first_argument = FirstArgument(function, self._signature, has_key=bool(self._key), ignored=self._ignored)
        parameters = self._signature.parameters.values()
        self._parameters = list(self._signature.parameters)
        self._is_plain = all(item.kind <= item.POSITIONAL_OR_KEYWORD for item in parameters)
        self._keywords = next((item.name for item in parameters if item.kind is item.VAR_KEYWORD), "")
        """The name of `**kwargs`."""
        if not self._keywords and (unknown := sorted(self._ignored.difference(self._parameters))):
            raise ValueError(f"ignore names {unknown[0]!r}, but {name} has only: {', '.join(self._parameters)}")
        positional = [item.name for item in parameters if item.kind <= item.POSITIONAL_OR_KEYWORD]
        self._ignored_positions = [index for index, name in enumerate(positional) if name in self._ignored]
        may_be_shifted = self._key and hasattr(function, "__wrapped__")  # Another decorator may supply an argument.
        checked = [] if may_be_shifted else [item for item in parameters if item.name not in self._ignored]
        self._types = ArgumentTypes(function, name, checked)
        self._classes = list(map(self._types.classes_of, self._parameters))

    @property
    def is_pure(self) -> bool:
        """Whether a key depends on all arguments, and on nothing else. A key function or a default may change."""
        defaults = [item.default for item in self._signature.parameters.values() if item.default is not item.empty]
        return not (self._key or self._ignored) and all(type(item) in (*ATOMS, float) for item in defaults)

    def of_call(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], *, warns: bool = True, is_call: bool = True
    ) -> bytes:
        """Return the key of a call. Unless it `is_call`, any class is accepted. Raises TypeError."""
        key, classes = self._key, self._met_classes if is_call else None
        if self._is_plain and not kwargs and len(args) == len(self._parameters):  # Binding takes a tenth of a hit.
            if warns and not all(map(isinstance, args, self._classes)):
                self._types.check(dict(zip(self._parameters, args, strict=True)))
            if key:
                return shortened(to_bytes(key(*args)))
            return self._of_arguments(dict(zip(self._parameters, args, strict=True)), classes)
        try:
            call = (self._signature.bind_partial if self._ignored else self._signature.bind)(*args, **kwargs)
        except TypeError:
            if key is None or not hasattr(self._function, "__wrapped__"):
                raise
            return shortened(to_bytes(key(*args, **kwargs)))  # Another decorator supplies an argument.
        if warns:
            self._types.check(call.arguments)
        call.apply_defaults()
        if key:
            return shortened(to_bytes(key(*call.args, **call.kwargs)))
        return self._of_arguments(call.arguments, classes)

    def _of_arguments(self, arguments: dict[str, Any], classes: ArgumentClasses | None) -> bytes:
        """Return the key for arguments by name. Only ignored arguments may be missing."""
        if ignored := self._ignored:
            if missing := [name for name in self._parameters if name not in arguments and name not in ignored]:
                raise TypeError(f"missing a required argument: {missing[0]!r}")
            arguments = {name: value for name, value in arguments.items() if name not in ignored}
            if keywords := arguments.get(self._keywords):
                arguments[self._keywords] = {name: value for name, value in keywords.items() if name not in ignored}
        return call_key(self._name, arguments, classes)

    def named(self, /, *args: Any, **kwargs: Any) -> bytes:
        """Return the key for the arguments of `key`. Raises TypeError."""
        return bytes(self.of_call(self._first_argument.checked(args, kwargs), kwargs, is_call=False))

    def to_invalidate(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[bytes]:
        """Return each key that the arguments of `invalidate` can mean. Raises TypeError.

        If `orders(database, page=1)` ignores its database, the 2 in `invalidate(2)` may be either parameter.
        """
        args = self._first_argument.checked(args, kwargs)
        first = 1 if args and self._first_argument.is_owner(args[0]) else 0
        positions = [position for position in self._ignored_positions if position >= first]
        omissions = chain.from_iterable(combinations(positions, count) for count in range(len(positions), 0, -1))
        keywords = {name: value for name, value in kwargs.items() if name not in self._ignored}
        others = []
        for omitted in islice(omissions, READINGS_MAX):
            filled = list(args)
            for position in omitted:
                if position < len(filled):
                    filled.insert(position, None)
            if len(filled) > len(args):
                key_of = functools.partial(self.of_call, tuple(filled), keywords, warns=False, is_call=False)
                try:
                    others.append(key_of())
                except Exception as error:  # noqa: BLE001  # No call can have had these arguments.
                    raise_unless_repeated(error, key_of)
        return list(dict.fromkeys(map(bytes, [self.of_call(args, kwargs, warns=not others, is_call=False), *others])))


def _run_of(function: Callable[..., object]) -> object:
    """Identify the execution that defined a function. It changes with a module's reload or a notebook cell's edit."""
    inner = inspect.unwrap(function)
    spec = inner.__globals__.get("__spec__")
    return inner.__code__.co_filename, id(spec), spec  # Specs compare equal. The reference prevents id reuse.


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
