"""Estimates the keys and the memory under each prefix by systematic sampling, for the key browser.

One sample covers `LIST_PAGE_SLOTS_MAX` slots. Each slot is left to its first owner among the members that are asked, so
each key counts once. That owner picks keys at even distances among all of its keys in those slots. Every key therefore
has the same chance, however hash tags crowd them, and the count is exact if there are only a few keys.

One large collection may outweigh a million other keys. So the memory of large collections has a sample of its own,
which picks at even distances among their bytes, and cannot miss a very large one.

A group (`zephyr.store.group`) is picked as one key. Some of the keys inside it then stand for the others.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from zephyr.config import SLOTS
from zephyr.protocol.keys import Key, is_group, key_database, key_name
from zephyr.protocol.limits import LIST_PAGE_SLOTS_MAX, SAMPLE_KEYS_MAX, SAMPLE_SEGMENT_BYTES_MAX
from zephyr.protocol.model import Failure, Instant, NodeId, PrefixSum, RingVersion, Sample, SampleRequest
from zephyr.protocol.operations.queries import Sampled, SampleKeys
from zephyr.protocol.operations.refusals import Refusal
from zephyr.replication.jobs import JobContext
from zephyr.replication.queries.coverage import CoverageQuery, ring_refusal
from zephyr.ring.slots import key_slot
from zephyr.store.group import cell_expires_unix_ms, live_cells
from zephyr.store.large.head import is_head
from zephyr.store.record import record_expires_unix_ms, record_is_tombstone
from zephyr.store.store import Store
from zephyr.store.tree import TreeNode

TIMEOUT_S: Final = 1.0
"""The sample lacks the slots of the members that have not answered by then."""
KEYS_OF_ALL: Final = 3 * SAMPLE_KEYS_MAX
"""Number of keys that the members pick together."""
KEYS_OF_GROUP: Final = 16
"""Number of keys that are picked inside a group."""
_SEGMENT: Final = re.compile(rb"[^:/|]*[:/|]|[^._-]*[._-]")
"""`user_profile:` is one segment, and `user_` is one only in a name without the usual separators."""


def sample(
    context: JobContext, request: SampleRequest, is_routable: Callable[[NodeId], bool], now: Instant
) -> CoverageQuery:
    """Return the coverage query that asks each reachable member for its part of a sample."""
    members = [item for item in context.replica.member_ids() if is_routable(item) and item not in request.passed_over]
    limit = max(1, min(SAMPLE_KEYS_MAX, KEYS_OF_ALL // max(1, len(members))))
    message = SampleKeys(request.database, request.prefix, request.first_slot, tuple(members), limit)
    conclude = partial(_sample, members)
    silence_max_s = partial(_silence_max_s, context)
    return CoverageQuery(message, now.monotonic_s + TIMEOUT_S, conclude, lambda item: item in members, silence_max_s)


def _silence_max_s(context: JobContext, replies: dict[NodeId, Sampled]) -> float:
    """Do not wait for silent members if each slot has another owner. An estimate needs no last copy."""
    return 0.0 if len(context.replica.member_ids()) - len(replies) < context.replica.ring.replicas else TIMEOUT_S


def _sample(members: list[NodeId], replies: dict[NodeId, Sampled]) -> Sample:
    result = Sample(silent=tuple([member for member in members if member not in replies]))
    for reply in replies.values():
        result.slots += reply.slots
        result.picked += reply.picked
        result.sums += reply.sums
    if not replies:
        result.failure, result.detail = Failure.UNAVAILABLE, "no member with a confirmed ring answered"
    return result


def serve_sample(context: JobContext, request: SampleKeys, version: RingVersion, now: Instant) -> Sampled | Refusal:
    """Return this node's part of a sample."""
    if refusal := ring_refusal(context, version, now):
        return refusal
    store, members = context.store, {*request.members}
    end = min(SLOTS, request.first + LIST_PAGE_SLOTS_MAX)
    slots = [slot for slot in range(request.first, end) if _is_left_to_this_node(context, slot, members)]
    sums = _Sums(store, request, context.clock.now_unix_ms(now.unix_ms))
    picked = sums.add_entries(slots)
    sums.add_large_collections({*slots})
    return Sampled(len(slots), picked, tuple(sums.by_segment.values()))


def _is_left_to_this_node(context: JobContext, slot: int, members: set[NodeId]) -> bool:
    for owner in context.placements.of(slot).owners:
        if owner in members:
            return owner == context.id and context.replica.knows_all_of(slot)
    return False


