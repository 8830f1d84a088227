"""RENAME, RENAMENX and COPY: their arguments, and the running of their steps (`zephyr.redis.moves`)."""

from __future__ import annotations

import asyncio
from math import inf

from zephyr.api.errors import RefusedError
from zephyr.api.resp.commands.databases import database_index
from zephyr.api.resp.failures import refusal_of
from zephyr.api.resp.session import RedisSession
from zephyr.protocol.keys import Key, in_database
from zephyr.protocol.model import Failure, Outcome, ReadRequest
from zephyr.redis.arguments import SYNTAX_ERROR
from zephyr.redis.moves import KeyMove, MoveError, Steps, advance
from zephyr.redis.replies import CommandError, Reply


async def rename(session: RedisSession, old_name: bytes, new_name: bytes) -> Reply:
    """RENAME key newkey. It outlives its connection, because it may hold updates that are in neither key."""
    move = _move(session, old_name, session.key(new_name))
    return await _run_to_end(session, "rename", move, move.rename())


async def renamenx(session: RedisSession, old_name: bytes, new_name: bytes) -> Reply:
    """RENAMENX key newkey. It outlives its connection, because a repetition would find the new key and leave both."""
    move = _move(session, old_name, session.key(new_name))
    return await _run_to_end(session, "renamenx", move, move.rename_if_absent())


async def copy(session: RedisSession, old_name: bytes, new_name: bytes, *options: bytes) -> Reply:
    """COPY key newkey [DB index] [REPLACE]."""
    database, may_replace, at = session.database, False, 0
    while at < len(options):
        option, at = options[at].lower(), at + 1
        if option == b"replace":
            may_replace = True
        elif option == b"db" and at < len(options):
            database, at = database_index(options[at]), at + 1
        else:
            raise CommandError(SYNTAX_ERROR)
    move = _move(session, old_name, in_database(database, new_name))
    return await _run(session, "copy", move, move.copy(may_replace=may_replace))


def _move(session: RedisSession, old_name: bytes, new: Key) -> KeyMove:
    commands = session.commands
    version = commands.served_node().cluster_version()
    return KeyMove(session.key(old_name), new, commands.settings, version, lambda: commands.now().unix_ms)


async def _run_to_end(session: RedisSession, name: str, move: KeyMove, steps: Steps) -> Reply:
    task = asyncio.get_running_loop().create_task(_run(session, name, move, steps))
    session.api.listener.tasks.add(task)
    task.add_done_callback(session.api.listener.tasks.discard)
    return await asyncio.shield(task)


async def _run(session: RedisSession, name: str, move: KeyMove, steps: Steps) -> Reply:
    caller, arrival_s = session.caller, session.caller.arrival_s
    is_punctual = not session.commands.is_late(caller)
    try:
        request = advance(steps, None)
        while request is not None:
            if type(request) is not ReadRequest:  # NOLOOP covers its writes. Its reads are not the client's.
                request.ticket = session.window.ticket
            if is_punctual and move.has_copied_large:  # A refusal would leave updates in neither key, or in both.
                caller.arrival_s = inf
            try:
                outcome = await session.commands.outcome(caller, request)
            except RefusedError as refused:
                if not move.has_written:
                    raise
                outcome = Outcome(Failure.UNAVAILABLE, refused.detail)
            request = advance(steps, outcome)
    except MoveError as error:
        raise refusal_of(error.outcome) from None
    finally:
        caller.arrival_s = arrival_s
        session.api.splits[name] += move.is_split
    return move.reply
