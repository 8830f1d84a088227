"""The answer to a peer's request that needs other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from zephyr.protocol.operations import Answer


class LateAnswer:
    """Like a future, whose result would take one more turn of the event loop."""

    send: Callable[[Answer], None]
    """The connection sets this as soon as it gets the object."""

    def give(self, _ticket: int, answer: Any) -> None:
        """Send the answer."""
        self.send(answer)

    def follow(self, future: asyncio.Future[Answer]) -> None:
        """Send the result of a future."""
        future.add_done_callback(lambda done: self.send(done.result()))
