"""The serializer of `cached(typed=True)`: JSON, with the function's return annotation as the schema.

pydantic does the work if it is installed and knows the type, and otherwise msgspec. A result is stored only if two
steps keep all its data. The conversion to the annotated type can drop keys, and make 7 of "007". The round trip through
JSON can lose masked secrets, undeclared attributes, and types below `Any`.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Iterable, Sized
from functools import partial
from importlib import import_module
from types import UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._memoize.definitions import evaluated, globals_of, locals_of, signature_of
from zephyr.client._memoize.keys import have_one_form
from zephyr.client._memoize.policy import UnstorableError
from zephyr.client._typed import binary_json
from zephyr.client._typed.records import Original, holds_iterator, is_record

PYDANTIC_MIN = (2, 11)
"""The first version that can read fields by their names although they have aliases."""
INSTALL = "install zephyrcache-client[pydantic] or zephyrcache-client[msgspec]"


class _Codec(NamedTuple):
    convert: Callable[[Any], Any]
    """Checks a result, and turns a dict into the annotated type."""
    encode: Callable[[Any], bytes]
    decode: Callable[[Any], Any]
    refusal: type[Exception] = ValueError
    """What `convert` raises. In older versions of msgspec, that is no ValueError."""
    encode_binary: Callable[[Any], bytes] | None = None
    """Tried only if `encode` does not keep a value, because older clients cannot read its form."""


class TypedJson:
    """Serializes one function's results as JSON, according to its return annotation."""

    def __init__(self, function: Callable[..., object], name: str) -> None:
        """Must run while the function is being decorated. Raises TypeError or ImportError."""
        self._name = name
        self._annotation = signature_of(function).return_annotation
        if self._annotation is inspect.Signature.empty:
            raise TypeError(f"typed=True needs a return annotation, and {name} has none")
        self._globals = globals_of(function)
        self._locals = locals_of(function)
        self._codec: _Codec | None = None
        self._wants_items = False
        try:
            self._build()
        except NameError:  # For example, a method's own class, which is defined by the time of the first call.
            self._locals = {}

    def dumps(self, result: object, /) -> str:
        """Raises TypeError if the result contradicts the annotation, and UnstorableError if it would change."""
        # Imported late, because it needs decimal and uuid, which would slow down each start of the CLI.
        from zephyr.client._typed.lossless import is_lossless  # noqa: PLC0415

        codec = self._built()
        if (
            self._wants_items
            and isinstance(result, Iterable)
            and not isinstance(result, Sized)
            and not is_record(result)
        ):
            result = iter(
                result
            )  # A query or a cursor may give its rows only once, and they are needed for comparison.
        original = Original(result)
        try:
            value = codec.convert(original.working_copy())
        except (codec.refusal, ValueError, TypeError) as error:
            if not _reads_back_equal(codec, result):  # msgspec refuses to convert some valid results, such as enums.
                kind = type(result).__qualname__
                raise TypeError(f"{self._name} returned a {kind} that does not fit its return annotation") from error
            value = result
        except Exception as error:
            if original.has_used_iterator:  # It may have raised this, and the result lacks its remaining items.
                raise
            raise_unless_repeated(error, lambda: codec.convert(original.working_copy()))
            raise UnstorableError(original.restored(), f"a validator raised {type(error).__name__}") from error
        if holds_iterator(value):
            raise TypeError(f"{self._name} returned an iterator, which storing would use up: annotate it as a list")
        result = original.restored()
        if not is_lossless(result, value):
            raise UnstorableError(result, "its return annotation would drop or change data: return that very type")
        return _exact_text(codec, value, result)

    def loads(self, data: str | bytes, /) -> Any:
        """Raises ValueError if a stored value does not fit the annotation."""
        return self._built().decode(data)

    def _built(self) -> _Codec:
        try:
            return self._codec or self._build()
        except NameError as error:
            raise TypeError(f"typed=True needs the return annotation of {self._name} at run time: {error}") from None

    def _build(self) -> _Codec:
        kind = evaluated(self._annotation, self._globals, self._locals)
        self._wants_items = _is_collection(kind)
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


def _exact_text(codec: _Codec, value: object, result: object) -> str:
    """Return the first form of a converted result that reads back the same. Raises UnstorableError."""
    from zephyr.client._typed.lossless import is_same  # noqa: PLC0415

    def exact_text(encode: Callable[[Any], bytes]) -> str | None:
        text = encode(value).decode()
        if is_same(value, codec.decode(text)):
            return text
        return None

    reasons = []
    for encode in filter(None, (codec.encode, codec.encode_binary)):
        try:
            if (text := exact_text(encode)) is not None:
                return text
            reasons.append("JSON would change it: annotate its exact types, and tag similar ones in a union")
        except Exception as error:  # noqa: BLE001, PERF203  # a validator may not expect the stored form
            raise_unless_repeated(error, partial(exact_text, encode))
            reasons.append(f"it cannot be written as JSON and read: {type(error).__name__}")
    raise UnstorableError(result if is_same(result, value) else value, reasons[0])


def _is_collection(kind: Any) -> bool:
    """Tell whether an annotation asks only for the items of a result."""
    if get_origin(kind) in (Union, UnionType):
        return all(member is type(None) or _is_collection(member) for member in get_args(kind))
    return (get_origin(kind) or kind) in (list, tuple, set, frozenset, deque)


def _reads_back_equal(codec: _Codec, value: object) -> bool:
    """Tell whether a value fits the schema. JSON may still lose what its `==` overlooks."""

    def compare() -> bool:
        read = codec.decode(codec.encode(value))
        return read == value or have_one_form(read, value)

    if holds_iterator(value):
        return False
    try:
        return compare()
    except Exception as error:  # noqa: BLE001  # from the application's classes
        raise_unless_repeated(error, compare)
        return False


def _by_pydantic(kind: Any) -> _Codec:
    pydantic = import_module("pydantic")
    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < PYDANTIC_MIN:
        raise ImportError
    try:
        config = {"ser_json_bytes": "base64", "val_json_bytes": "base64", "ser_json_inf_nan": "constants"}
        adapter = pydantic.TypeAdapter(kind, config=config)
    except pydantic.PydanticUserError:  # A model or dataclass takes only its own configuration.
        adapter = pydantic.TypeAdapter(kind)

    def decode(data: str | bytes) -> Any:
        if binary_json.is_binary(data):
            return binary_json.decode(adapter, data)
        return adapter.validate_json(data, by_alias=False, by_name=True)

    return _Codec(
        adapter.validate_python,
        partial(adapter.dump_json, by_alias=False, round_trip=True, warnings="error"),
        decode,
        encode_binary=partial(binary_json.encode, adapter),
    )


def _by_msgspec(kind: Any) -> _Codec:
    msgspec = import_module("msgspec")
    msgspec.json.schema(kind)  # Otherwise, only the first result would show that a class is unknown.
    return _Codec(
        partial(msgspec.convert, type=kind),
        msgspec.json.encode,
        msgspec.json.Decoder(kind).decode,
        msgspec.ValidationError,
    )
