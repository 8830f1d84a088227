"""Steps over the binary items of a msgpack array or map, to reach one without decoding the others.

Each function raises `ValueError` if the bytes are malformed.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

ARRAY: Final = 0x90
MAP: Final = 0x80
"""The markers of short ones, which have their length in the lower half."""
_LONG: Final = {ARRAY: 0xDC, MAP: 0xDE}
"""The markers before a length of two bytes. The next number stands for four."""
_BIN_8: Final = 0xC4
_BIN_16: Final = 0xC5
_BIN_32: Final = 0xC6


def read_header(packed: bytes, at: int, kind: int) -> tuple[int, int]:
    """Return the length of the `ARRAY` or `MAP` at a position, and the position of its first item."""
    marker = packed[at] if at < len(packed) else 0
    if marker & 0xF0 == kind:
        return marker & 0x0F, at + 1
    if marker & 0xFE != _LONG[kind]:
        raise ValueError("no header")
    end = at + (5 if marker & 1 else 3)
    return int.from_bytes(packed[at + 1 : end], "big"), end


def array_header(count: int) -> bytes:
    """Return the header of an array, in the shortest form."""
    if count < 16:
        return bytes([ARRAY | count])
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def item_end(packed: bytes, at: i64) -> i64:
    """Return the position after an item."""
    length: i64 = len(packed)
    if at + 1 < length:
        marker: i64 = packed[at]
        size: i64 = packed[at + 1]
        if marker == _BIN_8:
            at += 2 + size
        elif marker == _BIN_16 and at + 2 < length:
            at += 3 + (size << 8 | packed[at + 2])
        elif marker == _BIN_32 and at + 4 < length:
            at += 5 + (size << 24 | packed[at + 2] << 16 | packed[at + 3] << 8 | packed[at + 4])
        else:
            at = length + 1
        if at <= length:
            return at
    raise ValueError("no binary item")


def skip(packed: bytes, at: i64, count: i64) -> i64:
    """Return the position after so many items."""
    while count > 0:
        at = item_end(packed, at)
        count -= 1
    return at


def content_at(packed: bytes, at: int) -> int:
    """Return where the bytes of a valid item begin."""
    marker = packed[at]
    return at + (2 if marker == _BIN_8 else 3 if marker == _BIN_16 else 5)


def value_at(packed: bytes, map_at: int, name: bytes) -> int:
    """Return the position of a name's value in a map, or -1. `name` is packed, and not empty."""
    count, first = read_header(packed, map_at, MAP)
    at: i64 = first
    name_bytes: i64 = len(name)
    last: i64 = name[-1]
    for _ in range(count):
        end = item_end(packed, at)
        if end - at == name_bytes and packed[end - 1] == last and packed.startswith(name, at):
            return end
        at = item_end(packed, end)
    return -1
