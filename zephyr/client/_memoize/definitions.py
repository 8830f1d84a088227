"""Introspection of a function's definition: whether it is a method, and which names its annotations can use."""

from __future__ import annotations

import inspect
import sys
import typing
from collections import ChainMap
from collections.abc import Callable, Container, Mapping
from types import FrameType
from typing import Any

_MISSING = object()


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return a signature, even if its annotations use names that are not defined yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:  # noqa: RET505 - without it, mypy calls the line unreachable
        return inspect.signature(function)


def globals_of(function: Callable[..., object]) -> dict[str, Any]:
    """Return the names of a function's module."""
    return getattr(inspect.unwrap(function), "__globals__", {})


def scopes_of(function: Callable[..., object]) -> list[Mapping[str, Any]]:
    """Return the names of the running class bodies and functions that enclose a definition, the innermost first."""
    enclosing, names = getattr(function, "__qualname__", "").split(".")[:-1], globals_of(function)
    scopes: list[Mapping[str, Any]] = []
    frame: FrameType | None = inspect.currentframe() if enclosing else None
    while frame is not None:
        if frame.f_globals is names and frame.f_code.co_name in enclosing:
            scopes.append(frame.f_locals)
        frame = frame.f_back
    return scopes


def locals_of(function: Callable[..., object]) -> dict[str, Any]:
    """Return the names of all `scopes_of` a function."""
    return dict(ChainMap(*map(dict, scopes_of(function))))


def evaluated(annotation: object, global_names: dict[str, Any], local_names: dict[str, Any]) -> Any:
    """Evaluate one annotation, since a function's others may use names that only type checkers have."""

    def holder() -> None: ...

    holder.__annotations__ = {"return": annotation}
    return typing.get_type_hints(holder, global_names, local_names, include_extras=True)["return"]


class FirstArgument:
    """Checks that `invalidate` and `key` of a method get its instance or class.

    `shop.report.invalidate(42)` gets neither. If the method has defaults, that would silently name another key.
    """

    def __init__(
        self, function: Callable[..., object], signature: inspect.Signature, *, has_key: bool, ignored: Container[str]
    ) -> None:
        """Must run while the function is being decorated. `has_key`: whether it has a key function."""
        self._has_key = has_key
        self._function, self._signature = function, signature
        self._name = getattr(function, "__qualname__", "")
        self._owner = self._name.rpartition(".")[0]
        self._parameter = next(iter(signature.parameters), "")
        self._is_ignored = self._parameter in ignored
        self._body = next((scope for scope in scopes_of(function) if scope.get("__qualname__") == self._owner), None)
        """The body of the class, which later shows whether `classmethod` or `staticmethod` has wrapped the function."""

    def checked(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Any, ...]:
        """Return the positional arguments as a call would pass them. Raises TypeError."""
        if not self._owner or self._owner.endswith("<locals>") or self._is_wrapped_by(staticmethod):
            return args
        is_of_class = self._is_wrapped_by(classmethod)
        first = args[0] if args else kwargs.get(self._parameter, _MISSING)
        if self._is_owner(type(first)):
            return (type(first), *args[1:]) if is_of_class and args else args
        takes_class = is_of_class or self._parameter == "cls"
        if takes_class and isinstance(first, type) and self._is_owner(first):
            return args
        is_ambiguous = self._fits_after_an_owner(args, kwargs)
        if self._has_key and (first is None or not (is_ambiguous or self._parameter == "self")):
            return args  # A placeholder, for a key function that does not use it.
        if takes_class or self._parameter == "self" or (is_ambiguous and self._may_take_an_instance()):
            raise TypeError(f"{self._name} is a method, so pass its {'class' if takes_class else 'instance'} first")
        return args

    def is_owner(self, value: object) -> bool:
        """Tell whether a value is the method's instance or class."""
        return self._is_owner(value if isinstance(value, type) else type(value))

    def _is_owner(self, kind: type) -> bool:
        return any(base.__qualname__ == self._owner for base in kind.__mro__)

    def _is_wrapped_by(self, kind: type) -> bool:
        inner = inspect.unwrap(self._function)
        return isinstance(self._function, kind) or any(
            isinstance(item, kind) and (name == self._name.rpartition(".")[2] or inspect.unwrap(item) is inner)  # type: ignore[arg-type]
            for name, item in (self._body or {}).items()
        )

    def _may_take_an_instance(self) -> bool:
        """Guess whether an unusually named first parameter is `self`. The class may be a mere namespace."""
        parameter = self._signature.parameters.get(self._parameter)
        is_annotated = parameter is not None and parameter.annotation is not parameter.empty
        return self._body is not None and not is_annotated and (self._has_key or self._is_ignored)

    def _fits_after_an_owner(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> bool:
        try:
            self._signature.bind_partial(None, *args, **kwargs)
        except TypeError:
            return False
        return True
