"""The lock of the Django backend. Code that was written for django-redis catches the errors of redis-py."""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec

from zephyr.client.errors import LockError, LockNotOwnedError
from zephyr.client.locks import Lock


def _also_of_redis(own: type[Exception]) -> type[Exception]:
    """Return a subclass of one of our errors that is also redis-py's of that name, if redis-py is installed."""
    if find_spec("redis") is None:
        return own
    theirs = getattr(import_module("redis.exceptions"), own.__name__)
    return type(own.__name__, (own, theirs), {"__module__": __name__, "__reduce__": _reduced})


def _reduced(error: Exception) -> tuple[type, tuple[object, ...]]:
    """Task queues pickle errors, and cannot import a class that was made here."""
    return type(error).__bases__[0], error.args


class DjangoLock(Lock):
    """A `Lock` whose errors an `except redis.exceptions.LockError` catches."""

    error = _also_of_redis(LockError)
    not_owned_error = _also_of_redis(LockNotOwnedError)
