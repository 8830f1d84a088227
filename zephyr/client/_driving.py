"""Drives a generator that yields whole operations, as those of fills and locks do.

The result of each is sent into the generator, and its ClientError is thrown there.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

from zephyr.client.errors import ClientError
from zephyr.client.failover import Result

Step = TypeVar("Step")


def drive(steps: Generator[Step, Any, Result], take: Callable[[Step], object]) -> Result:
    """Take each step, and return the generator's result."""
    try:
        step = next(steps)
        while True:
            try:
                outcome = take(step)
            except ClientError as error:  # noqa: PERF203  # each step may fail
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as stop:
        result: Result = stop.value
        return result


async def drive_async(steps: Generator[Step, Any, Result], take: Callable[[Step], Awaitable[object]]) -> Result:
    """Like `drive`, on an event loop."""
    try:
        step = next(steps)
        while True:
            try:
                outcome = await take(step)
            except ClientError as error:  # noqa: PERF203  # each step may fail
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as stop:
        result: Result = stop.value
        return result
