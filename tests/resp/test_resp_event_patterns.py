"""Patterns such as `*` match both Sentinel's events and messages. The role decides whether they get the messages."""

import pytest

from tests.support.resp.wire import serving
from zephyr.api.access import Role, TokenLine
from zephyr.api.resp.commands.subscriptions import push_events

WAYS = ["AUTH", "HELLO", "reload"]
EVENT, MESSAGE = b"+sdown", b"+news"


def load(served, own_role):
    roles = {"own": own_role, "monitor": Role.MONITOR, "read": Role.READ, "write": Role.WRITE}
    served.api.commands.access.load([TokenLine(name, role, f"the-secret-of-{name}") for name, role in roles.items()])


@pytest.fixture
async def locked():
    async with serving(tokens="file") as served:
        yield served


async def subscribed(served, role, pattern="*", protocol=3):
    load(served, role)
    client = await served.connect()
    await client(f"HELLO {protocol} AUTH default the-secret-of-own")
    assert await client(["PSUBSCRIBE", pattern]) == [b"psubscribe", pattern.encode(), 1]
    return client


async def change(served, client, way, role):
    if way == "reload":
        load(served, role)
    else:
        reply = await client(f"{'HELLO 3 ' * (way == 'HELLO')}AUTH default the-secret-of-{role}")
        assert reply == "+OK" or reply[b"proto"] == 3


async def publish(served):
    await (await served.connect())("AUTH the-secret-of-write", ["PUBLISH", MESSAGE, "text"])


async def heard(served, client):
    """Send a message and then an event. Return the channels that reach the client."""
    await publish(served)
    push_events(served.api, "standalone", lambda _host: [(EVENT, b"text")])
    channels = []
    while EVENT not in channels:
        channels.append((await client.read())[2])
    return channels


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("pattern", ["*", "+*", "[-+]*"])
async def test_a_monitor_gets_the_events_and_nothing_else(locked, pattern, protocol):
    client = await subscribed(locked, Role.MONITOR, pattern, protocol)
    assert (await client("PSUBSCRIBE -* +n*")).startswith("-NOPERM")
    assert await heard(locked, client) == [EVENT]


@pytest.mark.parametrize(("way", "protocol"), [*[(way, 3) for way in WAYS], ("reload", 2)])
async def test_a_monitor_that_gains_the_role_read_is_disconnected(locked, way, protocol):
    client = await subscribed(locked, Role.MONITOR, protocol=protocol)
    await change(locked, client, way, Role.READ)
    assert await client.ended() == b""


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("before", "pattern", "after", "channels"),
    [
        (Role.MONITOR, "*", Role.MONITOR, [EVENT]),
        (Role.MONITOR, "+sdown*", Role.READ, [EVENT]),
        (Role.READ, "*", Role.WRITE, [MESSAGE, EVENT]),
    ],
)
async def test_a_subscriber_that_would_miss_nothing_stays(locked, way, *, before, pattern, after, channels):
    client = await subscribed(locked, before, pattern)
    await change(locked, client, way, after)
    assert await heard(locked, client) == channels


@pytest.mark.parametrize("way", WAYS)
async def test_a_subscriber_that_loses_the_role_read_is_disconnected_in_place_of_its_next_message(locked, way):
    client = await subscribed(locked, Role.READ)
    await change(locked, client, way, Role.MONITOR)
    await publish(locked)
    assert await client.ended() == b""


@pytest.mark.parametrize(
    ("before", "after", "channels"), [(Role.MONITOR, Role.READ, [MESSAGE, EVENT]), (Role.READ, Role.MONITOR, [EVENT])]
)
async def test_after_reset_only_the_new_token_counts(locked, before, after, channels):
    client = await subscribed(locked, before)
    assert (await client("RESET", "PSUBSCRIBE *"))[1].startswith("-NOAUTH")
    await client(f"AUTH the-secret-of-{after}", "PSUBSCRIBE *")
    assert await heard(locked, client) == channels
