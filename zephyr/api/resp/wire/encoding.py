"""Replies in RESP2 and RESP3. `zephyr.redis.replies` lists the basic types."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from zephyr.redis.replies import Array, Error, Listing, Typed, double_text


@dataclass(frozen=True, slots=True)
class Encoded:
    """A reply that is ready in both protocol versions."""

    resp2: bytes
    resp3: bytes


@dataclass(frozen=True, slots=True)
class Pieces:
    """An encoded reply that is too long to be copied, and has its room among the responses."""

    pieces: list[bytes]


NULL_ARRAY: Final = Encoded(b"*-1\r\n", b"_\r\n")


def verbatim(text: str) -> Encoded:
    """Return text that redis-cli prints without quotes."""
    data = text.encode()
    return Encoded(encode(data, 2), b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data))


def encode(reply: object, protocol: int) -> bytes:  # noqa: C901  # one for each type
    """Encode a reply. A tuple is a set in RESP3."""
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if type(reply) is str:
        return b"+%b\r\n" % reply.encode()
    if reply is None:
        return b"$-1\r\n" if protocol == 2 else b"_\r\n"
    if type(reply) is int:
        return b":%d\r\n" % reply
    if type(reply) is Error:
        return b"-%b\r\n" % reply.text.encode()
    if type(reply) is Encoded:
        return reply.resp2 if protocol == 2 else reply.resp3
    if type(reply) is Pieces or type(reply) is Listing:
        return b"".join(reply.pieces)
    if type(reply) is dict:
        head = b"*%d\r\n" % (2 * len(reply)) if protocol == 2 else b"%%%d\r\n" % len(reply)
        return b"".join([head, *[encode(item, protocol) for pair in reply.items() for item in pair]])
    if type(reply) is float:
        return encode(double_text(reply), 2) if protocol == 2 else b",%b\r\n" % double_text(reply)
    if type(reply) is Array:
        return _encode_array(reply, protocol)
    if type(reply) is Typed:
        return encode(reply.plain(), 2) if protocol == 2 else _encode_typed(reply)
    assert isinstance(reply, list | tuple), type(reply)
    head = b"~%d\r\n" % len(reply) if type(reply) is tuple and protocol == 3 else b"*%d\r\n" % len(reply)
    return b"".join([head, *[encode(item, protocol) for item in reply]])


def _encode_array(array: Array, protocol: int) -> bytes:
    items = [encode(item, protocol) for item in array.items]
    if protocol == 2:
        return b"".join([b"*%d\r\n" % len(items), *items])
    if not array.is_pairs:
        return b"".join([b"~%d\r\n" % len(items), *items])
    pairs = [b"*2\r\n" + items[at] + items[at + 1] for at in range(0, len(items), 2)]
    return b"".join([b"*%d\r\n" % len(pairs), *pairs])


def _encode_typed(reply: Typed) -> bytes:
    marker, value = reply.marker, reply.value
    if type(value) is bytes:
        return b"(%b\r\n" % value if marker == b"(" else b"=%d\r\n%b\r\n" % (len(value), value)
    head = b"%b%d\r\n" % (marker, len(value) // 2 if marker == b"%" else len(value))
    return b"".join([head, *[encode(item, 3) for item in value]])
