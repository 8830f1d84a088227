"""The types of collections."""

from typing import Final

from zephyr.redis.collection import Kind
from zephyr.redis.hashes import HASH
from zephyr.redis.lists import LIST
from zephyr.redis.sets import SET
from zephyr.redis.sorted_sets import ZSET
from zephyr.store.record import ValueType

KINDS: Final[dict[ValueType, Kind]] = {kind.value_type: kind for kind in (HASH, SET, ZSET, LIST)}
