"""Listings: commands whose reply is a range of members. A long one runs in *windows* (`Draft.window`)."""

from __future__ import annotations

from typing import Any

from zephyr.redis.replies import Array, Listing, Reply, double_text


class Windows:
    """The windows of one listing so far. For a client's protocol version, each is encoded as it arrives."""

    def __init__(self, protocol: int) -> None:
        self._protocol = protocol
        self._first: Reply = None
        self._pieces: list[bytes] = [b""]
        self._count = self._size_bytes = 0

    def add(self, window: Reply) -> None:
        """Append a window. Raises `ValueError` if it is of another kind than those before."""
        first, items = self._first, _items_of(window)
        if first is not None and type(window) is not type(first):
            raise ValueError("another kind of window")
        if self._protocol:
            is_nested = self._protocol == 3 and isinstance(window, Array) and window.is_pairs
            piece = _encode(items, self._protocol, is_nested=is_nested)
            self._pieces.append(piece)
            self._count += len(items)
            self._size_bytes += len(piece)
        elif isinstance(first, dict) and isinstance(window, dict):
            first.update(window)
        elif first is not None:
            _items_of(first).extend(items)
        if first is None:
            self._first = window

    def reply(self) -> Reply:
        """Return the whole listing."""
        first, count = self._first, self._count
        if not self._protocol:
            return first
        if self._protocol == 2 or isinstance(first, list):
            self._pieces[0] = b"*%d\r\n" % count
        elif isinstance(first, Array):
            self._pieces[0] = b"*%d\r\n" % (count // 2) if first.is_pairs else b"~%d\r\n" % count
        else:
            self._pieces[0] = b"%%%d\r\n" % (count // 2)
        return Listing(self._pieces, self._size_bytes)


def _items_of(window: object) -> list[Any]:
    if isinstance(window, dict):
        return [item for pair in window.items() for item in pair]
    if isinstance(window, Array):
        return window.items
    if isinstance(window, list):
        return window
    raise ValueError("not a window")


def _encode(items: list[Any], protocol: int, *, is_nested: bool) -> bytes:
    encoded: list[bytes] = []
    for at, item in enumerate(items):
        if is_nested and not at % 2:
            encoded.append(b"*2\r\n")
        if isinstance(item, float) and protocol == 3:
            encoded.append(b",%b\r\n" % double_text(item))
        elif isinstance(item, bytes | float):
            text = item if isinstance(item, bytes) else double_text(item)
            encoded.append(b"$%d\r\n%b\r\n" % (len(text), text))
        else:
            raise ValueError("not a member")  # it is a peer's malformed reply
    return b"".join(encoded)
