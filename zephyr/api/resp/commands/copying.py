"""RENAME and COPY. Each reads one key and then writes another, so neither is atomic as a whole."""

from __future__ import annotations

from zephyr.api import errors
from zephyr.api.errors import RefusedError
from zephyr.api.resp.commands.databases import database_index
from zephyr.api.resp.run.failures import succeeded
from zephyr.api.resp.session import Session
from zephyr.protocol.keys import Key, in_database, key_name
from zephyr.protocol.limits import copy_s
from zephyr.protocol.model import Failure, Outcome, ReadRequest, UpdateRequest
from zephyr.redis.arguments import SYNTAX_ERROR
from zephyr.redis.draft import Draft
from zephyr.redis.dumps import BUSY, dump, reference_to
from zephyr.redis.replies import OK, CommandError, Error, Reply
from zephyr.redis.requests import replies_for, request_for, watch_condition
from zephyr.store.entry import unpack_entry
from zephyr.store.large.head import body_bytes, is_head


async def rename(session: Session, old_name: bytes, new_name: bytes) -> Reply:
    """RENAME key newkey: read, write, delete. A value that is written to the old key meanwhile stays there."""
    record = await _read(session, old_name)
    if record is None:
        raise CommandError("ERR no such key")
    if old_name == new_name:
        return OK
    session.api.splits["rename"] += 1
    await _write(session, old_name, record, session.key(new_name), may_replace=True)
    deletion = UpdateRequest(session.key(old_name), "delete", (watch_condition(record),))
    try:
        deleted = await session.commands.outcome(session.caller, deletion)
    except RefusedError as refused:
        deleted = Outcome(Failure.UNAVAILABLE, refused.detail)
    if deleted.failure not in (None, Failure.PRECONDITION):
        detail = f"the new key was written, but the old one may remain: {deleted.detail}"
        raise RefusedError(errors.FAILURES[Failure.UNKNOWN], detail)
    return OK


async def copy(session: Session, old_name: bytes, new_name: bytes, *options: bytes) -> Reply:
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
    if (database, new_name) == (session.database, old_name):
        raise CommandError("ERR source and destination objects are the same")
    record = await _read(session, old_name)
    if record is None:
        return 0
    session.api.splits["copy"] += 1
    return int(await _write(session, old_name, record, in_database(database, new_name), may_replace=may_replace))


async def _read(session: Session, name: bytes) -> bytes | None:
    return succeeded(await session.commands.outcome(session.caller, ReadRequest(session.key(name)))).record


async def _write(session: Session, old_name: bytes, record: bytes, key: Key, *, may_replace: bool) -> bool:
    """Give a key the value and the expiry of a record. Return False if it keeps a value of its own."""
    commands, value_max = session.commands, session.commands.settings.value_max
    old = Draft(unpack_entry(record), commands.now().unix_ms, value_max)
    if may_replace and old.type_name == "string" and not old.expires_unix_ms:
        words = [b"set", key_name(key), old.string() or b""]  # A plain write needs no round.
    else:
        payload = reference_to(session.key(old_name), record) if is_head(record) else dump(old) or b""
        words = [b"restore", key_name(key), b"%d" % old.expires_unix_ms, payload, b"absttl"]
        words += [b"replace"] if may_replace else []
    request = request_for(key, [words], value_max)
    if is_head(record):
        request.timeout_s = commands.settings.request_timeout + copy_s(body_bytes(record))
    [reply] = replies_for(request, [words], succeeded(await commands.outcome(session.caller, request)), 0, value_max)
    if isinstance(reply, Error) and reply.text != BUSY:
        raise CommandError(reply.text)
    return reply == OK
