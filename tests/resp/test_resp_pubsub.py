"""Publish and subscribe at one node: the order of messages and writes, roles and bounds."""

import asyncio
import itertools
from math import inf

import pytest

from tests.support.resp.wire import NEVER_S, serving
from tests.support.waiting import until
from zephyr.api.resp import pace
from zephyr.api.resp.commands import subscriptions
from zephyr.api.resp.wire.encoding import encode
from zephyr.protocol.model import Failure
from zephyr.protocol.pubsub import CHANNEL, COUNTED_NAMES_MAX, PATTERN
from zephyr.protocol.tokens import Role, TokenLine
from zephyr.redis.globs import Glob
from zephyr.system.clock import monotonic_s

ANNOUNCING = "local n = redis.call('incr', KEYS[1]); redis.call('publish', 'news', n); return n"


@pytest.fixture
async def listener(served):
    listener = await served.connect()
    assert await listener("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    return listener


async def texts_so_far(listener):
    """A PING comes back behind all messages that the node has queued."""
    listener.send("PING")
    texts = []
    while (reply := await listener.read())[0] != b"pong":
        texts.append(reply[-1])
    return texts


@pytest.mark.smoke
@pytest.mark.parametrize(
    "commands",
    [
        ["SET a 1", "PUBLISH news 1"],
        ["MULTI", "PUBLISH news 1", "SET a 1", "EXEC"],
        ["MULTI", "PUBLISH news 1", *[f"SET b{number} 1" for number in range(600)], "SET a 1", "EXEC"],
        [["EVAL", ANNOUNCING, 1, "a"]],
        ["SET a 1", ["EVAL", ANNOUNCING, 1, "b"]],
        ["SET a 1", ["EVAL", "return redis.call(ARGV[1], 'news', 1)", 0, "PUBLISH"]],
        ["MULTI", ["EVAL", ANNOUNCING, 1, "b"], "SET a 1", "EXEC"],
    ],
    ids=["pipeline", "transaction", "long transaction", "script", "later script", "keyless script", "queued script"],
)
async def test_a_message_waits_for_its_write_and_goes_out_once(served, redis, listener, commands):
    served.holding.add(b"a")
    redis.send(*commands)
    await until(served.held)
    assert await texts_so_far(listener) == []
    served.release()
    await redis.read(len(commands))
    assert await texts_so_far(listener) == [b"1"]


async def test_the_messages_of_a_connection_keep_their_order_whatever_sends_them(served, redis, listener):
    script = "redis.call('incr', KEYS[1]); redis.call('publish', 'news', ARGV[1])"
    served.holding.add(b"a")
    commands = [["EVAL", script, 1, "a", 0], ["EVAL", script, 1, "b", 1], "PUBLISH news 2", "MULTI"]
    commands += [["EVAL", script, 1, "b", 3], "PUBLISH news 4", ["EVAL", script, 1, "c", 5], "EXEC"]
    commands += [f"PUBLISH news {number}" for number in range(6, 700)]
    redis.send(*commands)
    await until(served.held)
    served.release()
    assert (await redis.read(len(commands)))[7:] == [["$-1", 1, "$-1"], *[1] * 694]
    assert await texts_so_far(listener) == [b"%d" % number for number in range(700)]
    assert served.api.statistics.totals()["publish"] == 696


async def test_a_script_that_runs_twice_for_lack_of_room_publishes_once(served, redis, listener):
    served.admission.unreserved_room_bytes = lambda: 10
    assert await redis(["EVAL", ANNOUNCING, 1, "a"]) == 1
    assert served.asked.count(b"a") == 2
    assert await texts_so_far(listener) == [b"1"]


async def test_nothing_is_sent_for_a_write_that_has_changed_nothing(served, redis, listener):
    served.failing[b"a"] = Failure.UNAVAILABLE
    assert "unavailable" in await redis(["EVAL", ANNOUNCING, 1, "a"])
    assert "was not sent" in (await redis("MULTI", "SET a 1", "PUBLISH news 1", "EXEC"))[-1][1]
    endless = "redis.call('publish', 'news', 1); while true do end"
    assert "nothing was changed" in await redis(["EVAL", endless, 1, "b"])
    assert "was not sent" in (await redis("MULTI", ["EVAL", endless, 1, "b"], "PUBLISH news 1", "EXEC"))[-1][1]
    assert (await redis("WATCH b", "SET b 1", "MULTI", "PUBLISH news 1", "SET b 2", "EXEC"))[-1] == "*-1"
    assert "only scripts" in await redis(["EVAL_RO", "return redis.call('publish', 'news', 1)", 0])
    assert "that word" in await redis(["EVAL", "return redis.call('pub' .. 'lish', 'news', 1)", 0])
    assert await texts_so_far(listener) == []


@pytest.mark.parametrize(
    ("failure", "commands"),
    [
        (Failure.UNKNOWN, [["EVAL", ANNOUNCING, 1, "a"]]),
        (Failure.UNKNOWN, ["MULTI", ["EVAL", ANNOUNCING, 1, "a"], "EXEC"]),
        (Failure.UNKNOWN, ["MULTI", "SET a 1", "PUBLISH news 1", "EXEC"]),
        (Failure.UNKNOWN, ["MULTI", "RENAME b a", "PUBLISH news 1", "EXEC"]),
        (Failure.UNAVAILABLE, ["MULTI", "SET b 1", ["EVAL", ANNOUNCING, 1, "a"], "EXEC"]),
        (Failure.UNAVAILABLE, ["MULTI", "SET a 1", "SET b 1", "PUBLISH news 1", "EXEC"]),
    ],
)
async def test_a_write_that_may_have_happened_disconnects_the_subscribers(served, redis, listener, failure, commands):
    served.failing[b"a"] = failure
    await redis("SET b 0", *commands)
    assert await listener.ended() == b""
    assert 'zephyr_connections_closed_total{cause="missed-message"} 1' in served.metrics()


async def test_an_unknown_outcome_without_a_message_disconnects_nobody(served, redis, listener):
    served.failing[b"a"] = Failure.UNKNOWN
    await redis(["EVAL", "return redis.call('incr', KEYS[1])", 1, "a"], "MULTI", "SET a 1", "EXEC")
    assert await texts_so_far(listener) == []


async def test_the_message_of_a_script_outlives_its_client(served, redis, listener):
    served.holding.add(b"a")
    redis.send(["EVAL", ANNOUNCING, 1, "a"])
    await until(served.held)
    next(item for item in served.http.listener.open if not item.session.subscriber.count).transport.abort()
    await until(lambda: len(served.api.sessions) == 1)
    served.release()
    assert await listener.read() == [b"message", b"news", b"1"]


async def test_the_message_of_a_transaction_outlives_its_client(served, redis, listener):
    served.holding.add(b"k0")
    redis.send("MULTI", *(f"SET k{number} 1" for number in range(300)), "PUBLISH news 1", "EXEC")
    await until(served.held)
    next(item for item in served.http.listener.open if not item.session.subscriber.count).transport.abort()
    await until(lambda: len(served.api.sessions) == 1)
    served.release()
    assert await listener.read() == [b"message", b"news", b"1"]
    assert await (await served.connect())("DBSIZE") == 300
    await until(lambda: served.admission.responses.used_bytes + served.admission.bodies.used_bytes == 0)


@pytest.mark.parametrize("failing", [["SET", "b", bytes(2 << 20)], "SET lost 1", "SET down 1"], ids=len)
@pytest.mark.parametrize(
    "script",
    [
        ["EVAL", "return redis.call('hset', KEYS[1], 'published_at', 1)", 1, "a"],
        ["EVAL", "return redis.call('hset', KEYS[1], 'published_at', 1)", 1, "lost"],
        ["EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, "a", "publish"],
    ],
)
async def test_a_transaction_that_fails_in_part_and_has_no_message_disconnects_nobody(
    served, redis, listener, script, failing
):
    served.failing = {b"lost": Failure.UNKNOWN, b"down": Failure.UNAVAILABLE}
    assert (await redis("MULTI", script, failing, "EXEC"))[-1][1].startswith("-ERR")
    assert await texts_so_far(listener) == []


async def test_a_subscription_that_cannot_begin_now_ends_its_connection_without_a_reply(served, redis):
    served.failing[None] = Failure.UNAVAILABLE
    assert (await redis("PUBLISH news 1")).startswith("-TRYAGAIN")
    redis.send("PING", "SUBSCRIBE news", "PING")
    assert await redis.ended() == b"+PONG\r\n"


async def test_no_message_comes_before_its_subscription_is_confirmed_or_after_it_has_ended(served, redis):
    async def flood():
        while True:
            await redis(*["PUBLISH news text"] * 3)

    flooding, listener = asyncio.create_task(flood()), await served.connect()
    for _ in range(30):
        assert await listener("SUBSCRIBE news") == [b"subscribe", b"news", 1]
        assert (await listener.read())[0] == b"message"
        listener.send("UNSUBSCRIBE", "ECHO end")
        replies = [await listener.read()]
        while replies[-1] != b"end":
            replies.append(await listener.read())
        assert replies[-2] == [b"unsubscribe", b"news", 0]
    flooding.cancel()


async def test_a_subscriber_that_does_not_read_is_disconnected_and_delays_no_other(served, redis, listener):
    stalled, text = await served.connect(4096), bytes(256 << 10)
    await stalled("SUBSCRIBE news")
    stalled.writer.transport.pause_reading()
    while await redis(["PUBLISH", "news", text]) == 2:
        assert (await listener.read())[2] == text
        assert served.api.backlogs.size_bytes <= served.api.backlogs.account.bytes_max
    assert await texts_so_far(listener) == [text]
    assert served.api.backlogs.size_bytes == 0
    assert 'zephyr_connections_closed_total{cause="slow-subscriber"} 1' in served.metrics()


async def test_the_subscribers_that_are_furthest_behind_make_room_for_the_others(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.wire.pushes.BEHIND_S", 0.05)
    served.api.backlogs.account.bytes_max, text, stalled = 8 << 20, bytes(256 << 10), {}
    for channel in ("far", "near"):
        stalled[channel] = await served.connect(4096)
        await stalled[channel](["SUBSCRIBE", channel])
        stalled[channel].writer.transport.pause_reading()
    while served.api.backlogs.size_bytes < 6 << 20:
        await redis(["PUBLISH", "far", text])
    count = 0
    while "slow-subscriber" not in served.metrics() and served.api.backlogs.size_bytes <= 8 << 20:
        count += await redis(["PUBLISH", "near", text])
    await until(lambda: len(served.api.sessions) == 2)
    stalled["near"].writer.transport.resume_reading()
    assert await texts_so_far(stalled["near"]) == [text] * count


async def test_names_messages_and_subscriptions_have_bounds():
    async with serving(value_max=1024) as served:
        redis, other = await served.connect(), await served.connect()
        for command in (["SUBSCRIBE", "a", "b" * 1025], ["PSUBSCRIBE", "b" * 1025], ["PUBLISH", "b" * 1025, ""]):
            assert "at most 1024 bytes" in await redis(command)
        first, refused, last = await redis("PUBLISH a 1", ["PUBLISH", "a", bytes(1025)], "PUBLISH a 2")
        assert (first, "--value-max" in refused, last) == (0, True, 0)
        assert "patterns at this node" in await redis(["PSUBSCRIBE", *(f"{n:1000}" for n in range(70))])
        assert "at most 20000" in await redis(["SUBSCRIBE", *range(20_001)])
        names = [f"{n:1000}" for n in range(7000)]
        redis.send(["SUBSCRIBE", *names[:4000]])
        await redis.read(4000)
        assert "see --memory" in await other(["SUBSCRIBE", *names[4000:]])
        assert "narrower pattern" in await other("PUBSUB CHANNELS")
        assert await other(["PUBSUB", "NUMSUB", *names[3400:4001]]) == [
            item for name in names[3400:4001] for item in (name.encode(), int(name != names[4000]))
        ]
        redis.writer.close()
        await until(lambda: "zephyr_redis_subscriptions 0" in served.metrics())
        assert (await other(["SUBSCRIBE", *names[4000:]]))[2] == 1


async def test_a_monitor_hears_no_message_and_a_revoked_token_hears_no_more():
    lines = [TokenLine(f"app-{role}", role, f"the-secret-of-{role}") for role in (Role.MONITOR, Role.READ, Role.WRITE)]
    async with serving(tokens="file") as served:
        served.api.commands.access.load(lines)
        monitor, reader, writer = clients = [await served.connect() for _ in lines]
        for client, line in zip(clients, lines, strict=True):
            await client(["AUTH", line.secret])
        for client in (monitor, reader):
            assert await client("PSUBSCRIBE *") == [b"psubscribe", b"*", 1]
        assert await writer("PUBLISH news 1") == 1
        assert [await texts_so_far(client) for client in (monitor, reader)] == [[], [b"1"]]
        served.api.commands.access.load(lines[::2])
        await writer("PUBLISH news 2")
        assert await reader.ended() == b""


async def turns_during(awaitable):
    """Return the result, and the number of turns of the event loop in which other work could run."""
    task, turns = asyncio.ensure_future(awaitable), 0
    while not task.done():
        turns += 1
        await asyncio.sleep(0)
    return task.result(), turns


async def test_numsub_of_many_names_takes_a_turn_for_each_question(served, listener):
    [session] = served.api.sessions.values()
    names = [b"news", b"x" * 1025] * 2500
    reply, turns = await turns_during(subscriptions.numsub(CHANNEL, session, *names))
    assert reply.resp2 == encode([item for name in names for item in (name, int(name == b"news"))], 2)
    assert turns >= len(names) // COUNTED_NAMES_MAX


async def test_a_page_of_keys_is_matched_in_slices(monkeypatch):
    monkeypatch.setattr(pace, "monotonic_s", itertools.count(step=pace.SLICE_S / 100).__next__)
    glob, names = Glob(b"*" + b"?" * 70 + b"7*"), [b"%200d" % number for number in range(1000)]
    found, turns = await turns_during(pace.ConnectionSlice(asyncio.Lock()).select(glob.matches, names))
    assert found == [name for name in names if b"7" in name]
    assert turns >= len(names) // 100


@pytest.mark.parametrize(
    ("command", "channel", "event"),
    [
        ("PSUBSCRIBE *", "+4915112345", "+sdown"),
        ("PSUBSCRIBE +*", "+4915112345", "+sdown"),
        ("PSUBSCRIBE -*", "-1", "-sdown"),
        ("PSUBSCRIBE [-+]*", "-1", "+switch-master"),
        ("PSUBSCRIBE +*down", "+count:down", "+odown"),
        ("PSUBSCRIBE +4*", "+4915112345", None),
        ("SUBSCRIBE +*", "+*", None),
        ("SUBSCRIBE +sdown*", "+sdown*", None),
        ("SUBSCRIBE [-+]sdown", "[-+]sdown", None),
        ("PSUBSCRIBE +switch-master*", None, "+switch-master"),
        ("SUBSCRIBE +sdown", None, "+sdown"),
    ],
)
async def test_only_a_name_of_sentinels_events_keeps_messages_out(served, redis, command, channel, event):
    listener = await served.connect()
    await listener(command)
    assert await redis(["PUBLISH", channel or event, "message"]) == int(channel is not None)
    subscriptions.push_events(served.api, "standalone", lambda _host: [((event or "+sdown").encode(), b"event")])
    assert await texts_so_far(listener) == [b"message"] * (channel is not None) + [b"event"] * (event is not None)


async def test_patterns_that_get_both_count_among_the_subscriptions_to_events(redis):
    patterns = [f"+*{first}{second}" for first in "abcdefgh" for second in "abcdefgh"]
    redis.send(["PSUBSCRIBE", *patterns])
    await redis.read(len(patterns))
    assert "at most 64" in await redis("PSUBSCRIBE -*")


async def test_many_subscriptions_begin_in_slices_and_are_confirmed_together(served, redis):
    names = [*range(2500), 7, "+sdown", 2499]
    redis.send(["PSUBSCRIBE", *names])
    counts = set()
    while (count := served.node.hub.subscribers.count) < 2500:
        counts.add(count)
        await asyncio.sleep(0)
    assert counts == {0, 1000, 2000}
    assert [reply[2] for reply in await redis.read(len(names))] == [*range(1, 2501), 2500, 2501, 2501]


async def test_a_command_whose_last_slice_has_no_room_adds_nothing(served, redis):
    assert "patterns at this node" in await redis(["PSUBSCRIBE", *(f"{n:20}" for n in range(3500))])
    assert served.node.hub.subscribers.count == 0


async def test_a_command_that_loses_its_room_between_slices_ends_its_connection(served, redis):
    subscribers = served.node.hub.subscribers
    redis.send(["PSUBSCRIBE", *(f"{n:20}" for n in range(3000))])
    for _ in iter(lambda: subscribers.count, 1000):
        await asyncio.sleep(0)
    for number in range(30):
        subscribers.add(-1, PATTERN, b"%1000d" % number, 0.0)
    assert await redis.ended() == b""
    redis.writer.close()
    await until(lambda: subscribers.count == 30)


OWING = pytest.mark.parametrize(
    "commands",
    [[["EVAL", ANNOUNCING, 1, "a"]], ["MULTI", "INCR a", "PUBLISH news 1", "EXEC"]],
    ids=["script", "transaction"],
)


def has_parted(served):
    shutdown = served.node.hub.shutdown
    shutdown.poll(monotonic_s())
    return shutdown.finish(-inf, monotonic_s() + NEVER_S, monotonic_s())


@OWING
@pytest.mark.parametrize("is_connected", [True, False])
async def test_a_node_that_stops_waits_for_a_write_that_publishes(served, redis, listener, commands, is_connected):
    served.holding.add(b"a")
    redis.send(*commands)
    await until(served.held)
    if not is_connected:
        [session] = [item for item in served.api.sessions.values() if item.barrier.owes_messages]
        session.link.abort("killed")
        await redis.ended()
    assert not has_parted(served)
    served.release()
    assert await listener.read() == [b"message", b"news", b"1"]
    await until(lambda: not served.node.hub.shutdown.debts)
    assert has_parted(served)


@OWING
async def test_a_node_that_has_said_farewell_begins_no_write_that_publishes(served, redis, commands):
    assert has_parted(served)
    redis.send(*commands)
    assert "this node is stopping" in str(await redis.read(len(commands)))
    assert await redis("EXISTS a") == 0


async def test_a_subscriber_may_reset_its_connection_but_nothing_else(redis):
    await redis("SUBSCRIBE news")
    *refusals, reset = await redis("SLOWLOG RESET", "LATENCY RESET", "RESET")
    assert ([text.startswith("-ERR Can't execute") for text in refusals], reset) == ([True, True], "+RESET")
