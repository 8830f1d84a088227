"""RENAME, RENAMENX and COPY keep the content type of a value, with the headers that are stored beside it."""

import pytest

from tests.support.resp.one_key import KEY, OneKey
from zephyr.protocol.keys import in_database
from zephyr.protocol.model import WriteRequest
from zephyr.ring.slots import key_slot
from zephyr.store.record import DEFAULT_CONTENT_TYPE, record_content_type, record_is_compressed, record_value

HTML = b"text/html\r\nContent-Encoding: gzip"
PAGE = b"<p>page</p>" * 1000
MOVES = {
    "RENAME old new": b"new",
    "RENAME old {old}new": b"{old}new",
    "RENAMENX old new": b"new",
    "COPY old new": b"new",
    "COPY old taken REPLACE": b"taken",
    "COPY old old DB 2": in_database(2, b"old"),
}


async def put(served, key, value, content_type, ttl_ms=None):
    session = next(iter(served.api.sessions.values()))
    outcome = await session.commands.outcome(session.caller, WriteRequest(key, value, content_type, ttl_ms))
    assert outcome.failure is None


def stored(served, key):
    return served.node.store.stored(key_slot(key), key)


@pytest.mark.parametrize("ttl_ms", [None, 600_000])
@pytest.mark.parametrize("is_transaction", [False, True])
async def test_each_move_keeps_the_content_type(served, redis, ttl_ms, is_transaction):
    for value in b"small", PAGE:
        for move, new in MOVES.items():
            await redis("FLUSHALL")
            await put(served, b"old", value, HTML, ttl_ms)
            await put(served, b"taken", b"other", b"image/png")
            await (redis("MULTI", move, "EXEC") if is_transaction else redis(move))
            record = stored(served, new)
            assert (record_content_type(record), record_value(record)) == (HTML, value), move
            assert record_is_compressed(record) == (value == PAGE)


@pytest.mark.parametrize("ttl_ms", [None, 600_000])
async def test_a_value_without_a_content_type_does_not_get_that_of_the_key_which_it_replaces(served, redis, ttl_ms):
    await put(served, b"old", b"value", b"", ttl_ms)
    await put(served, b"new", b"other", HTML)
    await redis("RENAME old new")
    assert record_content_type(stored(served, b"new")) == DEFAULT_CONTENT_TYPE


@pytest.mark.parametrize("flaw", ["too few arguments", "damaged payload", "long type", "hash"])
def test_a_malformed_typed_restore_of_a_peer_changes_nothing(flaw):
    key, other = OneKey(), OneKey()
    key(b"set", KEY, b"kept")
    other(*([b"hset", KEY, b"f", b"v"] if flaw == "hash" else [b"set", KEY, b"v"]))
    payload = other(b"dump", KEY) + (b"x" if flaw == "damaged payload" else b"")
    argv = [b"restore|typed", KEY, b"0", payload, b"replace", bytes(256) if flaw == "long type" else HTML]
    assert key(*argv[: 3 if flaw == "too few arguments" else None]).text.startswith("ERR")
    assert (key(b"get", KEY), record_content_type(key.record)) == (b"kept", DEFAULT_CONTENT_TYPE)
