"""Hides the store's containers from Python's garbage collector, whose full collections stop the event loop.

Since Python 3.14, a collection visits each item of every dict, which takes 0.17 s for a million keys. The store's
containers hold only keys and records, so they can be part of no cycle. Reference counting frees them as before.
"""

import ctypes
from typing import Final, TypeVar

_T = TypeVar("_T")
_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


def untracked(container: _T) -> _T:
    """Return the same container, hidden. It must be of a type that the collector tracks, such as a dict or a list."""
    _untrack(container)
    return container
