"""The format of a group: the record that holds all keys with one hash tag in an atomic database.

The record has the type `GROUP`, and expires with its last key. Replication, Paxos and repair see an ordinary record.

    value   the first expiry of any key, and then a msgpack map from each key's name to its *cell*
    cell    the key's expiry in 7 bytes, its `ValueType` in one, and its packed value

The expiry of a key is a change of its group, and only an update makes it (`without_expired`). Whoever reads a record
sees all its keys (`zephyr.replication.group_reads`). `zephyr.redis.groups` runs commands on a group.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import DecodeError, Raw
from msgspec.msgpack import Decoder, encode

from zephyr.store.entry import UnpackedEntry
from zephyr.store.packed_items import content_at, item_end, value_at
from zephyr.store.record import ValueType, record_type, record_value_at, type_extension

EXPIRY_BYTES: Final = 7
FEW_KEYS_MAX: Final = 4
"""Up to so many keys of a group are looked up in its packed form. For more, decoding it once is cheaper."""
_NEVER: Final = b"\xff" * EXPIRY_BYTES
"""Later than any expiry. Cells therefore compare by their expiry, and `min` and `max` need no loop in Python."""
_SHORT_MAP: Final = 0x80
_LONG_MAP: Final = 0xDE
"""msgpack's markers of a map whose length is in the marker's lower half, or in the next two bytes."""
_EXTENSION: Final = type_extension(ValueType.GROUP)
_TYPES: Final = {value_type.value: value_type for value_type in ValueType}
_decode: Final[Callable[[memoryview], dict[bytes, bytes]]] = Decoder(dict[bytes, bytes]).decode
_decode_names: Final[Callable[[memoryview], dict[bytes, Raw]]] = Decoder(dict[bytes, Raw]).decode
"""Copies no cell."""


def group_cells(group: UnpackedEntry) -> dict[bytes, bytes]:
    """Return the cell of each key. Raises `ValueError` if the entry is no group."""
    try:
        cells = _decode(memoryview(group.value)[EXPIRY_BYTES:])
    except DecodeError:
        cells = {}
    if group.value_type is not ValueType.GROUP or not cells or min(map(len, cells.values())) <= EXPIRY_BYTES:
        raise ValueError("not a group")
    return cells


def live_cells(record: bytes, now_unix_ms: int) -> dict[bytes, bytes]:
    """Return the cells of a record that have not expired, for a query that changes nothing. Empty if it is no group."""
    if record_type(record) is not ValueType.GROUP:
        return {}
    try:
        cells = _decode(memoryview(record)[record_value_at(record) + EXPIRY_BYTES :])
    except DecodeError:
        return {}
    alive = (now_unix_ms + 1).to_bytes(EXPIRY_BYTES, "big")
    return {name: cell for name, cell in cells.items() if cell >= alive and len(cell) > EXPIRY_BYTES}


def _cell_span(packed: bytes, value_start: int, name: bytes) -> tuple[int, int]:
    """Return where the msgpack item of a key's cell begins and ends in a group, or (0, 0). Raises `ValueError`."""
    at = value_at(packed, value_start + EXPIRY_BYTES, encode(name))
    if at < 0:
        return 0, 0
    end = item_end(packed, at)
    if end - content_at(packed, at) <= EXPIRY_BYTES:
        raise ValueError("not a cell")
    return at, end


def find_cell(group: UnpackedEntry, name: bytes) -> bytes | None:
    """Return the cell of one key, without decoding the others. Raises `ValueError` if the entry is no group."""
    if group.value_type is not ValueType.GROUP:
        raise ValueError("not a group")
    at, end = _cell_span(group.value, 0, name)
    return group.value[content_at(group.value, at) : end] if end else None


def with_cell(group: UnpackedEntry, name: bytes, cell: bytes) -> UnpackedEntry:
    """Return a group in which a key that it has gets another cell with the same expiry."""
    at, end = _cell_span(group.value, 0, name)
    view = memoryview(group.value)
    return group.with_value(b"".join([view[:at], encode(cell), view[end:]]))


