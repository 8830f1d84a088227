"""The keys of cached functions, such as `shop.report(customer=42)`.

Each argument is written in a canonical form that names its type and reads back in only one way, so different calls have
different keys. The forms depend on neither the process nor the version of Python. They have no `{`, which would begin a
hash tag.

One thing that a function can see is not in its key: the order of a dict, which `invalidate` should not need to know. A
call whose dicts are not sorted gets an `OrderedKey`. Its entry records that order, and misses in any other order.

A released form never changes, because the workers of two releases share keys during a deploy. Secrets, and fields that
their class hides, enter as digests: keys appear in logs and on `/debug`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime as dt
import functools
import hashlib
import inspect
import json
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from itertools import takewhile
from pathlib import Path, PurePath, PureWindowsPath
from typing import Any

from zephyr.client._memoize.argument_classes import ArgumentClasses, is_generated_row

KEY_BYTES_MAX = 1024
"""The longest key of `@cached`. It never changes, so that clients of all releases make the same keys."""
DEPTH_MAX = 32
_BUILT_IN = (str, bytes, int, float, list, tuple, dict, set, frozenset)
_ESCAPES = {code: f"\\x{code:02x}" for code in (*range(32), 127, ord("{"))} | {ord("\\"): "\\\\", ord("'"): "\\'"}
_PLAIN = (type(None), bool, int, float)
_BY_REPR = {"datetime.date", "datetime.datetime", "datetime.time", "datetime.timedelta", "decimal.Decimal", "uuid.UUID"}
_ZONES = {"builtins.NoneType", "datetime.timezone", "zoneinfo.ZoneInfo"}
"""Types are named, so that their modules need not be imported."""
_BY_TEXT = {
    *(f"ipaddress.IPv{version}{kind}" for version in (4, 6) for kind in ("Address", "Interface", "Network")),
    *("pydantic.networks._BaseUrl", "pydantic.networks._BaseMultiHostUrl"),
    *("pydantic_core._pydantic_core.Url", "pydantic_core._pydantic_core.MultiHostUrl"),
}
_FROZEN_DICTS = {"builtins.frozendict", "frozendict.frozendict", "frozendict._frozendict_py.frozendict"}
ORDER_DIGITS = 32
_PLACEHOLDERS = {"fastapi.params.Depends"}
"""Defaults that a framework replaces in each call. `invalidate` must not mistake them for the argument."""


def function_name(function: Callable[..., object]) -> str:
    """Return the name by which every process knows a function. Raises TypeError if it has none."""
    inner = inspect.unwrap(function)
    if inspect.ismethod(function) or not inspect.isfunction(inner) or inner.__name__ == "<lambda>":
        raise TypeError("a lambda, bound method or other callable has no name of its own: give cached a key=")
    return f"{_module_name(inner.__module__, inner.__globals__)}.{inner.__qualname__}"


def _module_name(name: str, names: Mapping[str, Any]) -> str:
    """Give a script the name that it has when it is imported."""
    if name not in ("__main__", "__mp_main__"):
        return name
    if names.get("__spec__") is not None or "__file__" not in names:
        return str(getattr(names.get("__spec__"), "name", "__main__"))
    return _script_name(names["__file__"])


@functools.cache
def _script_name(file: str) -> str:
    path = Path(file).absolute()
    packages = takewhile(lambda folder: (folder / "__init__.py").exists(), path.parents)
    return ".".join(reversed([path.stem, *(folder.name for folder in packages)]))


class OrderedKey(bytes):
    """The key of a call with a dict that is not sorted."""

    order: str
    """A digest of the order of all its dicts."""


def call_key(name: str, arguments: Mapping[str, object], classes: ArgumentClasses | None) -> bytes:
    """Return the key of a call. Raises TypeError for an argument without a stable form, or that `classes` refuses."""
    parts, forms = [], _Forms(classes)
    for parameter, value in arguments.items():
        try:
            parts.append(f"{parameter}={forms.of(value, DEPTH_MAX)}")
        except TypeError as error:  # noqa: PERF203
            raise TypeError(
                f"the argument {parameter} of {name} has no stable form for a key, because {error}: "
                "give cached a key=, or name it in ignore= if the result does not depend on it"
            ) from None
    key = shortened(f"{name}({','.join(parts)})".encode(errors="surrogateescape"))
    if forms.is_sorted:
        return key
    ordered = OrderedKey(key)
    ordered.order = hashlib.sha256(json.dumps(forms.orders).encode()).hexdigest()[:ORDER_DIGITS]
    return ordered


def have_one_form(first: object, second: object) -> bool:
    """Tell whether two values would share a key. Unlike `==`, that holds for NaN, and for classes without equality."""
    try:
        return _Forms(None).of(first, DEPTH_MAX) == _Forms(None).of(second, DEPTH_MAX)
    except TypeError:
        return False


class _Forms:
    """Writes the arguments of one call, and notes what their forms leave out."""

    __slots__ = ("_classes", "is_sorted", "orders")

    def __init__(self, classes: ArgumentClasses | None) -> None:
        self._classes = classes
        self.orders: list[list[str]] = []
        """The items of each dict, and the fields of each generated row, in the order that the function sees."""
        self.is_sorted = True

    def of(self, value: Any, depth: int) -> str:
        """Return the form of a value. Raises TypeError."""
        kind = type(value)
        if kind in _PLAIN:
            return repr(value)
        if kind is str:
            return f"'{value.translate(_ESCAPES).encode(errors='backslashreplace').decode()}'"
        if not depth:
            raise TypeError(f"it is nested more than {DEPTH_MAX} deep")
        if kind is dict:
            return f"dict({','.join(self._sorted(self._pairs(value, depth - 1)))})"
        if kind in (list, tuple, set, frozenset):
            items = [self.of(item, depth - 1) for item in value]
            return f"{kind.__name__}({','.join(items if kind in (list, tuple) else sorted(items))})"
        if isinstance(value, Enum):
            member = value.name if value.name in type(value).__members__ else value.value  # Flags can be combined.
            return f"{self._checked(_name_of(kind), kind)}({self.of(member, depth - 1)})"
        if kind is bytes or (_type_name(value) in _BY_REPR and _type_name(getattr(value, "tzinfo", None)) in _ZONES):
            return repr(value).replace("{", "\\x7b")
        return self._of_object(value, depth - 1).replace("{", "\\x7b")

    def _pairs(self, mapping: Mapping[object, object], depth: int) -> list[str]:
        return [f"{self.of(key, depth)}:{self.of(item, depth)}" for key, item in mapping.items()]

    def _sorted(self, items: list[str]) -> list[str]:
        self.orders.append(items)
        in_order = sorted(items)
        self.is_sorted &= in_order == items
        return in_order

    def _checked(self, text: str, kind: type) -> str:
        if self._classes is not None:
            self._classes.check(text, kind)
        return text

    def _of_object(self, value: Any, depth: int) -> str:
        kind = type(value)
        bases = {_name_of(base) for base in kind.__mro__}
        if kind is OrderedDict or _name_of(kind) in _FROZEN_DICTS:
            pairs = self._pairs(value, depth)  # The order of an `OrderedDict` is part of its equality.
            return f"{kind.__name__}({','.join(pairs if kind is OrderedDict else self._sorted(pairs))})"
        if kind in (dt.datetime, dt.time):
            return self._of_time(value, depth)
        if isinstance(value, dt.datetime):  # A subclass, such as pendulum's. Its text may be finer than microseconds.
            plain = dt.datetime.combine(dt.datetime.date(value), dt.datetime.timetz(value))
            return f"{self._checked(_name_of(kind), kind)}({self.of(plain, depth)},{self.of(value.isoformat(), depth)})"
        if isinstance(value, dt.tzinfo) and (zone := value if kind is dt.timezone else _zone_name(value)):
            return f"zone({zone!r})"
        if issubclass(kind, type):  # In Python 3.10, `list[int]` claims to be an instance.
            arguments = getattr(value, "__pydantic_generic_metadata__", {}).get("args")  # Its name lacks their modules.
            return self._checked(f"class({_name_of(value)}{arguments or ''})", value)
        if isinstance(value, PurePath):  # pathlib's own classes are in another module in some versions of Python.
            own_name = "windows_path" if isinstance(value, PureWindowsPath) else "path"
            name = own_name if kind.__module__.startswith("pathlib") else self._checked(_name_of(kind), kind)
            return f"{name}({self.of(str(value), depth)})"
        if not bases.isdisjoint(_BY_TEXT):
            text = str(value)
            return f"{kind.__name__}({(self._digest if '@' in text else self.of)(text, depth)})"  # A URL's password.
        if bases.isdisjoint(_PLACEHOLDERS) and (shown := _declared_fields(value)) is not None:
            return self._of_record(value, shown, depth)
        if hasattr(kind, "get_secret_value"):
            return f"secret({self._digest(value.get_secret_value(), depth)})"
        raise TypeError(f"it holds a {kind.__qualname__}")

    def _of_record(self, value: object, shown: dict[str, bool], depth: int) -> str:
        """Records share keys only if their classes have the same fields. Rows then differ at most in their order."""
        kind = type(value)
        if is_generated_row(kind):
            self._sorted([*shown])
        else:
            self._checked(f"{_name_of(kind)}({','.join(sorted(shown))})", kind)
        parts = [
            f"{name if name.isidentifier() else self.of(name, depth)}="
            + (self.of if shown.get(name, True) and not name.startswith("_") else self._digest)(item, depth)
            for name, item in sorted(_state(value, shown).items())
        ]
        return f"{_name_of(kind)}({','.join(parts)})"

    def _digest(self, value: object, depth: int) -> str:
        return f"#{hashlib.sha256(self.of(value, depth).encode()).hexdigest()}"

    def _of_time(self, value: dt.datetime | dt.time, depth: int) -> str:
        """A zone with a fixed offset counts as the standard library's, so that `invalidate` can be given that one."""
        assert value.tzinfo is not None
        if (fixed := _fixed(value.tzinfo)) and fixed.utcoffset(None) == value.utcoffset():
            return self.of(value.replace(tzinfo=fixed), depth + 1)
        parts = (value.replace(tzinfo=None), value.utcoffset(), _call_or_none(value.tzname), _zone_name(value.tzinfo))
        return f"zoned({','.join(self.of(part, depth + 1) for part in parts)})"


