"""The lock of the Django backend."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from zephyr.client.django._errors import also_of_redis
from zephyr.client.errors import LockError, LockNotOwnedError
from zephyr.client.failover import Result
from zephyr.client.locks import Lock


class DjangoLock(Lock):
    """A `Lock` whose errors an `except redis.exceptions.LockError` catches. It meets an outage as its alias's `add`."""

    error = also_of_redis(LockError, "LockError")
    not_owned_error = also_of_redis(LockNotOwnedError, "LockNotOwnedError")

    def __init__(self, insist: Callable[[Callable[[], Any]], Any], *arguments: Any, **options: Any) -> None:
        """`insist` makes a call of the alias whose failure is never ignored."""
        super().__init__(*arguments, **options)
        self._insist = insist

    def _take(self, calls: Generator[Any, Any, Result]) -> Result:
        result: Result = self._insist(partial(super()._take, calls))
        return result
