"""Reads of a large collection, in parts that each take a few milliseconds.

All parts run on one state of the body, so together they are atomic. A part holds the replies to some of the commands.
A *listing*, a command whose reply is a range of members, takes as many parts as it has *windows*.
"""

from __future__ import annotations

from typing import Any, Final

from zephyr.redis.blocks import Block, run_block
from zephyr.redis.commands import COMMANDS
from zephyr.redis.draft import Draft
from zephyr.redis.replies import Array, Error, Listing, Reply, double_text, reply_bytes
from zephyr.store.large.body import Body

PART_BYTES_USUAL: Final = 256 << 10
PART_WORK_USUAL: Final = 1 << 20
"""A part ends with the command that reaches either."""
WINDOW_MEMBERS_MAX: Final = 1500


def run_part(key: Draft, body: Body, block: Block, start: int, bytes_max: int) -> tuple[list[Reply], int]:
    """Return the replies to the first commands, and where the last of them continues, or 0.

    The first command continues at `start`.
    """
    member_bytes = body.entries.size_bytes // max(1, body.count) + 1
    window_members = min(WINDOW_MEMBERS_MAX, PART_BYTES_USUAL // member_bytes + 1)
    replies: list[Reply] = []
    size_bytes = 0
    for words in block:
        command = COMMANDS.get(words[0].lower())
        if command is None or not command.is_read:
            replies.append(Error("ERR the key's owner does not know this read"))
            continue
        key.window_start, key.window_members, key.window_following = start, window_members * command.is_listing, 0
        result = run_block(key, [words], None, bytes_max)[1]
        reply: Reply = result if isinstance(result, Error) else result[0]
        replies.append(reply)
        size_bytes += reply_bytes(reply)
        start = 0
        if key.window_following or size_bytes >= PART_BYTES_USUAL or key.work >= PART_WORK_USUAL:
            return replies, key.window_following
    return replies, 0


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
