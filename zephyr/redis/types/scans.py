"""The shared implementation of HSCAN, SSCAN and ZSCAN."""

import re
from collections.abc import Callable
from typing import Final

from zephyr.redis.arguments import SYNTAX_ERROR, integer
from zephyr.redis.draft import Draft
from zephyr.redis.globs import STRETCH_BYTES, Glob
from zephyr.redis.missing import syntax_error
from zephyr.redis.replies import CommandError, Reply
from zephyr.redis.types.collection import CollectionType
from zephyr.redis.types.members import open_members
from zephyr.resources.slices import ITEM_WORK, Work
from zephyr.store.record import ValueType

PAGE_COUNT: Final = 10
PAGE_COUNT_MAX: Final = 1000
"""A higher COUNT is lowered to this."""
NO_VALUES: Final = b"novalues"
_CURSOR: Final = re.compile(rb"([-+]?[0-9]{1,20})?")


def scan_page(
    key: Draft, kind: CollectionType, cursor: bytes, argv: tuple[bytes, ...], shown: Callable[[bytes], bytes] | None
) -> Work[Reply]:
    """Run `key cursor [MATCH pattern] [COUNT count]`. `shown` turns a value into the item after its member."""
    if not _CURSOR.fullmatch(cursor) or abs(int(cursor or b"0")) >> 64:
        raise CommandError("ERR invalid cursor")
    members = open_members(key, kind)
    items: list[Reply] = []
    if not members.count():
        return [b"0", items]
    pattern, count, has_values = _options(argv, is_hash=kind.value_type is ValueType.HASH)
    glob = Glob(pattern)
    following, page = members.scan(int(cursor or b"0") % (1 << 64), min(count, PAGE_COUNT_MAX))
    key.allow(glob.build_work() + sum([ITEM_WORK + glob.test_work(len(member)) for member in page]))
    for member, value in page.items():
        if len(member) > STRETCH_BYTES:
            is_match = yield from glob.matching(member, key.meter)
        else:
            key.meter.work += glob.work(len(member))
            is_match = glob.matches(member)
        if is_match:
            items += [member] if shown is None or not has_values else [member, shown(value)]
        if key.pauses(2 * ITEM_WORK):
            yield
    return [b"%d" % following, items]


def _options(argv: tuple[bytes, ...], *, is_hash: bool) -> tuple[bytes, int, bool]:
    """Return the pattern, the count, and whether the reply has values."""
    pattern, count, has_values = b"*", PAGE_COUNT, True
    rest = iter(argv)
    for option in map(bytes.lower, rest):
        if option == NO_VALUES:
            if not is_hash:
                raise CommandError("ERR NOVALUES option can only be used in HSCAN")
            has_values = False
        elif option not in (b"match", b"count") or (argument := next(rest, None)) is None:
            raise CommandError(syntax_error(option) if option == b"noscores" else SYNTAX_ERROR)
        elif option == b"match":
            pattern = argument
        elif (count := integer(argument)) < 1:
            raise CommandError(SYNTAX_ERROR)
    return pattern, count, has_values
