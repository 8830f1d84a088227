"""The table of collection types, by `ValueType`."""

from typing import Final

from zephyr.redis.types.collection import CollectionType
from zephyr.redis.types.hashes import HASH
from zephyr.redis.types.lists import LIST
from zephyr.redis.types.sets import SET
from zephyr.redis.types.sorted_sets import ZSET
from zephyr.store.record import ValueType

KINDS: Final[dict[ValueType, CollectionType]] = {kind.value_type: kind for kind in (HASH, SET, ZSET, LIST)}
