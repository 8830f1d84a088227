"""A second stored form of typed results, for bytes that pydantic's JSON cannot hold.

A model or dataclass takes only its own configuration, by which bytes are UTF-8 text. So here they are objects:

    binary:{"name":"a.png","data":{"$bytes":"/wA="},"sizes":{"$items":[[{"$bytes":"/w=="},1]]}}

With that prefix, the text is no JSON. So a client that does not know this form has a miss, and never a wrong value.
"""

from __future__ import annotations

import binascii
import json
from collections import deque
from importlib import import_module
from typing import Any

PREFIX = "binary:"
_BYTES, _ITEMS = "$bytes", "$items"


def encode(adapter: Any, value: object) -> bytes:
    """Write a value with pydantic's `TypeAdapter`. Raises ValueError if it has no bytes, and so needs no such form."""
    plain = adapter.dump_python(value, by_alias=False, round_trip=True, warnings="error")
    data: bytes = import_module("pydantic_core").to_json(_tagged(plain), inf_nan_mode="constants")
    if f'{{"{_BYTES}":'.encode() not in data:
        raise ValueError("the value has no bytes")
    return PREFIX.encode() + data


def is_binary(data: str | bytes) -> bool:
    """Tell whether a stored value has this form."""
    return data.startswith(PREFIX) if isinstance(data, str) else data.startswith(PREFIX.encode())


def decode(adapter: Any, data: str | bytes) -> Any:
    """Raises ValueError. Even a strict model must take a date as text here, as it does from JSON."""
    plain = json.loads(data[len(PREFIX) :], object_hook=_untagged)
    return adapter.validate_python(plain, strict=False, by_alias=False, by_name=True)


def _tagged(value: object) -> object:
    if isinstance(value, bytes | bytearray):
        return {_BYTES: binascii.b2a_base64(value, newline=False).decode()}
    if isinstance(value, dict):
        if all(type(key) is str for key in value) and value.keys().isdisjoint((_BYTES, _ITEMS)):
            return {key: _tagged(item) for key, item in value.items()}
        return {_ITEMS: [*map(_tagged, value.items())]}
    return [*map(_tagged, value)] if isinstance(value, list | tuple | set | frozenset | deque) else value


def _untagged(members: dict[str, Any]) -> object:
    if _BYTES in members:
        return binascii.a2b_base64(members[_BYTES])
    if _ITEMS in members:
        return {tuple(key) if isinstance(key, list) else key: item for key, item in members[_ITEMS]}
    return members
