"""The digest of an entry, and of a slot. Slots with equal digests have equal entries.

A slot's digest is the XOR of its entries' digests. The order of the entries therefore does not matter, and two owners
of a slot need to compare only 8 bytes. An entry's digest is 64 bits of mmh3 over (key, version, tombstone flag),
with the key's database as the seed.
"""

from __future__ import annotations

from typing import Final

import mmh3

from zephyr.protocol.keys import Key
from zephyr.store.record import FLAG_TOMBSTONE, FLAGS_AT, VERSION_BYTES

DIGEST_BYTES: Final = 8
_MARKS: Final = (b"\x00", b"\x01")
_MASK: Final = (1 << 8 * DIGEST_BYTES) - 1


def entry_digest(key: Key, record: bytes) -> int:
    """Return the digest of one entry, as a number of 64 bits."""
    mark = _MARKS[record[FLAGS_AT] & FLAG_TOMBSTONE]
    name, seed = (key, 0) if isinstance(key, bytes) else (key.name, key.database)
    return mmh3.mmh3_x64_128_uintdigest(record[:VERSION_BYTES] + mark + name, seed) & _MASK
