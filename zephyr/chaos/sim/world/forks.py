"""Copies of this process, in which a simulation can go on without any effect on the original."""

import gc
import os
import pickle
import traceback
import warnings
from collections.abc import Callable
from typing import TypeVar

_T = TypeVar("_T")


def in_copy(work: Callable[[], _T]) -> _T:
    """Do some work in a copy of this process, and return its result."""
    reading, writing = os.pipe()
    with warnings.catch_warnings():  # The workers of pytest have a thread, which the copy does not need.
        warnings.filterwarnings("ignore", ".*use of fork", DeprecationWarning)
        child = os.fork()
    if child == 0:
        try:
            gc.disable()  # A collection would touch, and so copy, every page.
            with os.fdopen(writing, "wb") as pipe:
                pickle.dump(work(), pipe)
        except Exception:  # noqa: BLE001 - the parent fails for lack of a result
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writing)
    try:
        with os.fdopen(reading, "rb") as pipe:
            result: _T = pickle.load(pipe)  # noqa: S301 - from its own copy
    finally:
        os.waitpid(child, 0)
    return result
