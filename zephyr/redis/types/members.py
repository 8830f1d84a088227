"""What the commands on hashes, sets and sorted sets have in common.

Each loop over members is here, as `Work`. It pauses when a time slice is used up, and counts a reply while that grows.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from msgspec.msgpack import encode

from zephyr.config import KEY_BYTES_MAX
from zephyr.redis.arguments import INTEGER_MAX, SYNTAX_ERROR, integer
from zephyr.redis.draft import Draft
from zephyr.redis.replies import ITEM_BYTES, Array, CommandError, PackedItems, Reply, packed_bytes, reply_bytes
from zephyr.redis.types.collection import Collection, CollectionType, Members, Ranked
from zephyr.redis.types.large import LargeMembers
from zephyr.redis.types.packed import PackedRanked
from zephyr.resources.slices import ITEM_WORK, Work
from zephyr.store.record import ValueType

DRAW_WORK: Final = 32 * ITEM_WORK
"""The work of choosing one member at random."""
WINDOW_BYTES_USUAL: Final = 512 << 10
"""A window of `picked` ends with the argument that reaches this. Each window needs the whole command again."""
SORTED_IN_PLACE_MAX: Final = 4096
"""With more new members, a sorted set turns large before it takes them. Each insertion would shift the rest."""


def open_members(key: Draft, kind: CollectionType) -> Members:
    """Return the value, which must be of this kind."""
    members = key.open(kind)
    assert isinstance(members, Members)
    return members


# --- changing -----------------------------------------------------------------------------------------


def put_all(key: Draft, members: Members, changes: dict[bytes, bytes]) -> Work[int]:
    """Set all of these members, or none if the collection would be too large. Return how many are new."""
    kind, more_bytes, added = members.kind, 0, 0
    for member, value in changes.items():
        old, item_bytes = members.get(member), kind.item_bytes(member, value)
        key.check_size(len(member) + len(value) - min(len(member), len(value), KEY_BYTES_MAX))  # A name is free.
        more_bytes += item_bytes - (0 if old is None else kind.item_bytes(member, old))
        added += old is None
        if key.pauses(ITEM_WORK):
            yield
    if changes:
        key.grow(more_bytes)
    if (
        added > SORTED_IN_PLACE_MAX
        and isinstance(members, PackedRanked)
        and key.growth is not None
        and key.growth.outgrows(members.count() + added, members.size_bytes + more_bytes)
    ):
        members = yield from key.enlarging(members)
    for member, value in changes.items():
        members.set(member, value)
        if key.pauses(members.set_work()):
            yield
    if isinstance(members, LargeMembers) and members.is_behind():
        yield from members.settling()
    return added


def remove_all(key: Draft, members: Members, names: Sequence[bytes]) -> Work[int]:
    """Remove members. Return how many existed."""
    removed = 0
    for member in names:
        removed += members.delete(member)
        if key.pauses(members.set_work()):
            yield
    if isinstance(members, LargeMembers) and members.is_behind() and members.count():
        yield from members.settling()
    return key.shrank(removed)


# --- reading ------------------------------------------------------------------------------------------


def each(key: Draft, arguments: Sequence[Any], find: Callable[[Any], Any]) -> Work[list[Any]]:
    """Make the items of a reply, one for each argument."""
    items: list[Any] = []
    for argument in arguments:
        items.append(find(argument))
        key.reserve(reply_bytes(items[-1]))
        if key.pauses(2 * ITEM_WORK):
            yield
    return items


def picked(
    key: Draft, arguments: Sequence[Any], find: Callable[[Any], Any], beside: Callable[[bytes], Any] | None = None
) -> Work[list[Any]]:
    """Like `each`, for items that may be large. It makes one window, and `beside` finds the item that follows each."""
    items: list[Any] = []
    end_bytes = key.room_bytes - WINDOW_BYTES_USUAL
    for at in range(max(0, key.window_start), len(arguments)):
        if key.window_start >= 0 and key.room_bytes <= end_bytes:
            key.window_following = at
            break
        items.append(find(arguments[at]))
        key.reserve(reply_bytes(items[-1]))
        if beside is not None:
            items.append(beside(items[-1]))
            key.reserve(reply_bytes(items[-1]))
        if key.pauses(2 * ITEM_WORK):
            yield
    return items


def popping(key: Draft, pieces: Iterator[Any], shown: Callable[[Any], list[Any]], *, is_pairs: bool) -> Work[Reply]:
    """Like `joined`, for the reply to an update, which has no windows. A long reply is `PackedItems`."""
    array = PackedItems(Array([], is_pairs))
    for piece in pieces:
        more, before_bytes = shown(piece), array.size_bytes
        array.add(more)
        key.reserve(array.size_bytes - before_bytes)
        if key.pauses(2 * len(more) * ITEM_WORK):
            yield
    return array if len(array.pieces) > 1 else array.opened()


def joined(key: Draft, pieces: Iterator[Any], shown: Callable[[Any], list[Any]]) -> Work[list[Any]]:
    """Build the items of a reply by applying `shown` to each piece."""
    items: list[Any] = []
    for piece in pieces:
        more = shown(piece)
        key.reserve(reply_bytes(more) - ITEM_BYTES)
        items += more
        if key.pauses(2 * len(more) * ITEM_WORK):
            yield
    return items


def item_pieces(members: Members, start: int, stop: int) -> Iterator[dict[bytes, bytes]]:
    """Yield the members with these numbers and their values, piece by piece."""
    while start < stop:
        end = members.piece(start, stop)[1]
        yield members.some_items(start, end)
        start = end


def rank_pieces(members: Ranked, start: int, stop: int, *, is_reverse: bool = False) -> Iterator[list[bytes]]:
    """Yield the sort keys with these ranks, piece by piece."""
    while start < stop:
        first, end = members.piece(start, stop, by_rank=True, is_reverse=is_reverse)
        sort_keys = members.between(first, end)
        yield sort_keys[::-1] if is_reverse else sort_keys
        start, stop = (start, first) if is_reverse else (end, stop)


def listed(key: Draft, members: Members) -> Iterator[dict[bytes, bytes]]:
    """Return the pieces of all members, or of the window of a listing."""
    start, stop = key.window(0, members.count())
    key.allow((stop - start) * ITEM_WORK)
    return item_pieces(members, start, stop)


def packing(key: Draft, collection: Collection) -> Work[bytes]:
    """Make the packed form. That of a large collection must fit into a value, or RESTORE would refuse it."""
    if not isinstance(collection, LargeMembers):
        return collection.encode()
    size_bytes = 0
    sort_keys: list[bytes] = []
    items: dict[bytes, bytes] = {}
    if collection.kind.value_type is ValueType.ZSET:
        for some_keys in rank_pieces(collection, 0, collection.count()):
            size_bytes += sum(map(packed_bytes, some_keys))
            key.check_size(size_bytes - collection.free_bytes())
            sort_keys += some_keys
            if key.pauses(len(some_keys) * ITEM_WORK):
                yield
    else:
        for some_items in item_pieces(collection, 0, collection.count()):
            size_bytes += sum([collection.kind.item_bytes(member, value) for member, value in some_items.items()])
            key.check_size(size_bytes - collection.free_bytes())
            items.update(some_items)
            if key.pauses(2 * len(some_items) * ITEM_WORK):
                yield
    packed = encode(sort_keys) if sort_keys else collection.kind.encode(items)
    key.check_size(ITEM_BYTES + len(packed) - collection.free_bytes())
    return packed


# --- drawing ------------------------------------------------------------------------------------------


def random_options(argv: tuple[bytes, ...], option: bytes) -> tuple[int, bool]:
    """Read `[count [option]]`."""
    count = integer(argv[0]) if argv else 1
    if count < -INTEGER_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}")
    if len(argv) > 2 or (len(argv) == 2 and argv[1].lower() != option):
        raise CommandError(SYNTAX_ERROR)
    if len(argv) == 2 and abs(count) > INTEGER_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count, len(argv) == 2


def sample(key: Draft, members: Members, count: int, beside: Callable[[bytes], Any] | None = None) -> Work[list[Any]]:
    """Draw up to `count` different members at random. For a negative count, draw that many, with repetitions."""
    total = members.count()
    if count >= total or not total:
        return joined(key, listed(key, members), list if beside is None else partial(_paired, beside))
    key.allow(abs(count) * DRAW_WORK)
    numbered = 0 if isinstance(members, LargeMembers) else total
    key.meter.work += 4 * abs(count) * ITEM_WORK + numbered * ITEM_WORK // 16
    indexes = key.random().sample(range(total), count) if count >= 0 else key.random().choices(range(total), k=-count)
    return picked(key, indexes, members.member_at, beside)


def _paired(beside: Callable[[bytes], Any], piece: dict[bytes, bytes]) -> list[Any]:
    return [item for member in piece for item in (member, beside(member))]


def draw(key: Draft, members: Members, count: int | None, shown: Callable[[bytes], Any] | None = None) -> Work[Reply]:
    """Make the reply of SRANDMEMBER or its like. `shown` finds the item that follows a member."""
    chosen = yield from sample(key, members, 1 if count is None else count, shown)
    if shown is None:
        return next(iter(chosen), None) if count is None else chosen
    return Array(chosen, is_pairs=True)
