"""The deferred reply to a peer's request, for example one that needs other nodes."""

import asyncio
from collections.abc import Callable
from typing import Any

from zephyr.protocol.operations.message import Answer


class LateAnswer:
    """Sends a deferred reply as soon as it is ready. A future would take one more turn of the event loop."""

    send: Callable[[Answer], None]
    """The connection sets this as soon as it gets the object."""

    def give(self, _reply_id: int, answer: Any) -> None:
        """Send the reply."""
        self.send(answer)

    def follow(self, future: asyncio.Future[Answer]) -> None:
        """Send the result of a future."""
        future.add_done_callback(lambda done: self.send(done.result()))
