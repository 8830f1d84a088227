"""Commands on all keys of a database: a scan with a numeric cursor, a complete list, and a count.

The cursor is the next slot, and each page holds whole slots. So the cursor needs no state, any node can continue it,
and it stays valid when the ring changes. A key that exists during the whole scan is returned exactly once.

All functions raise `RefusedError` rather than return an incomplete result.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from zephyr.api import errors
from zephyr.api.admission import Caller
from zephyr.api.commands import Commands
from zephyr.api.errors import RefusedError
from zephyr.api.scan import BEGINNING, ROUNDS_MAX
from zephyr.config import KEY_BYTES_MAX, SLOTS
from zephyr.protocol.limits import LIST_PAGE_KEYS_MAX
from zephyr.protocol.model import ScanCursor, ScanPage, ScanRequest
from zephyr.ring.slots import key_slot

NAMES_BYTES_MAX: Final = 16 << 20
"""Limit of the memory of the keys in one result: about 200,000 short keys."""
NAME_OVERHEAD_BYTES: Final = 56
"""Memory of a key in a list, beyond its length."""
COUNT_MIN: Final = 100
"""Each page asks all members, so smaller pages would only cost more. As in Redis, the count is a hint."""


class Selection(NamedTuple):
    """The keys that a command is about."""

    database: int
    prefix: bytes = b""
    """Members filter by it, so pass the literal beginning of a pattern."""
    value_type: int | None = None
    matches: Callable[[bytes], object] | None = None
    """A further filter on names, which this node applies."""
    is_primary_only: bool = False
    """Whether to cover only the slots whose first live owner this node is, because the client asks each node."""


async def scan_slots(
    commands: Commands, caller: Caller, selection: Selection, cursor: int, count: int
) -> tuple[int, list[bytes]]:
    """Look at about `count` keys from a cursor on. Return the next cursor, which is 0 at the end, and the names."""
    names = _Names(selection, "too many keys share one hash tag for a page: use a narrower pattern")
    position = ScanCursor(cursor, b"") if 0 <= cursor < SLOTS else None
    missing, rounds = max(count, COUNT_MIN), 0
    while position is not None:
        is_enough = missing <= 0 or rounds >= ROUNDS_MAX or names.size_bytes > NAMES_BYTES_MAX // 16
        if is_enough and position.slot > cursor:
            return position.slot, names.before(position.slot)
        page = await _page(commands, caller, _request(selection, position, missing if missing > 0 else None))
        names.add(page)
        position, missing, rounds = page.cursor, missing - page.count, rounds + 1
    return 0, names.before(SLOTS)


async def list_keys(
    commands: Commands, caller: Caller, selection: Selection, take: Callable[[list[bytes]], Awaitable[None]]
) -> None:
    """Pass the names of all selected keys to `take`, page by page."""
    position: ScanCursor | None = BEGINNING
    while position is not None:
        page = await _page(commands, caller, _request(selection, position))
        await take([*filter(selection.matches, page.keys)])
        position = page.cursor


async def all_keys(commands: Commands, caller: Caller, selection: Selection) -> list[bytes]:
    """Return the names of all selected keys."""
    names = _Names(selection, "too many keys match for one reply: use SCAN")
    position: ScanCursor | None = BEGINNING
    while position is not None:
        page = await _page(commands, caller, _request(selection, position))
        names.add(page)
        position = page.cursor
    return names.before(SLOTS)


async def count_keys(commands: Commands, caller: Caller, selection: Selection) -> int:
    """Return the number of selected keys. It is an estimate while their replicas differ."""
    assert selection.matches is None, "members count without sending names"
    total = 0
    position: ScanCursor | None = BEGINNING
    while position is not None:
        page = await _page(commands, caller, _request(selection, position, is_counting=True))
        position, total = page.cursor, total + page.count
    return total


def _request(
    selection: Selection, position: ScanCursor, limit: int | None = None, *, is_counting: bool = False
) -> ScanRequest:
    return ScanRequest(
        selection.prefix[: KEY_BYTES_MAX + 1],
        min(limit or LIST_PAGE_KEYS_MAX, LIST_PAGE_KEYS_MAX),
        position,
        database=selection.database,
        value_type=selection.value_type,
        is_primary_only=selection.is_primary_only,
        is_counting=is_counting,
    )


async def _page(commands: Commands, caller: Caller, request: ScanRequest) -> ScanPage:
    if caller.is_closed:
        raise RefusedError(errors.DEADLINE_PASSED, "the client has gone")
    page = await commands.page(caller, request)
    if page.failure is not None:
        raise RefusedError(errors.FAILURES[page.failure], page.detail)
    return page


class _Names:
    """The matching names of several pages, in the order of their slots."""

    def __init__(self, selection: Selection, too_many: str) -> None:
        self.size_bytes = 0
        self._names: list[bytes] = []
        self._matches = selection.matches
        self._too_many = too_many

    def add(self, page: ScanPage) -> None:
        names = [*filter(self._matches, page.keys)]
        self._names += names
        self.size_bytes += sum(map(len, names)) + NAME_OVERHEAD_BYTES * len(names)
        if self.size_bytes > NAMES_BYTES_MAX:
            raise RefusedError(errors.ANSWER_TOO_LARGE, self._too_many)

    def before(self, slot: int) -> list[bytes]:
        """Return the names without those of an incomplete last slot, with which the next page begins."""
        while self._names and key_slot(self._names[-1]) >= slot:
            self._names.pop()
        return self._names
