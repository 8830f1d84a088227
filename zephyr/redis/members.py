"""What the commands on hashes, sets and sorted sets have in common."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from zephyr.protocol.limits import CLIENT_BATCH_VALUES_BYTES_MAX
from zephyr.redis.arguments import INTEGER_MAX, SYNTAX_ERROR, integer
from zephyr.redis.collection import Kind, Members
from zephyr.redis.draft import ITEM_WORK, Draft
from zephyr.redis.globs import Glob
from zephyr.redis.replies import ITEM_BYTES, CommandError, LimitError

PAGE_COUNT: Final = 10
PAGE_COUNT_MAX: Final = 1000
"""A higher COUNT of a scan is lowered to this."""
DRAW_WORK: Final = 32 * ITEM_WORK
"""The work of choosing one member at random."""
_CURSOR: Final = re.compile(rb"([-+]?[0-9]{1,20})?")


def open_members(key: Draft, kind: Kind) -> Members:
    """Return the value, which must be of this kind."""
    members = key.open(kind)
    assert isinstance(members, Members)
    return members


def put_all(key: Draft, members: Members, changes: dict[bytes, bytes]) -> int:
    """Set all of these members, or none if the collection would be too large. Return how many are new."""
    kind, more_bytes, added = members.kind, 0, 0
    for member, value in changes.items():
        old, item_bytes = members.get(member), kind.item_bytes(member, value)
        key.check_size(ITEM_BYTES + item_bytes)
        more_bytes += item_bytes - (0 if old is None else kind.item_bytes(member, old))
        added += old is None
    if changes:
        key.grow(more_bytes)
    for member, value in changes.items():
        members.set(member, value)
    return added


def remove_all(key: Draft, members: Members, names: Sequence[bytes]) -> int:
    """Remove members. Return how many existed."""
    return key.shrank(sum([members.delete(member) for member in names]))


def all_items(key: Draft, members: Members) -> dict[bytes, bytes]:
    """Return a copy of all members and their values, or the window of a listing."""
    start, stop = key.window(0, members.count())
    key.spend((stop - start) * ITEM_WORK)
    return members.some_items(start, stop)


def random_options(words: tuple[bytes, ...], option: bytes) -> tuple[int, bool]:
    """Read `[count [option]]`."""
    count = integer(words[0]) if words else 1
    if count < -INTEGER_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}")
    if len(words) > 2 or (len(words) == 2 and words[1].lower() != option):
        raise CommandError(SYNTAX_ERROR)
    if len(words) == 2 and abs(count) > INTEGER_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count, len(words) == 2


def sample(key: Draft, members: Members, count: int) -> list[bytes]:
    """Return up to `count` different members at random. For a negative count, return that many, with repetitions."""
    total = members.count()
    if count >= total or not total:
        key.spend(total * DRAW_WORK // 4)
        return list(all_items(key, members))
    key.spend(abs(count) * DRAW_WORK)
    indexes = key.random().sample(range(total), count) if count >= 0 else key.random().choices(range(total), k=-count)
    chosen: list[bytes] = []
    room_bytes = bytes_max = CLIENT_BATCH_VALUES_BYTES_MAX + key.value_max
    for index in indexes:  # Each draw from a large collection is a copy.
        chosen.append(members.member_at(index))
        room_bytes -= len(chosen[-1])
        if room_bytes < 0:
            raise LimitError(f"ERR the replies for one key exceed {bytes_max} bytes; nothing was changed")
    return chosen


def scan_page(key: Draft, kind: Kind, cursor: bytes, words: tuple[bytes, ...]) -> tuple[bytes, dict[bytes, bytes]]:
    """Return the next cursor and the matching members for `key cursor [MATCH pattern] [COUNT count]`."""
    if not _CURSOR.fullmatch(cursor) or abs(int(cursor or b"0")) >> 64:
        raise CommandError("ERR invalid cursor")
    members = open_members(key, kind)
    if not members.count():
        return b"0", {}
    pattern, count = _scan_options(words)
    glob = Glob(pattern)
    following, page = members.scan(int(cursor or b"0") % (1 << 64), min(count, PAGE_COUNT_MAX))
    key.spend(glob.build_work() + sum([ITEM_WORK + glob.test_work(len(member)) for member in page]))
    return b"%d" % following, {member: value for member, value in page.items() if glob.matches(member)}


def _scan_options(words: tuple[bytes, ...]) -> tuple[bytes, int]:
    pattern, count = b"*", PAGE_COUNT
    for option, argument in zip(words[::2], words[1::2], strict=False):
        if option.lower() == b"match":
            pattern = argument
        elif option.lower() != b"count" or (count := integer(argument)) < 1:
            raise CommandError(SYNTAX_ERROR)
    if len(words) % 2:
        raise CommandError(SYNTAX_ERROR)
    return pattern, count
