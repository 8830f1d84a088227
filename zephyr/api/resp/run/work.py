"""What a command has left to do after `zephyr.api.resp.run.plan` has looked at it."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, NamedTuple

from zephyr.api.resp.spec import Spec

RECEIVERS: Final = object()
"""Stands for the reply to a PUBLISH until that is known."""


class OnKeys:
    """A command that runs on each of its keys by itself (`zephyr.redis`)."""

    def __init__(self, spec: Spec, words: list[bytes], name: bytes | None, *, may_publish: bool = False) -> None:
        self.spec = spec
        self.words = words
        self.name = name
        """Its key. None if it may have several, which `Spec.keys` describes."""
        self.may_publish = may_publish

    def shares(self) -> Iterator[tuple[bytes, list[bytes]]]:
        """Yield each key with the command that runs on it."""
        words, step = self.words, self.spec.keys[2]
        if self.name is not None:
            yield self.name, words
            return
        for at in range(1, len(words), step):
            yield words[at], [words[0], *words[at : at + step]]


class Task:
    """A command of several steps."""

    def __init__(self, start: Callable[[], Coroutine[Any, Any, object]], *, uses_keys: bool = True) -> None:
        self.start = start
        self.uses_keys = uses_keys
        """Whether it must run after the earlier commands of a transaction, and before the later ones."""


class Partial(NamedTuple):
    """A reply with failures inside, and the status under which metrics count it."""

    reply: Any
    status: int


class Unfinished(NamedTuple):
    """A piece of the reply to EXEC, and the task that continues it."""

    reply: Any
    rest: Task
