"""The keys of cached functions, such as `shop.report(customer=42)`.

Each argument is written in a form that names its type and reads back in only one way, so different calls have different
keys. The forms depend on neither the process nor the version of Python. They have no `{`, which would begin a hash tag.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import sys
from collections.abc import Callable, Mapping
from enum import Enum
from itertools import takewhile
from pathlib import Path
from typing import Any

KEY_BYTES_MAX = 1024
"""The limit of the nodes."""
DEPTH_MAX = 32
_ESCAPES = {code: f"\\x{code:02x}" for code in (*range(32), 127, ord("{"))} | {ord("\\"): "\\\\", ord("'"): "\\'"}
_PLAIN = (type(None), bool, int, float)
_BY_REPR = {"datetime.date", "datetime.datetime", "datetime.time", "datetime.timedelta", "decimal.Decimal", "uuid.UUID"}
_ZONES = {"builtins.NoneType", "datetime.timezone", "zoneinfo.ZoneInfo"}
"""Types are named, so that their modules need not be imported."""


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


def call_key(name: str, arguments: Mapping[str, object]) -> str:
    """Return the key of a call. Raises TypeError for an argument without a stable form."""
    parts = []
    for parameter, value in arguments.items():
        try:
            parts.append(f"{parameter}={_form(value, DEPTH_MAX)}")
        except TypeError as error:  # noqa: PERF203
            raise TypeError(
                f"the argument {parameter} of {name} has no stable form for a key, because {error}: give cached a key="
            ) from None
    return f"{name}({','.join(parts)})"


def _form(value: Any, depth: int) -> str:
    kind = type(value)
    if kind in _PLAIN:
        return repr(value)
    if kind is str:
        return f"'{value.translate(_ESCAPES).encode(errors='backslashreplace').decode()}'"
    if not depth:
        raise TypeError(f"it is nested more than {DEPTH_MAX} deep")
    if kind is dict:
        pairs = sorted(f"{_form(key, depth - 1)}:{_form(item, depth - 1)}" for key, item in value.items())
        return f"dict({','.join(pairs)})"
    if kind in (list, tuple, set, frozenset):
        items = [_form(item, depth - 1) for item in value]
        return f"{kind.__name__}({','.join(items if kind in (list, tuple) else sorted(items))})"
    if isinstance(value, Enum):
        member = value.name if value.name in type(value).__members__ else value.value  # Flags can be combined.
        return f"{_type_name(value)}({_form(member, depth - 1)})"
    if kind is bytes or (_type_name(value) in _BY_REPR and _type_name(getattr(value, "tzinfo", None)) in _ZONES):
        return repr(value).replace("{", "\\x7b")
    raise TypeError(f"it holds a {kind.__qualname__}")


def _type_name(value: object) -> str:
    module = type(value).__module__
    return f"{_module_name(module, getattr(sys.modules.get(module), '__dict__', {}))}.{type(value).__qualname__}"


def shortened(key: bytes) -> bytes:
    """Return a key that a node accepts. An overlong one keeps its beginning, and ends in a hash of the whole."""
    if len(key) <= KEY_BYTES_MAX:
        return key
    digest = b"#" + hashlib.sha256(key).hexdigest().encode()
    return key[: KEY_BYTES_MAX - len(digest)].decode(errors="ignore").encode() + digest
