"""Decides whether a value still has all the data of the one that it was made from.

`==` cannot tell: a class may compare only an id, and an `IntEnum` equals its number. So both values are taken apart,
down to the standard library's types. Whatever cannot be compared counts as changed.
"""

from __future__ import annotations

import datetime as dt
import re
import threading
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from decimal import Decimal
from enum import Enum, auto
from itertools import repeat
from numbers import Number
from pathlib import PurePath
from typing import Any
from uuid import UUID

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._typed.column_order import is_out_of_order
from zephyr.client._typed.records import (
    ATOMS,
    attributes_of,
    given_fields,
    is_record,
    names_by_alias,
)

_EXACT = ATOMS | {dt.date, dt.timedelta, UUID}
"""Types whose `==` overlooks nothing."""
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_BINARY = (bytes, bytearray, memoryview)
_LOCKS = (type(threading.Lock()), type(threading.RLock()))
_BELOW_MICROSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")
_MISSING = object()


class _Leeway(Enum):
    """How a part may change its type. Each member also allows what those above it do."""

    EQUAL = auto()
    """Into an equal value, such as 0 into 0.0."""
    CONVERTED = auto()
    """Into another container, from a dict into a record, or from text into the date or the like that it spells."""
    PARSED = auto()
    """Inside a dict that became a record: between text, numbers and booleans, if that can be undone."""


def is_same(old: object, new: object) -> bool:
    """Tell whether `new` can stand for `old`, with all its attributes."""
    return _compare(old, new, _Leeway.EQUAL)


def is_lossless(old: object, new: object) -> bool:
    """Tell whether `new` has all the data of `old`, perhaps in other types."""
    return _compare(old, new, _Leeway.CONVERTED)


def _compare(old: object, new: object, leeway: _Leeway) -> bool:
    try:
        return _Comparison().keeps(old, new, leeway)
    except Exception as error:  # noqa: BLE001  # from the application's classes, or RecursionError
        raise_unless_repeated(error, lambda: _Comparison().keeps(old, new, leeway))
        return False


