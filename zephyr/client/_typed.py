"""The serializer of `cached(typed=True)`: JSON, with the function's return annotation as the schema.

pydantic does the work if it is installed and knows the type, and otherwise msgspec. A result is stored only if it reads
back equal, because JSON silently loses masked secrets, the fields of subclasses, and types below `Any`.
"""

from __future__ import annotations

import contextlib
import inspect
import typing
from collections import ChainMap
from collections.abc import Callable, Iterator
from enum import Enum
from functools import partial
from importlib import import_module
from typing import Any, NamedTuple

from zephyr.client._definitions import globals_of, scopes_of, signature_of
from zephyr.client._keys import have_one_form
from zephyr.client._policy import UnstorableError

PYDANTIC_MIN = (2, 11)
"""The first version that can read fields by their names although they have aliases."""
INSTALL = "install zephyrcache-client[pydantic] or zephyrcache-client[msgspec]"


class _Codec(NamedTuple):
    convert: Callable[[Any], Any]
    """Checks a result, and turns a dict into the annotated type."""
    encode: Callable[[Any], bytes]
    decode: Callable[[Any], Any]


class TypedJson:
    """Serializes one function's results as JSON, according to its return annotation."""

    def __init__(self, function: Callable[..., object], name: str) -> None:
        """Must run while the function is being decorated. Raises TypeError or ImportError."""
        self._name = name
        self._annotation = signature_of(function).return_annotation
        if self._annotation is inspect.Signature.empty:
            raise TypeError(f"typed=True needs a return annotation, and {name} has none")
        self._globals = globals_of(function)
        self._locals = dict(ChainMap(*map(dict, scopes_of(function))))
        self._codec: _Codec | None = None
        try:
            self._build()
        except NameError:  # For example, a method's own class, which is defined by the time of the first call.
            self._locals = {}

    def dumps(self, result: object, /) -> str:
        """Raises TypeError if the result contradicts the annotation, and UnstorableError if JSON would change it."""
        codec = self._built()
        try:
            value = codec.convert(result)
        except (ValueError, TypeError) as error:
            if not _holds_iterator(result):  # msgspec refuses to convert some valid results, such as enums.
                with contextlib.suppress(UnstorableError):
                    return _exact_json(codec, result)
            kind = type(result).__qualname__
            raise TypeError(f"{self._name} returned a {kind} that does not fit its return annotation") from error
        if _holds_iterator(value):
            raise TypeError(f"{self._name} returned an iterator, which storing would use up: annotate it as a list")
        return _exact_json(codec, value)

    def loads(self, data: str | bytes, /) -> Any:
        """Raises ValueError if a stored value does not fit the annotation."""
        return self._built().decode(data)

    def _built(self) -> _Codec:
        try:
            return self._codec or self._build()
        except NameError as error:
            raise TypeError(f"typed=True needs the return annotation of {self._name} at run time: {error}") from None

    def _build(self) -> _Codec:
        def holder() -> None: ...  # The parameters' annotations may use names that only type checkers have.

        holder.__annotations__ = {"return": self._annotation}
        kind = typing.get_type_hints(holder, self._globals, self._locals, include_extras=True)["return"]
        refusals = []
        for make in (_by_pydantic, _by_msgspec):
            try:
                self._codec, self._locals = make(kind), {}
            except ImportError:  # noqa: PERF203
                continue
            except (TypeError, RuntimeError) as error:
                refusals.append(str(error).partition("\n")[0])
            else:
                return self._codec
        if refusals:
            raise TypeError(f"the return annotation of {self._name} cannot be a schema: {'; '.join(refusals)}")
        raise ImportError(f"typed=True needs pydantic {'.'.join(map(str, PYDANTIC_MIN))} or msgspec: {INSTALL}")


def _holds_iterator(value: object) -> bool:
    pending, seen = [value], set()
    while pending:
        if isinstance(item := pending.pop(), Iterator):
            return True
        if not isinstance(item, str | int | float | type | Enum) and id(item) not in seen:
            seen.add(id(item))
            if isinstance(item, list | tuple | set | frozenset):
                pending += item
            else:
                pending += (item if isinstance(item, dict) else getattr(item, "__dict__", {})).values()
    return False


def _exact_json(codec: _Codec, value: object) -> str:
    """Return JSON that reads back as an equal value. Raises UnstorableError."""
    try:
        text = codec.encode(value).decode()
        read = codec.decode(text)
    except (ValueError, TypeError) as error:
        raise UnstorableError(value, f"it cannot be written as JSON and read: {type(error).__name__}") from error
    if read != value and not have_one_form(read, value):
        raise UnstorableError(value, "JSON would change it: annotate its exact types, and tag similar ones in a union")
    return text


def _by_pydantic(kind: Any) -> _Codec:
    pydantic = import_module("pydantic")
    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < PYDANTIC_MIN:
        raise ImportError
    try:
        config = {"ser_json_bytes": "base64", "val_json_bytes": "base64", "ser_json_inf_nan": "constants"}
        adapter = pydantic.TypeAdapter(kind, config=config)
    except pydantic.PydanticUserError:  # A model or dataclass takes only its own configuration.
        adapter = pydantic.TypeAdapter(kind)
    return _Codec(
        adapter.validate_python,
        partial(adapter.dump_json, by_alias=False, round_trip=True, warnings="error"),
        partial(adapter.validate_json, by_alias=False, by_name=True),
    )


def _by_msgspec(kind: Any) -> _Codec:
    msgspec = import_module("msgspec")
    msgspec.json.schema(kind)  # Otherwise, only the first result would show that a class is unknown.
    return _Codec(partial(msgspec.convert, type=kind), msgspec.json.encode, msgspec.json.Decoder(kind).decode)