def _fixed(zone: dt.tzinfo) -> dt.timezone | None:
    """Return the equal zone of the standard library, if this one tells its offset without a date."""
    offset, name = _call_or_none(zone.utcoffset, None), _call_or_none(zone.tzname, None) or ""
    if offset is None:
        return None
    return dt.timezone(offset, name) if name.isalpha() and name not in ("UTC", "Z") else dt.timezone(offset)


def _call_or_none(method: Callable[..., Any], *arguments: None) -> Any:
    """Call a time zone method, or return None: an application's own zone may lack the method, or expect a date."""
    with contextlib.suppress(NotImplementedError, AttributeError, TypeError):
        return method(*arguments)
    return None


def _zone_name(zone: dt.tzinfo) -> str:
    """Return a name such as `Europe/Berlin` from where zoneinfo, pytz or dateutil keeps it, or an empty string."""
    names = [getattr(zone, attribute, None) for attribute in ("key", "zone", "_filename")]
    return next((name.rpartition("zoneinfo/")[2] for name in names if isinstance(name, str)), "")


def _declared_fields(value: Any) -> dict[str, bool] | None:
    """Return the fields of a record such as a dataclass, and whether its `repr` shows each. None if it is no record."""
    kind = type(value)
    if isinstance(value, tuple) and hasattr(kind, "_fields"):
        return dict.fromkeys(kind._fields, True)
    if isinstance(value, _BUILT_IN):  # Its fields would leave out its content.
        return None
    if dataclasses.is_dataclass(kind):
        return {field.name: field.repr for field in dataclasses.fields(kind)}
    if hasattr(kind, "__struct_fields__"):  # msgspec
        return dict.fromkeys(kind.__struct_fields__, True)
    if hasattr(kind, "__pydantic_fields_set__"):
        return {name: field.repr for name, field in kind.model_fields.items()}
    if hasattr(kind, "__fields_set__"):  # pydantic 1
        return {name: field.field_info.repr for name, field in kind.__fields__.items()}
    return None


