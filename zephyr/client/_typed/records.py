"""Reads and copies records: dataclasses, and the classes of pydantic, msgspec and attrs."""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import io
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, NamedTuple

from zephyr.client._interruptions import raise_unless_repeated

CLASSES_MAX = 1024
ATOMS = frozenset({type(None), bool, int, str, bytes})
"""Immutable types whose `==` overlooks nothing."""
_MARKS = ("__dataclass_fields__", "__pydantic_fields_set__", "__fields_set__", "__struct_fields__", "__attrs_attrs__")
_BOOKKEEPING = {
    *("__dict__", "__weakref__", "__orig_class__", "__pydantic_fields_set__", "__fields_set__"),
    *("_attrs_cached_hash", "_sa_instance_state"),
}
"""Attributes that Python, pydantic, attrs and SQLAlchemy keep for themselves."""
_MUTABLE = frozenset({list, deque, dict, OrderedDict, defaultdict})
_WITH_ITEMS = (list, tuple, set, frozenset)
_WITHOUT_DATA = (type, Enum)
_UNSET = object()


class _Layout(NamedTuple):
    is_record: bool
    slots: dict[str, Any]
    skipped: set[str]
    """Attributes that are no data, such as cached properties."""
    all_slots: dict[str, Any]
    """Also those that are no data."""
    fields: tuple[str, ...]
    """The attributes that the class declares, and that a serializer reads."""
    is_plain: bool
    """Whether a bare instance with the same attributes is a copy. That is much cheaper than `copy.copy`."""
    has_finalizer: bool


@functools.lru_cache(CLASSES_MAX)
def _layout(kind: Any) -> _Layout:
    members = {name: item for base in reversed(kind.__mro__) for name, item in vars(base).items()}
    slots = {name: item for name, item in members.items() if inspect.ismemberdescriptor(item)}
    fields = members.get("__pydantic_fields__") or members.get("__dataclass_fields__") or members.get("__fields__")
    has_own_copy = "__copy__" in members and not _is_of_pydantic(members["__copy__"])
    return _Layout(
        any(mark in members for mark in _MARKS),
        {name: item for name, item in slots.items() if name not in _BOOKKEEPING},
        _BOOKKEEPING | {name for name, item in members.items() if "cached" in type(item).__name__},
        {name: item for name, item in slots.items() if name not in ("__dict__", "__weakref__")},
        tuple(fields if isinstance(fields, dict) else (field.name for field in members.get("__attrs_attrs__", ()))),
        kind.__new__ is object.__new__ and not has_own_copy,
        "__del__" in members,
    )


def _is_of_pydantic(method: object) -> bool:
    return str(getattr(method, "__module__", "")).startswith("pydantic.")


def is_record(value: Any) -> bool:
    """Tell whether a value is an instance of a class with declared fields."""
    return _layout(value.__class__).is_record


def attributes_of(value: Any) -> dict[str, Any]:
    """Return all data in an object's attributes, whether its class declares them or not."""
    layout = _layout(value.__class__)
    found = {name: item for name, item in getattr(value, "__dict__", {}).items() if name not in layout.skipped}
    return found | {name: getattr(value, name) for name in layout.slots if hasattr(value, name)}


def holds_iterator(value: object) -> bool:
    """Tell whether a serializer may meet an iterator. It reads the declared fields of a record, and no others."""
    pending, seen, leaves = [value], set[int](), set[type](ATOMS)
    while pending:
        item: Any = pending.pop()
        if type(item) in leaves or id(item) in seen:
            continue
        seen.add(id(item))
        if isinstance(item, dict):
            pending += item.values()
        elif isinstance(item, _WITH_ITEMS):
            pending += item
        elif hasattr(type(item), "__next__"):
            return True
        elif (held := getattr(item, "__dict__", None)) is None or isinstance(item, _WITHOUT_DATA):
            leaves.add(type(item))
        elif (layout := _layout(item.__class__)).is_record:
            pending += map(held.get, layout.fields)
        else:  # A class with its own serializer may wrap one. A logger's streams, further down, are no part of it.
            pending += [
                part for part in held.values() if isinstance(part, Iterator) and not isinstance(part, io.IOBase)
            ]
    return False


