"""Heads: the records of large collections. They have `FLAG_LARGE`, and need cluster version 3.

The value of a head is a *step*: the change that leads from one state to another. Its fixed part comes last, so the
functions here take a step or a whole head alike.

    any        pairs of a member and its new value or nil, as msgpack values without a header
    4 bytes    the number of pairs
    16 bytes   the base: the state that the change applies to. `NO_STATE` stands for an empty collection
    16 bytes   the state: the version of the round that made it. A step with the same base and state tells nothing
    1 byte     1 if the body is ranked
    6 bytes    the memory of the body. The store counts it for the head, so the body has its room before it arrives
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.msgpack import Decoder, encode

from zephyr.store.large.body import Body, Changes
from zephyr.store.record import FLAG_LARGE, FLAGS_AT, HEADER_BYTES, STEP_BYTES_MIN, VERSION_ZERO, record_value_at

NO_STATE: Final = VERSION_ZERO
BODY_OVERHEAD_BYTES: Final = 640
"""Memory of what `zephyr.store.large.bodies` keeps for each key."""
_SIZE_AT: Final = -6
_RANKED_AT: Final = -7
_STATE_AT: Final = -23
_BASE_AT: Final = -39
_PAIRS_AT: Final = -43
assert _PAIRS_AT == -STEP_BYTES_MIN
_ARRAY_32: Final = b"\xdd"
_unpack_pairs: Final[Callable[[bytes], list[bytes | None]]] = Decoder(list[bytes | None]).decode


def is_head(record: bytes | None) -> bool:
    """Return whether a record is a head. A version or an empty entry is none."""
    return record is not None and len(record) >= HEADER_BYTES and record[FLAGS_AT] & FLAG_LARGE != 0


def state_of(step: bytes) -> bytes:
    """Return the state after a step."""
    return step[_STATE_AT:_RANKED_AT]


def base_of(step: bytes) -> bytes:
    """Return the state before a step."""
    return step[_BASE_AT:_STATE_AT]


def is_ranked(step: bytes) -> bool:
    """Return whether the body is that of a sorted set."""
    return step[_RANKED_AT] != 0


def body_bytes(step: bytes) -> int:
    """Return the memory of the body after a step."""
    return int.from_bytes(step[_SIZE_AT:], "big")


def pairs_in(step: bytes) -> int:
    """Return how many members a step changes."""
    return int.from_bytes(step[_PAIRS_AT:_BASE_AT], "big")


def pack_step(base: bytes, state: bytes, changes: Changes, body: Body) -> bytes:
    """Return the step that has led to a body."""
    pairs = b"".join([encode(member) + encode(value) for member, value in changes.items()])
    size_bytes = body.entries.size_bytes + BODY_OVERHEAD_BYTES
    ending = (b"\1" if body.is_ranked else b"\0") + size_bytes.to_bytes(-_SIZE_AT, "big")
    return pairs + len(changes).to_bytes(4, "big") + base + state + ending


def join_steps(steps: list[bytes]) -> bytes:
    """Return one step for several that follow each other."""
    count = min(sum([pairs_in(step) for step in steps]), 0xFFFFFFFF)
    pairs = b"".join([step[:_PAIRS_AT] for step in steps])
    return pairs + count.to_bytes(4, "big") + base_of(steps[0]) + steps[-1][_STATE_AT:]


def standstill(step: bytes) -> bytes:
    """Return the step that only names the state after another one."""
    return bytes(4) + state_of(step) + step[_STATE_AT:]


def without_change(head: bytes) -> bytes:
    """Return a head that names the same state, for those who need not make it."""
    return head[: record_value_at(head)] + standstill(head)


def changes_in(step: bytes) -> Changes:
    """Return the change of a step, which is not a whole head. Raises `ValueError` if it is malformed."""
    count = 2 * pairs_in(step)
    if count > len(step):
        raise ValueError("too few pairs")
    words = _unpack_pairs(_ARRAY_32 + count.to_bytes(4, "big") + step[:_PAIRS_AT])
    changes: Changes = {}
    for at in range(0, count, 2):
        member = words[at]
        if member is None:
            raise ValueError("not a member")
        changes[member] = words[at + 1]
    return changes
