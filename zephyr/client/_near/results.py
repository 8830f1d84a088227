"""Gives each caller of a cached function its own result from a copy, more cheaply than by decoding it again."""

from __future__ import annotations

import gc
import json
import marshal
import sys
from collections.abc import Callable
from functools import partial
from itertools import repeat
from typing import Any, Protocol

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._typed.records import ATOMS

IMMUTABLE = ATOMS | {float}
_PLAIN = IMMUTABLE | {dict, list, tuple}
SMALL_BYTES_MAX = 1024
"""JSON up to this size is copied container by container, which is fastest, but keeps all its objects in memory."""
MAKER_BYTES = 400
"""The memory of a function that makes results."""
SLACK_BYTES = 16
"""What `sys.getsizeof` leaves out for each object, and for each attribute of an instance."""


class Decoder(Protocol):
    """The part of a `Policy` that reads values."""

    @property
    def serializer(self) -> object:
        """What `decode` uses."""

    @property
    def aged_below_s(self) -> int:
        """A value with less of its TTL left must be refreshed."""

    def decode(self, body: bytes, content_type: str) -> Any:
        """Return the result that a value holds."""


def maker_of(body: bytes, content_type: str, decoder: Decoder, *, is_shared: bool) -> tuple[Callable[[], Any], int]:
    """Return what makes a caller's result, and its memory. Raises what the serializer raises."""
    decode = partial(decoder.decode, body, content_type)
    result = decode()
    if type(result) in IMMUTABLE:
        return repeat(result).__next__, MAKER_BYTES + (0 if result is body else sys.getsizeof(result))
    if is_shared:
        return repeat(result).__next__, MAKER_BYTES + _size_bytes(result, decode(), set())
    if decoder.serializer is not json:
        return decode, MAKER_BYTES
    if len(body) <= SMALL_BYTES_MAX:
        return _copier(result), MAKER_BYTES * (body.count(b"{") + body.count(b"[")) + _size_bytes(
            result, decode(), set()
        )
    frozen = marshal.dumps(result)  # These bytes never leave the process.
    return partial(marshal.loads, frozen), MAKER_BYTES + len(frozen)


def _copier(container: Any) -> Callable[[], Any]:
    """Return what copies a list or dict of JSON, with all those inside it."""
    items = container.items() if type(container) is dict else enumerate(container)
    nested = [(place, _copier(item)) for place, item in items if type(item) not in IMMUTABLE]

    def copy() -> Any:
        new = container.copy()
        for place, copy_item in nested:
            new[place] = copy_item()
        return new

    return copy if nested else container.copy


def _size_bytes(result: object, twin: object, seen: set[int]) -> int:
    """Estimate the memory of a result of any class. `twin` was decoded from the same value.

    What both refer to, such as a class or a logger, exists without them and does not count.
    An array counts as at least its `nbytes`, because its buffer may be hidden.
    """
    pending: list[tuple[Any, Any]] = [(result, twin)]
    size_bytes = 0
    while pending:
        item, other = pending.pop()
        if item is other or id(item) in seen:
            continue
        if item is not result and _is_array(item):
            size_bytes += _size_bytes(item, other, seen)
            continue
        seen.add(id(item))
        size_bytes += sys.getsizeof(item) + SLACK_BYTES
        if type(item) is type(other) and type(item) not in IMMUTABLE:
            parts = _parts(item)
            size_bytes += 0 if type(item) in (dict, list, tuple) else SLACK_BYTES * len(parts)
            pending += zip(parts, _parts(other), strict=False)
    buffer_bytes = _attribute(result, "nbytes") if _is_array(result) else 0
    return max(size_bytes, buffer_bytes) if isinstance(buffer_bytes, int) else size_bytes


def _parts(item: object) -> list[object]:
    """Return what an object refers to. The garbage collector overlooks a dict's keys if they are all strings."""
    parts = [*gc.get_referents(item), *(dict.keys(item) if issubclass(type(item), dict) else ())]  # type: ignore[arg-type]
    if _is_array(item):  # NumPy shows it neither the owner of a buffer, nor the objects in an array.
        has_objects = _attribute(_attribute(item, "dtype"), "kind") == "O"
        parts += [_attribute(item, "base"), *((has_objects and _attribute(item, "flat")) or ())]
    return parts


def _is_array(item: object) -> bool:
    return type(item) not in _PLAIN and hasattr(type(item), "nbytes")


def _attribute(item: object, name: str) -> Any:
    """Return None for an attribute that is missing, or whose property fails."""
    try:
        return getattr(item, name, None)
    except Exception as error:  # noqa: BLE001  # from the application's classes
        raise_unless_repeated(error, partial(getattr, item, name))
        return None
