"""Refuses an argument whose class would share its keys with another class of the same name.

A key names a class by its module and its qualified name, because every process must make the same key. Two classes from
one factory have the same name, so a process remembers the class that it has met under each. It cannot know a class that
only another process has used.
"""

from __future__ import annotations

import sys
from typing import Any

CLASSES_MAX = 4096
"""A function remembers this many classes. Then it forgets them all, so that generated names cannot fill the memory."""
_OF_ANY_ROW = {
    *("__annotations__", "__dict__", "__doc__", "__firstlineno__", "__getnewargs__", "__match_args__", "__module__"),
    *("__new__", "__reduce__", "__replace__", "__repr__", "__slots__", "__static_attributes__"),
    *("_asdict", "_field_defaults", "_fields", "_make", "_replace"),
}
"""What `namedtuple` and the database drivers put into a class."""


class ArgumentClasses:
    """The classes that one cached function has met in its arguments."""

    def __init__(self) -> None:
        self._first: dict[str, tuple[object, object]] = {}
        """The text that stands for a class in a key -> the `_run_of` that class."""
        self._accepted: set[tuple[str, type]] = set()

    def check(self, text: str, kind: type) -> None:
        """Note that a text stands for a class. Raises TypeError if it has stood for another one."""
        if (text, kind) in self._accepted:
            return
        run, earlier = _run_of(kind), self._first.get(text)
        if earlier is not None and not _is_redefined(kind, earlier, run):
            raise TypeError(f"another class is also called {kind.__module__}.{kind.__qualname__}")
        if len(self._accepted) >= CLASSES_MAX:
            self._first, self._accepted = {}, set()
        self._first[text] = run
        self._accepted.add((text, kind))


def _run_of(kind: type) -> tuple[object, object]:
    """Identify the execution of a class's module. A reload gives it a new spec, and a script's rerun a new module."""
    module = sys.modules.get(kind.__module__)
    return module, getattr(module, "__spec__", None)


def _is_redefined(kind: type, earlier: tuple[object, object], run: tuple[object, object]) -> bool:
    """Tell whether a class replaces an earlier one. In a notebook, which has no runs, it has taken over the name."""
    module, spec = run
    is_interactive = spec is None and not hasattr(module, "__file__")
    return module is not earlier[0] or spec is not earlier[1] or (is_interactive and _has_its_name(kind))


def _has_its_name(kind: type) -> bool:
    found: Any = sys.modules.get(kind.__module__)
    for name in kind.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is kind


def is_generated_row(kind: Any) -> bool:
    """Tell whether a class is a named tuple that a driver has made for one query. It has nothing but its fields."""
    if not (issubclass(kind, tuple) and hasattr(kind, "_fields")) or _has_its_name(kind):
        return False
    return all(_OF_ANY_ROW.issuperset(vars(base).keys() - kind._fields) for base in kind.__mro__[:-2])
