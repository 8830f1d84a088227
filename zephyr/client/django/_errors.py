"""Code that was written for django-redis catches the errors of redis-py, so the backend's errors are those too."""

from __future__ import annotations

import functools
from importlib import import_module
from typing import Any

from zephyr.client.errors import ClientError, OutcomeUnknownError, UnavailableError

OUTAGES = (UnavailableError, OutcomeUnknownError)


@functools.cache
def also_of_redis(own: type[ClientError], name: str) -> type[ClientError]:
    """Return a subclass of one of our errors that is also redis-py's of this name, if redis-py is installed."""
    try:
        theirs = getattr(import_module("redis.exceptions"), name)
    except (ImportError, AttributeError):
        return own
    if issubclass(own, theirs):
        return own
    members = {"__module__": own.__module__, "__reduce__": _reduced, "__repr__": own.__repr__}
    return type(own.__name__, (own, theirs), members)


def as_connection_error(error: ClientError) -> ClientError:
    """Return an error of an outage that `except redis.exceptions.ConnectionError` catches too."""
    own: Any = type(error)
    twin = also_of_redis(own, "ConnectionError")(str(error), error.status, error.retry_after)
    return twin.with_traceback(error.__traceback__)


def _reduced(error: ClientError) -> tuple[type, tuple[object, ...]]:
    """Task queues pickle errors, and cannot import a class that was made here."""
    return type(error).__bases__[0], (str(error), error.status, error.retry_after)
