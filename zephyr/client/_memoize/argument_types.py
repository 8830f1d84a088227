"""Warns of an argument that contradicts a simple annotation: `invalidate(1)` does not reach the result for `"1"`."""

from __future__ import annotations

import contextlib
import inspect
import logging
import typing
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from types import UnionType
from typing import Any

from zephyr.client._memoize.definitions import evaluated, globals_of, locals_of

_SIMPLE_MODULES = {"builtins", "datetime", "decimal", "uuid"}
_PROMOTED = {float: (float, int), complex: (complex, float, int)}
"""What type checkers accept too."""

log = logging.getLogger(__name__.partition("._")[0])


class ArgumentTypes:
    """Checks the arguments of one function, and warns once for each parameter."""

    def __init__(self, function: Callable[..., object], name: str, parameters: Iterable[inspect.Parameter]) -> None:
        """Must run while the function is being decorated."""
        self._name = name
        self._expected: dict[str, tuple[type, ...]] = {}
        self._warned: set[str] = set()
        names = globals_of(function), locals_of(function)
        for item in parameters:
            if item.annotation is not item.empty and item.kind not in (item.VAR_POSITIONAL, item.VAR_KEYWORD):
                with contextlib.suppress(Exception):  # An annotation may be any text.
                    default = () if item.default is item.empty else (type(item.default),)  # As in `page: int = None`.
                    self._expected[item.name] = _classes(evaluated(item.annotation, *names)) + default

    def classes_of(self, name: str) -> tuple[type, ...]:
        """Return the classes that fit a parameter."""
        return self._expected.get(name, (object,))

    def check(self, arguments: Mapping[str, object]) -> None:
        """Log the types of the arguments that do not fit, but never their values."""
        for name, classes in self._expected.items():
            if name in arguments and not isinstance(arguments[name], classes) and name not in self._warned:
                self._warned.add(name)
                log.warning(
                    "the argument %s of %s is annotated as %s, but got %s: convert it, or invalidate may miss its key",
                    *(name, self._name, classes[0].__name__, type(arguments[name]).__name__),
                )


def _classes(annotation: Any) -> tuple[type, ...]:
    """Return the classes that an annotation allows. One that is not simple allows `object`."""
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _classes(parts[0])
    if origin in (typing.Union, UnionType):
        return tuple(kind for part in parts for kind in _classes(part))
    if origin is typing.Literal:
        return tuple(map(type, parts))
    if hasattr(annotation, "__supertype__"):  # NewType
        return _classes(annotation.__supertype__)
    kind = origin or annotation
    is_standard = type(kind) is type and kind.__module__ in _SIMPLE_MODULES
    return _PROMOTED.get(kind, (kind,)) if is_standard or isinstance(kind, type(Enum)) else (object,)