def names_by_alias(record: object) -> dict[str, str]:
    """Return the names of the fields that have one plain alias."""
    kind: Any = type(record)
    if hasattr(kind, "__struct_fields__"):
        return dict(zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True))
    fields = getattr(kind, "__pydantic_fields__", {})
    return {field.validation_alias: name for name, field in fields.items() if isinstance(field.validation_alias, str)}


def given_fields(record: Any) -> list[str]:
    """Return the fields that are known to have come from the record's input, and not from a default."""
    if not dataclasses.is_dataclass(record):
        return sorted(getattr(record, "__pydantic_fields_set__", ()))
    fields = [field for field in dataclasses.fields(record) if field.default_factory is dataclasses.MISSING]
    return [field.name for field in fields if field.init and getattr(record, field.name) is not field.default]


class Original:
    """Protects a result from validation, which may change it in place, and uses up its iterators."""

    def __init__(self, result: object) -> None:
        self._result = result
        self._drawn: dict[int, list[object]] = {}
        """What has been taken from each iterator, by its id."""

    @property
    def has_used_iterator(self) -> bool:
        """Whether validation has begun to read an iterator."""
        return bool(self._drawn)

    def working_copy(self) -> object:
        """Return a copy to validate, or the result itself if it cannot be copied."""
        return self._copy_of(self._result)

    def restored(self) -> object:
        """Return the result, with a list in the place of each iterator that has been used."""
        return _Copier(self._replayed).copy(self._result) if self._drawn else self._result

    def _copy_of(self, value: object) -> object:
        try:
            return _Copier(self._drawing).copy(value)
        except Exception as error:  # noqa: BLE001  # from the application's classes
            raise_unless_repeated(error, lambda: _Copier(self._drawing).copy(value))
            return value

    def _drawing(self, iterator: Iterator[object]) -> Iterator[object]:
        drawn = self._drawn.setdefault(id(iterator), [])
        for item in iterator:
            drawn.append(item)
            yield self._copy_of(item)

    def _replayed(self, iterator: Iterator[object]) -> object:
        return _Copier(self._replayed).copy(self._drawn[id(iterator)]) if id(iterator) in self._drawn else iterator


class _Copier:
    """Copies containers and records. Unlike `deepcopy`, it shares all else, which may be a lock or a session."""

    def __init__(self, for_iterator: Callable[[Iterator[object]], object]) -> None:
        self._for_iterator = for_iterator
        self._copies: dict[int, Any] = {}
        self._shared: set[type] = set(ATOMS)
        """The types that are known to need no copy."""

    def copy(self, value: Any) -> Any:
        kind, shared = type(value), self._shared
        if kind in shared:
            return value
        if id(value) in self._copies:
            return self._copies[id(value)]
        if kind in _MUTABLE:
            new = self._copies[id(value)] = value.copy()
            for place, item in value.items() if isinstance(value, dict) else enumerate(value):
                if type(item) not in shared:
                    new[place] = self.copy(item)
            return new
        layout = _layout(value.__class__)
        return self._record(value, layout) if layout.is_record and not layout.has_finalizer else self._other(value)

    def _other(self, value: Any) -> Any:
        kind, shared = type(value), self._shared
        if kind is tuple or (isinstance(value, tuple) and hasattr(kind, "_fields") and not attributes_of(value)):
            return value if shared.issuperset(map(type, value)) else tuple.__new__(kind, map(self.copy, value))
        if isinstance(value, Iterator) and not isinstance(value, io.IOBase):
            return self._for_iterator(value)
        if kind is set:
            return value.copy()
        if value.__class__ is kind and not isinstance(value, tuple):
            shared.add(kind)
        return value

    def _record(self, value: Any, layout: _Layout) -> Any:
        kind, shared = type(value), self._shared
        is_plain = layout.is_plain and value.__class__ is kind
        if (new := object.__new__(kind) if is_plain else copy.copy(value)) is value:
            return value
        self._copies[id(value)] = new
        if held := getattr(value, "__dict__", None):
            copied = vars(new)
            if is_plain:
                copied.update(held)
            for name, item in held.items():
                if type(item) not in shared and name not in layout.skipped:
                    copied[name] = self.copy(item)
        for name, slot in layout.all_slots.items():
            if (item := getattr(value, name, _UNSET)) is _UNSET:
                continue
            if type(item) not in shared:
                slot.__set__(new, item.copy() if type(item) is set else self.copy(item))
            elif is_plain:
                slot.__set__(new, item)
        return new
