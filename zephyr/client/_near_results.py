"""Gives each caller of a cached function its own result from a copy, more cheaply than by decoding it again."""

from __future__ import annotations

import json
import marshal
import sys
from collections.abc import Callable
from functools import partial
from itertools import repeat
from typing import Any, Protocol

from zephyr.client._records import ATOMS, attributes_of, is_record

IMMUTABLE = ATOMS | {float}
SMALL_BYTES_MAX = 1024
"""JSON up to this size is copied container by container, which is fastest, but keeps all its objects in memory."""
MAKER_BYTES = 400
"""The memory of a function that makes results."""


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
    result = decoder.decode(body, content_type)
    if is_shared or type(result) in IMMUTABLE:
        return repeat(result).__next__, MAKER_BYTES + (0 if result is body else _size_bytes(result))
    if decoder.serializer is not json:
        return partial(decoder.decode, body, content_type), MAKER_BYTES
    if len(body) <= SMALL_BYTES_MAX:
        return _copier(result), MAKER_BYTES * (body.count(b"{") + body.count(b"[")) + _size_bytes(result)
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


def _size_bytes(result: object) -> int:
    """Estimate the memory of a result, with what its containers and records hold."""
    pending: list[Any] = [result]
    seen: set[int] = set()
    size_bytes = 0
    while pending:
        if id(item := pending.pop()) in seen:
            continue
        seen.add(id(item))
        size_bytes += sys.getsizeof(item)
        if isinstance(item, dict):
            pending += [*item, *item.values()]
        elif isinstance(item, list | tuple | set | frozenset):
            pending += item
        elif type(item) not in IMMUTABLE and is_record(item):
            attributes = attributes_of(item)
            size_bytes += sys.getsizeof(attributes)
            pending += attributes.values()
    return size_bytes
