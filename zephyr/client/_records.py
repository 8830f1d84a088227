"""Reads and copies records: dataclasses, and the classes of pydantic, msgspec and attrs."""

from __future__ import annotations

import copy
import dataclasses
import functools
import inspect
import io
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

CLASSES_MAX = 1024
ATOMS = frozenset({type(None), bool, int, str, bytes})
"""Immutable types whose `==` overlooks nothing."""
_MARKS = ("__dataclass_fields__", "__pydantic_fields_set__", "__fields_set__", "__struct_fields__", "__attrs_attrs__")
_BOOKKEEPING = {
    *("__dict__", "__weakref__", "__orig_class__", "__pydantic_fields_set__", "__fields_set__"),
    *("_attrs_cached_hash", "_sa_instance_state"),
}
"""Attributes that Python, pydantic, attrs and SQLAlchemy keep for themselves."""


class _Layout(NamedTuple):
    is_record: bool
    slots: dict[str, Any]
    skipped: set[str]
    """Attributes that are no data, such as cached properties."""


@functools.lru_cache(CLASSES_MAX)
def _layout(kind: Any) -> _Layout:
    members = {name: item for base in reversed(kind.__mro__) for name, item in vars(base).items()}
    return _Layout(
        any(mark in members for mark in _MARKS),
        {name: item for name, item in members.items() if inspect.ismemberdescriptor(item) and name not in _BOOKKEEPING},
        _BOOKKEEPING | {name for name, item in members.items() if "cached" in type(item).__name__},
    )


def is_record(value: Any) -> bool:
    """Tell whether a value is an instance of a class with declared fields."""
    return _layout(value.__class__).is_record


def attributes_of(value: Any) -> dict[str, Any]:
    """Return all data in an object's attributes, whether its class declares them or not."""
    layout = _layout(value.__class__)
    found = {name: item for name, item in getattr(value, "__dict__", {}).items() if name not in layout.skipped}
    return found | {name: getattr(value, name) for name in layout.slots if hasattr(value, name)}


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
        return _copied(self._result, self._replayed, {}) if self._drawn else self._result

    def _copy_of(self, value: object) -> object:
        try:
            return _copied(value, self._drawing, {})
        except Exception:  # noqa: BLE001  # from the application's classes
            return value

    def _drawing(self, iterator: Iterator[object]) -> Iterator[object]:
        drawn = self._drawn.setdefault(id(iterator), [])
        for item in iterator:
            drawn.append(item)
            yield self._copy_of(item)

    def _replayed(self, iterator: Iterator[object]) -> object:
        return _copied(self._drawn[id(iterator)], self._replayed, {}) if id(iterator) in self._drawn else iterator


def _copied(value: Any, for_iterator: Callable[[Iterator[object]], object], copies: dict[int, Any]) -> Any:
    """Copy containers and records. Unlike `deepcopy`, share all else, which may be a lock or a database's session."""
    kind = type(value)
    if kind in ATOMS:
        return value
    if id(value) in copies:
        return copies[id(value)]
    if kind is tuple or (isinstance(value, tuple) and hasattr(kind, "_fields") and not attributes_of(value)):
        return tuple.__new__(kind, [_copied(item, for_iterator, copies) for item in value])
    if kind in (list, deque, dict, OrderedDict, defaultdict):
        new = copies[id(value)] = value.copy()
        for place, item in value.items() if isinstance(value, dict) else enumerate(value):
            new[place] = _copied(item, for_iterator, copies)
        return new
    if is_record(value) and not hasattr(kind, "__del__") and (new := copy.copy(value)) is not value:
        copies[id(value)] = new
        slots = _layout(value.__class__).slots
        for name, item in attributes_of(value).items():
            if name in slots:
                slots[name].__set__(new, _copied(item, for_iterator, copies))
            else:
                vars(new)[name] = _copied(item, for_iterator, copies)
        return new
    if isinstance(value, Iterator) and not isinstance(value, io.IOBase):
        return for_iterator(value)
    return value.copy() if kind is set else value