class _Comparison:
    """One walk through two values, which may have cycles."""

    def __init__(self) -> None:
        self._assumed: dict[tuple[int, int], object] = {}
        """The pairs that match, or are being compared. The references prevent the reuse of ids."""

    def keeps(self, old: Any, new: Any, leeway: _Leeway) -> bool:
        if old is new:
            return True
        is_one_type = type(old) is type(new)
        if is_one_type and type(old) in _EXACT:
            return bool(old == new)
        if (pair := (id(old), id(new))) in self._assumed:
            return True
        self._assumed[pair] = old, new
        if (self._in_one_type if is_one_type else self._in_another_type)(old, new, leeway):
            return True
        del self._assumed[pair]
        return False

    def _in_one_type(self, old: Any, new: Any, leeway: _Leeway) -> bool:
        kind = type(old)
        if kind in (float, Decimal) or isinstance(old, PurePath):
            return str(old) == str(new)
        if kind in (dt.datetime, dt.time):
            return _is_same_time(old, new)
        if isinstance(old, _CONTAINERS):
            return self._items(old, new, leeway) and (kind in (dict, list) or self._attributes(old, new, leeway))
        if is_record(old):
            return self._attributes(old, new, leeway)
        try:
            parts = _pickled_parts(old), _pickled_parts(new)
        except TypeError:
            return kind in _LOCKS or (old == new and self._attributes(old, new, leeway))
        return self._items(*parts, leeway)

    def _in_another_type(self, old: Any, new: Any, leeway: _Leeway) -> bool:
        if is_record(old) and _generic_origin(old) is _generic_origin(new):  # Page(...) for Page[int].
            return self._attributes(old, new, leeway)
        if leeway is _Leeway.EQUAL:
            if {type(old), type(new)} == {set, frozenset}:
                return self._items(old, new, leeway)
            return _is_same_scalar(old, new, leeway) and bool(old == new)
        if is_record(new) or (hasattr(new, "_fields") and isinstance(old, Mapping)):
            return not isinstance(old, type(new)) and self._in_record(old, new)
        if isinstance(new, _CONTAINERS):
            if not _may_become(old, new):
                return False
            if hasattr(old, "__len__"):
                return self._items(old, new, leeway)
            # An iterable without a length may be used up, or costly to read again. That pays only for rows with names.
            rows = [*old] if any(hasattr(item, "_fields") for item in new) else []
            return not rows or self._items(rows, new, leeway)
        if hasattr(new, "get_secret_value"):
            return self.keeps(old, new.get_secret_value(), leeway)
        return _is_same_scalar(old, new, leeway)

    def _attributes(self, old: object, new: object, leeway: _Leeway) -> bool:
        before, after = attributes_of(old), attributes_of(new)
        if before.keys() != after.keys() or (isinstance(old, deque) and old.maxlen != getattr(new, "maxlen", None)):
            return False
        return all(map(self.keeps, before.values(), map(after.get, before), repeat(leeway)))

    def _items(self, old: Any, new: Any, leeway: _Leeway) -> bool:
        if len(old) != len(new) or isinstance(old, Mapping) != isinstance(new, Mapping):
            return False
        if isinstance(new, Mapping):
            keys = _counterparts(old, new) or list(new)
            old, new = [*old, *old.values()], [*keys, *(new[key] for key in keys)]
        elif isinstance(new, set | frozenset):
            items = _counterparts(old, new)
            old, new = (old, items) if items else (sorted(old, key=_text), sorted(new, key=_text))
        return all(map(self.keeps, old, new, repeat(leeway)))

    def _in_record(self, old: Any, record: Any) -> bool:
        """Tell whether each item of a dict, or of another source of fields, is in the record that was made of it."""
        if getattr(record, "__pydantic_root_model__", False):
            return self.keeps(old, record.root, _Leeway.PARSED)
        aliases, further = names_by_alias(record), _further_items(record)
        if (items := _named_items(old, record)) is None:
            return False
        spare, strays = given_fields(record), []
        for key, item in items.items():
            name = aliases.get(key, key)
            held = further[key] if key in further else getattr(record, name, _MISSING)
            if held is _MISSING or not self.keeps(item, held, _Leeway.PARSED):
                strays.append(item)
            elif name in spare:
                spare.remove(name)
        values = [getattr(record, name) for name in spare if name not in items or aliases]
        return all(self._try_claim(item, values) for item in strays)

    def _try_claim(self, item: object, spare: list[object]) -> bool:
        """Take the values from `spare` to which a validator or an alias has moved an item, or all parts of it."""
        for index, value in enumerate(spare):
            if self.keeps(item, value, _Leeway.PARSED):
                del spare[index]
                return True
        parts = item.values() if isinstance(item, dict) else item if isinstance(item, list | tuple) else ()
        return bool(parts) and all(self._try_claim(part, spare) for part in parts)


def _may_become(old: Any, container: Any) -> bool:
    """Tell whether a value has nothing but its items, which would keep their names in a container of another type."""
    if is_record(old) or not isinstance(old, Iterable) or isinstance(old, str):
        return False
    if isinstance(old, _CONTAINERS) and getattr(old, "__dict__", None):
        return False
    fields = getattr(container, "_fields", ())
    if not fields or (names := _column_names(old)) == fields:
        return True
    return not is_out_of_order(names, fields)


def _column_names(row: Any) -> tuple[str, ...]:
    """Return the names of a row's items, as named tuples, database drivers or the standard library give them."""
    if hasattr(row, "_fields"):
        return tuple(row._fields)
    if hasattr(row, "cursor_description"):
        return tuple(column[0] for column in row.cursor_description)
    return tuple(row.keys() if hasattr(row, "keys") else getattr(row, "__match_args__", ()))


def _pickled_parts(value: object) -> list[object]:
    """Return what a class itself takes for its state, even if it is written in C. Raises TypeError."""
    return [list(part) if isinstance(part, Iterator) else part for part in value.__reduce_ex__(4)]


def _generic_origin(value: object) -> object:
    return getattr(type(value), "__pydantic_generic_metadata__", {}).get("origin") or type(value)


