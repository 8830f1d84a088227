"""Gives a context variable a value for one block."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import TypeVar

Value = TypeVar("Value")


@contextlib.contextmanager
def assigned(variable: ContextVar[Value], value: Value) -> Iterator[None]:
    """Return the block."""
    token = variable.set(value)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # An abandoned coroutine is closed in another context.
            variable.reset(token)
