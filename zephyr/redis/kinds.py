"""The types of collections."""

from typing import Final

from zephyr.redis.collection import Kind
from zephyr.redis.hashes import HASH
from zephyr.store.record import ValueType

KINDS: Final[dict[ValueType, Kind]] = {kind.value_type: kind for kind in (HASH,)}
