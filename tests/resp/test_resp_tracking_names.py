"""Each "drop everything" is followed by the names of the keys, for the clients that ignore it."""

import dataclasses

import pytest

from tests.support.resp.tracking_wire import ALL, LINES, MONITOR, READ, WRITE, redirected, tracking
from tests.support.resp.wire import PATIENT, serving
from tests.support.waiting import until
from zephyr.api.resp.tracking import encode_invalidations
from zephyr.tracking import readers

KEYS_MAX = 40
NAMES = [b"key:%03d" % number for number in range(3 * KEYS_MAX)]
ROUTES = ["own", "redirect", "subscriber"]


@pytest.fixture(autouse=True)
def _short_queues(monkeypatch):
    monkeypatch.setattr(readers, "KEYS_MAX", KEYS_MAX)


async def holding(served, route):
    """Return a client that has read all names, and the receiver of its invalidations."""
    if route == "own":
        client = receiver = await tracking(served)
    else:
        client, receiver = await redirected(served, 2)
    if route == "subscriber":
        await receiver("HELLO 2", "SUBSCRIBE __redis__:invalidate")
    await client(*[["GET", name] for name in NAMES])
    assert await receiver.told() == []
    return client, receiver


async def stuck(served, route="own"):
    """The same, but the receiver has an unread reply."""
    client, receiver = await holding(served, route)
    await (await served.connect())(["SET", "large", bytes(1_000_000)])
    receiver.wire.writer.transport.pause_reading()
    receiver.wire.send(*["GET large"] * 12)
    await until(lambda: any(connection.unread_bytes for connection in served.api.listener.open))
    return client, receiver


async def all_memory_returns(served):
    await until(lambda: served.node.ledger.in_use().keys() <= {"journal", "subscriptions"})


@pytest.mark.parametrize("route", ROUTES)
async def test_a_flush_is_followed_by_each_name_once(served, redis, route):
    _, receiver = await holding(served, route)
    await redis("FLUSHALL")
    await receiver.wait_for(*NAMES)
    first, *others = await receiver.told()
    assert (first, sorted(others)) == (ALL, NAMES)
    await all_memory_returns(served)


async def test_the_names_of_a_read_of_too_many_keys_follow_its_reply(served, redis):
    client = await tracking(served)
    served.holding = {b"slow"}
    client.wire.send(["MGET", *NAMES, "slow"])
    await until(served.held)
    await redis(["SET", NAMES[-1], 1], "FLUSHALL")
    await client.wait_for(ALL)
    served.release()
    await client.read()
    client.pushes.clear()
    await client.wait_for(ALL, *NAMES)
    await all_memory_returns(served)


@pytest.mark.parametrize("route", ROUTES[:2])
async def test_a_client_that_falls_behind_has_a_short_queue_and_misses_no_name(served, redis, route):
    _, receiver = await stuck(served, route)
    _, other = await holding(served, "own")
    await redis(*[["SET", name, 1] for name in NAMES])
    await other.wait_for(*NAMES)
    assert served.node.ledger.accounts["invalidations"].used_bytes < 1.5 * KEYS_MAX * readers.KEY_BYTES
    receiver.wire.writer.transport.resume_reading()
    for _ in range(12):
        await receiver.read()
    await receiver.wait_for(ALL, *NAMES)


@pytest.mark.parametrize("route", ROUTES[1:])
async def test_a_receiver_gets_the_names_of_a_tracking_connection_that_has_ended(served, route):
    client, receiver = await holding(served, route)
    client.wire.writer.close()
    await receiver.wait_for(ALL, *NAMES)
    await all_memory_returns(served)
    assert not served.node.tracker.readers


async def test_a_receiver_without_the_role_read_gets_none_of_those_names():
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        client, receiver = await redirected(served, 3, WRITE, READ)
        await client("GET secret")
        await receiver(MONITOR)
        client.wire.writer.close()
        assert await receiver.wire.ended() == b""


@pytest.mark.parametrize("order", [1, -1])
async def test_all_memory_returns_when_both_connections_end_with_names_left(served, order):
    for one in (await stuck(served, "redirect"))[::order]:
        count = len(served.api.sessions)
        one.wire.writer.transport.abort()
        await until(lambda count=count: len(served.api.sessions) < count)
    await all_memory_returns(served)
    assert not served.node.tracker.readers


@pytest.mark.parametrize("route", ROUTES)
async def test_a_node_that_stops_names_all_copies_before_it_closes_the_connection(route):
    async with serving(dataclasses.replace(PATIENT, last_names_s=3600)) as served:
        _, receiver = await holding(served, route)
        served.http.stop_accepting()
        await receiver.wait_for(ALL, *NAMES)
        assert (await receiver.wire.ended()).replace(
            encode_invalidations(None, 2 + (route != "subscriber")), b""
        ) == b""


async def test_names_delay_the_end_of_a_connection_only_for_a_limited_time(monkeypatch):
    monkeypatch.setattr(readers.TrackingReader, "takes_names", lambda _reader: False)
    async with serving(dataclasses.replace(PATIENT, last_names_s=0.05)) as served:
        client, _ = await holding(served, "own")
        served.http.stop_accepting()
        assert await client.wire.ended() == encode_invalidations(None, 3)


async def test_nothing_follows_the_reply_to_quit(served):
    client, _ = await holding(served, "own")
    assert (await client("QUIT"), await client.wire.ended()) == ("+OK", b"")
