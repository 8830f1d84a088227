"""The messages of a transaction. They leave together, after all its writes.

    its writes                      its messages                  PUBLISH replies
    all ran                         are sent                      the number of receivers
    none has changed anything       are dropped                   an error
    some ran, or may have           count as missed               an error

As in Redis, a command that gets an error of its own, such as WRONGTYPE, has run.
"""

from __future__ import annotations

import asyncio
from typing import Final, Literal, TypeAlias

from zephyr.api.commands import Commands
from zephyr.api.resp.run.failures import error_reply, refusal_of
from zephyr.protocol.posts import UNKNOWN_POSTS, Post
from zephyr.redis.replies import Error, Publishing

Fate: TypeAlias = Literal["ran", "failed", "unknown"]
RECEIVERS: Final = object()
"""Stands for the reply to a PUBLISH until that is known."""
_NOT_SENT: Final = Error("ERR the message was not sent, because a write of its transaction failed")


class Announcement:
    """Sends the messages of one transaction, or of one of its parts."""

    def __init__(self, commands: Commands) -> None:
        self.fates: set[Fate] = set()
        """What has become of the writes."""
        self._commands = commands
        self._is_sent = False

    async def send(self, replies: list[object]) -> None:
        """Send the messages of the replies that are `Publishing`, and put the final replies in their place."""
        posts: list[Post] = [post for reply in replies if isinstance(reply, Publishing) for post in reply.posts]
        results: list[object] = [_NOT_SENT] * len(posts)
        self._is_sent = True
        if "unknown" in self.fates or len(self.fates) > 1:
            await asyncio.shield(self._commands.announce([UNKNOWN_POSTS]))
        elif posts and "failed" not in self.fates:
            outcome = await asyncio.shield(self._commands.announce(posts))
            results = outcome.replies if outcome.failure is None else [error_reply(refusal_of(outcome))] * len(posts)
        count = 0
        for place, reply in enumerate(replies):
            if isinstance(reply, Publishing):
                replies[place] = results[count] if reply.reply is RECEIVERS else reply.reply
                count += len(reply.posts)

    def abandon(self) -> None:
        """Note that the client is gone. The writes that have begun end within their timeout."""
        if not self._is_sent:
            commands = self._commands
            asyncio.get_running_loop().call_later(commands.settings.request_timeout, commands.announce, [UNKNOWN_POSTS])