def _state(value: object, fields: Iterable[str]) -> dict[str, object]:
    """Return a record's attributes, without cached properties: reading one must not change the key."""
    members = {name: item for base in reversed(type(value).__mro__) for name, item in vars(base).items()}
    further = [name for name in getattr(value, "__dict__", ()) if "cached" not in type(members.get(name)).__name__]
    further += [name for name, item in members.items() if inspect.ismemberdescriptor(item)]
    names = [*fields, *(name for name in further if not name.endswith("__"))]
    state = {name: getattr(value, name) for name in names if hasattr(value, name)}
    for table in ("__pydantic_extra__", "__pydantic_private__"):
        if items := getattr(value, table, None):  # An extra item may have the name of a field.
            state[table] = items
    return state


def _type_name(value: object) -> str:
    return _name_of(type(value))


def _name_of(kind: type) -> str:
    module = kind.__module__
    return f"{_module_name(module, getattr(sys.modules.get(module), '__dict__', {}))}.{kind.__qualname__}"


def shortened(key: bytes) -> bytes:
    """Return a key that every node accepts. An overlong one keeps its beginning, and ends in a hash of the whole."""
    if len(key) <= KEY_BYTES_MAX:
        return key
    digest = b"#" + hashlib.sha256(key).hexdigest().encode()
    return key[: KEY_BYTES_MAX - len(digest)].decode(errors="ignore").encode() + digest
