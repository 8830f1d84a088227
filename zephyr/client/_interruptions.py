"""Tells a failure of the application's code from an exception that has interrupted it.

A serializer or a validator may raise anything, so the client must catch `Exception` around them. But a signal handler
can raise one there too, as Celery does at a task's soft time limit, and it does so only once. A failure repeats.
"""

from __future__ import annotations

from collections.abc import Callable


def raise_unless_repeated(error: Exception, work: Callable[[], object]) -> None:
    """Return if `work`, which has raised `error`, fails again in the same way. Otherwise raise the interruption."""
    second = _failure_of(work)
    if type(second) is type(error):
        return
    if second is not None and type(_failure_of(work)) is type(error):  # It was the second attempt that was interrupted.
        raise second
    raise error


def _failure_of(work: Callable[[], object]) -> Exception | None:
    try:
        work()
    except Exception as error:  # noqa: BLE001  # the caller decides
        return error
    return None