def _counterparts(old: Iterable[object], new: Collection[object]) -> list[object] | None:
    """Return the members of `new` in the order of their equals in `old`, or None if one has no equal."""
    members = {member: member for member in new}
    try:
        return [members.pop(member) for member in old]
    except (KeyError, TypeError):
        return None


def _further_items(record: object) -> Mapping[str, object]:
    """Return what a record holds beside its fields: msgspec's tag, or pydantic's extra items."""
    if (config := getattr(record, "__struct_config__", None)) and config.tag_field:
        return {config.tag_field: config.tag}
    return getattr(record, "__pydantic_extra__", None) or {}


def _named_items(source: Any, record: Any) -> Mapping[str, object] | None:
    """Return the data from which a record was made, by name."""
    if hasattr(source, "keys"):
        return dict(source)
    if hasattr(source, "_asdict"):
        return dict(source._asdict())
    if isinstance(source, list | tuple) and hasattr(record, "__struct_fields__"):
        names = [*_further_items(record), *record.__struct_encode_fields__]
        return dict(zip(names, source, strict=False)) if len(source) <= len(names) else None
    public = {name: item for name, item in attributes_of(source).items() if not name.startswith("_")}
    properties = {name: getattr(source, name) for name in given_fields(record) if hasattr(source, name)}
    return {**public, **properties, **_further_items(source)} or {"": source}


# --- scalars --------------------------------------------------------------------------------------------


def _is_same_time(old: dt.datetime | dt.time, new: dt.datetime | dt.time) -> bool:
    """A zone with a constant offset may change its class. Any other has rules, on which arithmetic depends."""
    if old.isoformat() != new.isoformat():
        return False
    if old.tzinfo and new.tzinfo and old.tzinfo.utcoffset(None) is not None:
        return old.tzinfo.utcoffset(None) == new.tzinfo.utcoffset(None)
    return old.tzinfo == new.tzinfo and old.fold == new.fold


def _is_same_scalar(old: Any, new: Any, leeway: _Leeway) -> bool:
    """Compare two values of different types."""
    is_parsed = leeway is _Leeway.PARSED
    if isinstance(old, Enum):
        return is_parsed and _compare(old.value, new, leeway)
    if isinstance(new, Enum):
        return _compare(old, new.value, leeway)
    if getattr(old, "__dict__", None) or old is None or new is None:
        return False
    if isinstance(old, Number) and isinstance(new, Number):
        return _is_same_number(old, new, is_parsed=is_parsed)
    if any(isinstance(old, kinds) and isinstance(new, kinds) for kinds in (UUID, _BINARY)):  # As drivers return them.
        return bool(old == new)
    if is_parsed or (type(old) is str and not isinstance(new, int | float | bytes)):
        return _spells(_text(old), new)
    return False


def _is_same_number(old: Any, new: Any, *, is_parsed: bool) -> bool:
    if isinstance(old, bool) or isinstance(new, bool):
        return is_parsed and bool(old == new)
    if isinstance(old, Decimal) and isinstance(new, float):
        return is_parsed and old == Decimal(str(new))
    return bool(old == new) or str(old) == str(new)


def _spells(text: str, value: object) -> bool:
    if isinstance(value, dt.datetime | dt.time):
        try:
            spelled = value.fromisoformat(text.replace("Z", "+00:00"))
        except ValueError:
            return False
        return spelled.isoformat() == value.isoformat() and not _BELOW_MICROSECONDS.search(text)
    if isinstance(value, dt.timedelta) and text.startswith(("P", "-P")):
        return not _BELOW_MICROSECONDS.search(text)
    if isinstance(value, UUID):
        return text.lower() in (str(value), value.hex)
    if isinstance(value, bool):
        return text.lower() in (str(value).lower(), str(int(value)))
    if isinstance(value, float):
        return text in (str(value), f"{Decimal(str(value)):.{len(text.partition('.')[2])}f}") and float(text) == value
    return _text(value) in ((text, f"{text}/") if hasattr(value, "host") else (text,))  # A URL's path is never empty.


def _text(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return str(value.value if isinstance(value, Enum) else value)
