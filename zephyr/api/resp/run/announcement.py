"""The messages of a transaction or a script. They leave together, after all its writes.

    its writes                      its messages                  PUBLISH replies
    all ran                         are sent                      the number of receivers
    none has changed anything       are dropped                   an error
    some ran, or may have           count as missed               an error

Nothing counts as missed unless there is a message, or a script that may publish has left no reply to tell.
As in Redis, a command that gets an error of its own, such as WRONGTYPE, has run.
"""

from __future__ import annotations

import asyncio
from typing import Final, Literal, TypeAlias

from zephyr.api.commands import Commands
from zephyr.api.errors import RefusedError
from zephyr.api.resp.failures import UNKNOWN_STATUS, error_reply, refusal_of, status_of
from zephyr.api.resp.run.many_keys import Pending
from zephyr.api.resp.run.work import RECEIVERS
from zephyr.protocol.posts import UNKNOWN_POSTS, Post
from zephyr.redis.replies import CommandError, Error, Publishing

Fate: TypeAlias = Literal["ran", "failed", "unknown"]
_NOT_SENT: Final = Error("ERR the message was not sent, because a write of its transaction failed")


class Announcement:
    """Sends the messages of one `Execution`."""

    def __init__(self, commands: Commands) -> None:
        self.is_expected = False
        """Whether a command has published, or is a script that may."""
        self.fates: set[Fate] = set()
        """What has become of the writes."""
        self._commands = commands
        self.may_have_more = False
        """Whether there may be messages beyond those in the replies."""

    def note_failure(self, error: Exception) -> None:
        """Note a write that has failed."""
        is_known = isinstance(error, CommandError | RefusedError) and status_of(error) != UNKNOWN_STATUS
        self.fates.add("failed" if is_known else "unknown")

    def note_blocks(self, command: Pending) -> None:
        """Note what has become of a command that may write on keys."""
        for share in command.shares:
            has_reply = isinstance(share.result, list) and not (share.is_discarded or share.has_lost_replies)
            self.may_have_more |= command.may_publish and not has_reply
            if isinstance(share.result, Exception):
                self.note_failure(share.result)
            elif share.is_discarded:
                self.fates.add("failed")
            else:
                self.fates.add("unknown" if share.has_lost_replies and command.may_publish else "ran")

    async def send(self, replies: list[object]) -> None:
        """Send the messages of the replies that are `Publishing`, and put the final replies in their place."""
        posts: list[Post] = [post for reply in replies if isinstance(reply, Publishing) for post in reply.posts]
        results: list[object] = [_NOT_SENT] * len(posts)
        if "unknown" in self.fates or len(self.fates) > 1:
            if posts or self.may_have_more:
                await asyncio.shield(self._commands.announce([UNKNOWN_POSTS]))
        elif posts and "failed" not in self.fates:
            outcome = await asyncio.shield(self._commands.announce(posts))
            results = outcome.replies if outcome.failure is None else [error_reply(refusal_of(outcome))] * len(posts)
        count = 0
        for place, reply in enumerate(replies):
            if isinstance(reply, Publishing):
                replies[place] = results[count] if reply.reply is RECEIVERS else reply.reply
                count += len(reply.posts)
