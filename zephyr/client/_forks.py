"""Gives a forked process its own copies of the containers that threads share.

Without the GIL, each dict and set has a lock. A child can inherit it from a thread that it does not have, and would
wait for ever. So the forking thread copies these containers, and the child never touches the originals.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from typing import Any

_registered: list[tuple[weakref.ref[Any], str]] = []
_prepared = threading.local()
"""The copies for the fork that this thread is making."""


def copy_at_fork(owner: object, attribute: str) -> None:
    """Replace an attribute by a copy in each forked process, for as long as its owner lives."""
    if not has_gil():
        _registered.append((weakref.ref(owner, lambda gone: _registered.remove((gone, attribute))), attribute))


def has_gil() -> bool:
    """Return whether this build of Python always has the GIL, which makes copies needless."""
    return "t" not in getattr(sys, "abiflags", "")


def _prepare() -> None:
    _prepared.registered = registered = _registered.copy()
    owners = [(owner, name) for reference, name in registered if (owner := reference()) is not None]
    _prepared.copies = [(owner, name, getattr(owner, name).copy()) for owner, name in owners]


def _drop() -> None:
    vars(_prepared).clear()


def _adopt() -> None:
    global _registered  # noqa: PLW0603  # This list has a lock too.
    _registered = _prepared.registered
    for owner, name, copy in _prepared.copies:
        setattr(owner, name, copy)
    _drop()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_prepare, after_in_parent=_drop, after_in_child=_adopt)