class _Sums:
    """Adds up one member's estimates, by the segment of the key that follows the prefix."""

    def __init__(self, store: Store, request: SampleKeys, unix_ms: int) -> None:
        self.by_segment: dict[bytes, PrefixSum] = {}
        self._store = store
        self._request = request
        self._unix_ms = unix_ms

    def add_entries(self, slots: list[int]) -> int:
        """Estimate the keys of some slots, and the memory of all but large collections. Return the sample's size."""
        store, database = self._store, self._request.database
        nodes = [store.tree.node(slot) for slot in slots]
        total = sum([node.count(database) for node in nodes])
        count = min(total, self._request.limit)
        keys = _keys_at(nodes, database, [(2 * number + 1) * total // (2 * count) for number in range(count)])
        for number, key in enumerate(keys):
            weight = (number + 1) * total // count - number * total // count
            if is_group(key):
                self._add_group(key, weight)
            elif record := self._value(key):
                size_bytes = 0 if is_head(record) else weight * store.values.size(key, record)
                self._add(key_name(key), weight, size_bytes, record_expires_unix_ms(record))
        return count

    def _add_group(self, key: Key, weight: int) -> None:
        """Share the memory of a group among its keys by their sizes."""
        record = self._store.peek(key_slot(key), key, self._unix_ms) or b""
        cells = live_cells(record, self._unix_ms) if record else {}
        names = [name for name in cells if name.startswith(self._request.prefix)]
        if not names:
            return
        memory_bytes = weight * self._store.values.size(key, record)
        packed_bytes = sum(map(len, cells)) + sum(map(len, cells.values()))
        count = min(len(names), KEYS_OF_GROUP)
        for number in range(count):
            alike = names[number * len(names) // count : (number + 1) * len(names) // count]
            size_bytes = sum(map(len, alike)) + sum(map(len, map(cells.__getitem__, alike)))
            name = alike[len(alike) // 2]
            share_bytes = memory_bytes * size_bytes // packed_bytes
            self._add(name, weight * len(alike), share_bytes, cell_expires_unix_ms(cells[name]))

    def add_large_collections(self, slots: set[int]) -> None:
        """Estimate the memory of the large collections in some slots."""
        sizes: dict[Key, int] = {}
        for key in [key for key in self._store.bodies.holdings if key_slot(key) in slots]:  # `_value` may drop one.
            if is_head(record := self._value(key)):
                sizes[key] = self._store.values.size(key, record)
        for key, size_bytes in _picked_by_size(sizes).items():
            self._add(key_name(key), 0, size_bytes, record_expires_unix_ms(self._value(key)))

    def _value(self, key: Key) -> bytes:
        """Return the live record of a key that the sample is about. Otherwise, return empty bytes."""
        if key_database(key) != self._request.database or not key_name(key).startswith(self._request.prefix):
            return b""
        record = self._store.peek(key_slot(key), key, self._unix_ms)
        return b"" if record is None or record_is_tombstone(record) else record

    def _add(self, name: bytes, keys: int, size_bytes: int, expires_unix_ms: int) -> None:
        start = len(self._request.prefix)
        match = _SEGMENT.match(name, start, start + SAMPLE_SEGMENT_BYTES_MAX)
        segment = b"" if match is None else match.group()
        if segment not in self.by_segment and len(self.by_segment) >= 2 * SAMPLE_KEYS_MAX - 1:
            segment = b""  # Groups can have more segments than a reply. These keys count only in the sums.
        found = self.by_segment.setdefault(segment, PrefixSum(segment, 0, 0, 0))
        found.keys += keys
        found.size_bytes += size_bytes
        if not expires_unix_ms:
            found.no_ttl_bytes += size_bytes


def _picked_by_size(sizes: dict[Key, int]) -> dict[Key, int]:
    """Return at most `SAMPLE_KEYS_MAX` keys, each with the bytes that it stands for.

    A key that is as large as the distance between two picks stands only for itself.
    """
    if len(sizes) <= SAMPLE_KEYS_MAX:
        return sizes
    distance_bytes = sum(sizes.values()) // SAMPLE_KEYS_MAX + 1
    picked: dict[Key, int] = {}
    passed_bytes = distance_bytes // 2
    for key, size_bytes in sizes.items():
        if size_bytes >= distance_bytes:
            picked[key] = size_bytes
            continue
        passed_bytes += size_bytes
        if passed_bytes >= distance_bytes:
            picked[key] = distance_bytes
            passed_bytes -= distance_bytes
    return picked


def _keys_at(nodes: list[TreeNode], database: int, numbers: list[int]) -> list[Key]:
    """Return the keys with these ascending numbers among a database's values. It reads only the leaves with one."""
    keys: list[Key] = []
    first = 0
    for node in nodes:
        end, inside = first + node.count(database), len(keys)
        while inside < len(numbers) and numbers[inside] < end:
            inside += 1
        if inside > len(keys):
            own = [number - first for number in numbers[len(keys) : inside]]
            if node.children is None:
                leaf_keys = _leaf_keys(node, database)
                keys += [leaf_keys[number] for number in own]
            else:
                keys += _keys_at(node.children, database, own)
        first = end
    return keys


def _leaf_keys(leaf: TreeNode, database: int) -> list[Key]:
    values = leaf.values or {}
    if len(values) == leaf.count(database):
        return list(values)
    return [key for key, record in values.items() if record and key_database(key) == database]
