"""PUBLISH, and the messages of scripts and transactions.

PUBLISH is a barrier of its pipeline, and so is a script that may call it. A message therefore leaves after the earlier
writes of its connection have ended, and after its earlier messages.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Final

from zephyr.api.access import Role
from zephyr.api.errors import RefusedError
from zephyr.api.resp.commands import clearing, scripts
from zephyr.api.resp.run.failures import error_reply, status_of, succeeded
from zephyr.api.resp.run.many_keys import Partial
from zephyr.api.resp.session import Session
from zephyr.api.resp.spec import Spec
from zephyr.api.resp.wire.encoding import Encoded, encode
from zephyr.api.resp.wire.parser import Parsed
from zephyr.protocol.limits import BATCH_BYTES_MAX
from zephyr.protocol.model import Failure, Outcome, PublishRequest
from zephyr.protocol.posts import UNKNOWN_POSTS, Post
from zephyr.redis.publishing import post_of
from zephyr.redis.replies import CommandError, Publishing
from zephyr.redis.requests import command_reply, command_request
from zephyr.redis.scripts import LISTS_KEYS, script_key

AT_ONCE_MAX: Final = 256
"""Limit of the PUBLISH commands in a row that share a request."""


def take_posts(words: list[bytes], queue: deque[Parsed], value_max: int) -> list[Post]:
    """Return the message of a PUBLISH, and take those of the valid ones behind it. Raises `CommandError`."""
    posts, size_bytes = [post_of(words, value_max)], len(words[2])
    while queue and len(posts) < AT_ONCE_MAX and size_bytes < BATCH_BYTES_MAX:
        following = queue[0]
        if not isinstance(following, list) or len(following) != 3 or following[0] != words[0]:
            break
        try:
            posts.append(post_of(following, value_max))
        except CommandError:
            break
        size_bytes += len(following[2])
        queue.popleft()
    return posts


async def publish(session: Session, spec: Spec, posts: list[Post]) -> object:
    """Return the replies to a row of PUBLISH commands. The pipeline counts only the first."""
    session.api.statistics.of(spec.name).replies += len(posts) - 1
    try:
        outcome = await session.commands.ask(session.caller, Role.WRITE, PublishRequest(posts))
        data, status = b"".join([encode(count, 2) for count in succeeded(outcome).replies]), 200
    except RefusedError as refused:
        if len(posts) == 1:
            raise
        error = error_reply(refused)
        session.api.statistics.count_error(session.sender(), spec, error, len(posts))
        data, status = encode(error, 2) * len(posts), status_of(refused)
    return Partial(Encoded(data, data), status)


async def run_script(session: Session, words: list[bytes]) -> object:
    """Run a script that may publish. Its messages leave even if the client goes away meanwhile."""
    commands, name, value_max = session.commands, script_key(words), session.commands.settings.value_max
    ended: asyncio.Future[tuple[Any, asyncio.Future[Outcome] | None]] = asyncio.get_running_loop().create_future()

    def end(reply: object) -> None:
        if isinstance(reply, Publishing):
            ended.set_result((reply.reply, commands.announce(reply.posts)))
        else:
            is_unknown = isinstance(reply, Outcome) and reply.failure is Failure.UNKNOWN
            ended.set_result((reply, commands.announce([UNKNOWN_POSTS]) if is_unknown else None))

    def on_outcome(outcome: Outcome) -> None:
        end(outcome if outcome.failure is not None else command_reply(request, words, outcome, 0, value_max))

    if name is None:
        here = scripts.run_here(session, words)
        if here == LISTS_KEYS:
            return await clearing.run(session, words)
        end(await scripts.run_with_room(session, words, here) if type(here) is scripts.NoRoom else here)
    else:
        request = command_request(session.key(name), words, value_max, session.api.next_seed())
        if (known := commands.submit(session.caller, request, commands.now(), on_outcome)) is not None:
            on_outcome(known)
    reply, sent = await asyncio.shield(ended)
    if isinstance(reply, Outcome):
        succeeded(reply)
    if sent is not None:
        await asyncio.shield(sent)
    return reply
