"""How the Django backend stores values.

They are stored as Django's own Redis backend stores them, so the two can share a cluster: an integer of 64 bits as its
digits, which a node can increment, and all else as a pickle. A pickle that the cluster refuses as too large is
compressed into another pickle, which unpacks itself, so that any backend still reads it.
"""

from __future__ import annotations

import pickle
import zlib
from collections.abc import Callable
from typing import Any

from zephyr.client._hooks import handling
from zephyr.client.errors import ClientError, RejectedError
from zephyr.client.failover import Result

COUNTERS = range(-(1 << 63), 1 << 63)
TOO_LARGE = (413, 507)


class _Call:
    """Is unpickled as the result of a call. Unpickling needs only the function, and not this class."""

    def __init__(self, function: Callable[[bytes], object], argument: object) -> None:
        self._call = function, (argument,)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call


def compressing(write: Callable[[bytes], Result], data: bytes) -> Result:
    """Write a value. If the cluster refuses it as too large, try once more with a compressed one."""
    packed = b""

    def can_shrink(error: ClientError) -> bool:
        nonlocal packed
        if error.status not in TOO_LARGE:
            return False
        packed = packed or encoded(_Call(pickle.loads, _Call(zlib.decompress, zlib.compress(data))))
        return len(packed) < len(data)

    try:
        with handling(can_shrink):
            return write(data)
    except RejectedError as error:
        if not can_shrink(error):
            raise
    return write(packed)


def encoded(value: object) -> bytes:
    """Return the body of a value. A bool or an enum is an instance of int too, but must come back as it was."""
    return b"%d" % value if type(value) is int and value in COUNTERS else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def decoded(data: bytes) -> Any:
    """Return the value that a body stands for."""
    return int(data) if data.removeprefix(b"-").isdigit() else pickle.loads(data)  # noqa: S301  # as all backends do


def fits(write: Callable[[], object]) -> bool:
    """Write, and return False if a value is too large for the cluster."""
    try:
        write()
    except RejectedError as error:
        if error.status not in TOO_LARGE:
            raise
        return False
    return True