def _present(record: bytes, names: Sequence[bytes]) -> list[bytes]:
    """Return those of these keys that a reader finds in the record of a group."""
    at = record_value_at(record)
    try:
        if len(names) <= FEW_KEYS_MAX:
            return [name for name in names if value_at(record, at + EXPIRY_BYTES, encode(name)) >= 0]
        cells = _decode_names(memoryview(record)[at + EXPIRY_BYTES :])
    except ValueError:
        return []
    return [name for name in names if name in cells]


def count_present(record: bytes, names: Sequence[bytes]) -> int:
    """Return how many of these keys a reader finds in the record of a group."""
    return len(_present(record, names))


def group_stub(record: bytes, names: Sequence[bytes]) -> bytes:
    """Return a value with a group's first expiry and those of these keys that it has, but without their cells."""
    at = record_value_at(record)
    return record[at : at + EXPIRY_BYTES] + encode(dict.fromkeys(_present(record, names), b""))


def quick_count(record: bytes, now_unix_ms: int) -> int | None:
    """Return the number of a group's keys from its first bytes, or None if any has expired."""
    at = record_value_at(record)
    header = record[at + EXPIRY_BYTES : at + EXPIRY_BYTES + 3]
    if header and int.from_bytes(record[at : at + EXPIRY_BYTES], "big") > now_unix_ms:
        if header[0] & 0xF0 == _SHORT_MAP:
            return header[0] & 0x0F
        if header[0] == _LONG_MAP:
            return int.from_bytes(header[1:], "big")
    return None


def group_entry(cells: dict[bytes, bytes]) -> UnpackedEntry | None:
    """Return the entry of a group with these keys, or None if there are none."""
    if not cells:
        return None
    value = min(cells.values())[:EXPIRY_BYTES] + encode(cells)
    return UnpackedEntry(value, b"", cell_expires_unix_ms(max(cells.values())), ValueType.GROUP, _EXTENSION)


def cell_of(entry: UnpackedEntry) -> bytes:
    """Return the cell for a key's entry."""
    expiry = entry.expires_unix_ms.to_bytes(EXPIRY_BYTES, "big") if entry.expires_unix_ms else _NEVER
    return b"%b%c%b" % (expiry, entry.value_type.value, entry.value)


def cell_entry(cell: bytes) -> UnpackedEntry:
    """Return the entry of the key in a cell."""
    value, extension = cell[EXPIRY_BYTES + 1 :], type_extension(cell[EXPIRY_BYTES])
    return UnpackedEntry(value, b"", cell_expires_unix_ms(cell), cell_type(cell), extension)


def cell_type(cell: bytes) -> ValueType:
    """Return the type of the key in a cell."""
    return _TYPES.get(cell[EXPIRY_BYTES], ValueType.UNKNOWN)


def cell_expires_unix_ms(cell: bytes) -> int:
    """Return the expiry of the key in a cell, or 0 without one."""
    return 0 if cell.startswith(_NEVER) else int.from_bytes(cell[:EXPIRY_BYTES], "big")


def has_expired_keys(entry: UnpackedEntry | None, now_unix_ms: int) -> bool:
    """Return whether an entry is a group in which a key has expired."""
    if entry is None or entry.value_type is not ValueType.GROUP:
        return False
    return int.from_bytes(entry.value[:EXPIRY_BYTES], "big") <= now_unix_ms


def record_has_expired_keys(record: bytes, now_unix_ms: int) -> bool:
    """Like `has_expired_keys`, without a copy of the value."""
    at = record_value_at(record)
    return record_type(record) is ValueType.GROUP and int.from_bytes(record[at : at + EXPIRY_BYTES]) <= now_unix_ms


def without_expired(entry: UnpackedEntry | None, now_unix_ms: int) -> UnpackedEntry | None:
    """Return a group without its expired keys. If it has none, or is no valid group, return the same object."""
    if entry is None or not has_expired_keys(entry, now_unix_ms):
        return entry
    try:
        cells = group_cells(entry)
    except ValueError:
        return entry
    alive = (now_unix_ms + 1).to_bytes(EXPIRY_BYTES, "big")
    return group_entry({name: cell for name, cell in cells.items() if cell >= alive})
