"""CLIENT TRACKING at its bounds, and where a cluster differs from one redis-server."""

import asyncio
import contextlib
import itertools

import aiohttp
import pytest

from tests.support.processes import lone_process
from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.cluster_port import CLUSTER_PORT, owners_at
from tests.support.resp.tracking_wire import ALL, LINES, MONITOR, READ, WRITE, Tracked, redirected, tracking
from tests.support.resp.wire import connected, serving
from tests.support.waiting import until
from zephyr.api.resp.cluster.masters import MasterCandidate
from zephyr.api.resp.commands.tracking import PREFIXES_MAX
from zephyr.config import PREFIX_BYTES_MAX, parse_address
from zephyr.protocol.model import Failure
from zephyr.resources.policy import recall
from zephyr.ring.slots import key_slot
from zephyr.tracking.readers import KEYS_MAX
from zephyr.tracking.tracker import FULL_NOTICE


async def figures(redis):
    lines = (await redis("INFO clients stats")).decode().split()
    return {name: int(value) for name, _, value in (line.partition(":") for line in lines) if "tracking" in name}


async def test_an_invalidation_passes_a_command_that_waits_and_comes_again_after_the_reply_that_it_concerns(
    served, redis
):
    client = await tracking(served)
    await redis("SET a old")
    served.holding = {b"slow"}
    client.wire.send("GET slow", "GET a")
    await until(lambda: served.held() and served.asked.count(b"a") == 2)
    await redis("SET a new")
    await client.wait_for(b"a")
    served.release()
    assert [await client.read(), await client.read()] == ["_", b"old"]
    await client.told()
    assert client.order[2:] == [("push", b"a"), "_", b"old", ("push", b"a")]


async def test_an_invalidation_passes_a_transaction_that_waits(served, redis):
    client = await tracking(served)
    await client("GET a")
    served.holding = {b"slow"}
    assert await client("MULTI", "INCR slow") == ["+OK", "+QUEUED"]
    client.wire.send("EXEC")
    await until(served.held)
    await redis("SET a new")
    await client.wait_for(b"a")
    served.release()
    assert await client.read() == [1]


async def test_a_redirected_invalidation_passes_a_transaction_of_its_receiver(served, redis):
    client, receiver = await redirected(served, 3)
    await client("GET a")
    served.holding = {b"slow"}
    receiver.wire.send("MULTI", "INCR slow", "EXEC")
    assert [await receiver.read(), await receiver.read()] == ["+OK", "+QUEUED"]
    await until(served.held)
    await redis("SET a new")
    await receiver.wait_for(b"a")
    served.release()
    assert await receiver.read() == [1]


@pytest.mark.parametrize("before", ["PING", "WATCH a"])
@pytest.mark.parametrize(
    ("mode", "choice"), [("OPTIN", "CACHING YES"), ("OPTIN", "TRACKING ON"), ("", "TRACKING ON"), (None, "TRACKING ON")]
)
async def test_a_choice_inside_a_transaction_covers_its_reads_in_every_order(served, redis, before, mode, choice):
    for commands in itertools.permutations([f"CLIENT {choice}", "GET a", "PING" if "WATCH" in before else "DBSIZE"]):
        client = await tracking(served, mode or "")
        await client(before, "PING" if mode is not None else "CLIENT TRACKING OFF")
        *_, replies = await client("MULTI", *commands, "EXEC")
        await redis("INCR a")
        await client.told()
        assert {("push", b"a"), ("push", ALL)} & {*client.order[client.order.index(replies) + 1 :]}, commands


@pytest.mark.parametrize("options", ["", "BCAST"])
async def test_writes_and_flushes_over_http_invalidate(served, options):
    client = await tracking(served, options)
    async with aiohttp.ClientSession(f"http://{served.http.bound_address}") as http:
        for method, path, told in [("PUT", "a", b"a"), ("DELETE", "a", b"a"), ("DELETE", "?prefix=a", ALL)]:
            await client("GET a")
            client.pushes.clear()
            async with http.request(method, f"/kv/{path}", data=b"new" if method == "PUT" else None) as response:
                assert response.ok, await response.text()
            await client.wait_for(told)


@pytest.mark.parametrize("options", ["", "BCAST"])
async def test_the_end_of_a_ttl_invalidates(served, redis, options):
    await redis("SET a 1 PX 1000")
    client = await tracking(served, options)
    await client("GET a")
    await client.wait_for(b"a")
    assert await client("GET a") == "_"


@pytest.mark.parametrize(("options", "told"), [("", b"a"), ("BCAST", ALL)])
async def test_a_copy_that_nothing_changes_is_invalidated_at_the_maximum_age(options, told):
    async with serving(node_settings={"tracking_max_age": 1.0}) as served:
        client = await tracking(served, options)
        await client("GET a")
        await client.wait_for(told)
        assert (await figures(client))["tracking_invalidations_age"] >= 1


async def test_a_key_is_tracked_in_its_own_database(served, redis):
    client = await tracking(served)
    await client("SELECT 1", "GET a")
    await redis("SET a 0")
    assert await client.told() == []
    await redis("SELECT 1", "SET a 1")
    assert await client.told() == [b"a"]


async def test_a_full_table_invalidates_the_oldest_copies_and_all_memory_returns(served, redis):
    account, names = served.node.ledger.accounts["tracking"], [b"key:%03d" % number for number in range(100)]
    account.bytes_max, account.on_recall = 20_000, None
    client = await tracking(served)
    await client(*[["GET", name] for name in names])
    dropped = await client.told()
    assert account.used_bytes <= account.bytes_max
    assert 50 < len({*dropped}) < 90
    assert {*dropped} == {*names[: len({*dropped})]}
    await redis(*[["SET", name, 1] for name in names])
    assert {*await client.told()} == {*names} - {*dropped}
    await client(["GET", names[0]], "CLIENT TRACKING OFF")
    await until(lambda: served.node.ledger.in_use().keys() <= {"journal"})


async def test_a_full_table_is_a_notice_of_health_for_a_while_and_no_problem(served, monkeypatch):
    async def health():
        async with aiohttp.request("GET", f"http://{served.http.bound_address}/cluster/health") as response:
            page = await response.json()
        return f"n1: {FULL_NOTICE}" in page["notices"], (response.status, page["problems"])

    async def shows(expected):
        return await health() == expected

    client, ledger = await tracking(served), served.node.ledger
    ledger.tracking.bytes_max = 20_000
    await client(["MGET", *range(100)])
    has_notice, verdict = await health()
    assert not has_notice
    recall(ledger, ledger.total.bytes_max)
    await client.wait_for(b"0")
    await until(lambda: shows((True, verdict)))
    monkeypatch.setattr("zephyr.tracking.tracker.FULL_NOTICE_S", 0.0)
    await until(lambda: shows((False, verdict)))


async def test_a_client_that_does_not_read_takes_bounded_memory_and_then_drops_everything(served, redis):
    client = await tracking(served, "BCAST", buffer_bytes=4096)
    client.wire.writer.transport.pause_reading()
    account, count = served.node.ledger.accounts["invalidations"], 0
    account.bytes_max = 1 << 20
    while not (await figures(redis))["tracking_invalidations_backlog"]:
        await redis(*[["SET", b"%0900d" % (count := count + 1), 1] for _ in range(500)])
        assert account.used_bytes <= account.bytes_max
    client.wire.writer.transport.resume_reading()
    await client.wait_for(ALL)
    await redis("SET last 1")
    await client.wait_for(b"last")


async def test_a_read_of_more_keys_than_a_command_can_track_is_followed_by_dropping_everything(served):
    client = await tracking(served)
    replies = await client(["MGET", *range(KEYS_MAX + 1)])
    await client.told()
    assert ("push", ALL) in client.order[client.order.index(replies) :]


@pytest.mark.smoke
async def test_prefixes_have_limits_and_a_refusal_changes_nothing(served):
    client = await tracking(served, "BCAST PREFIX held")
    many = [word for number in range(PREFIXES_MAX) for word in ("PREFIX", f"{number:04}")]
    on = ["CLIENT", "TRACKING", "ON", "BCAST"]
    assert f"at most {PREFIXES_MAX} prefixes" in await client([*on, *many])
    assert f"at most {PREFIX_BYTES_MAX} bytes" in await client([*on, "PREFIX", "k" * (PREFIX_BYTES_MAX + 1)])
    served.node.ledger.accounts["tracking"].bytes_max = 10_000
    assert "no memory left" in await client([*on, *many[2:]])
    assert (await client("CLIENT TRACKINGINFO"))[b"prefixes"] == [b"held"]
    other = await served.connect()
    assert "no memory left" in await other([*on, *many])
    assert await other("CLIENT GETREDIR") == -1


@pytest.mark.parametrize("protocol", [2, 3])
async def test_a_client_learns_that_its_receiver_is_gone(served, redis, protocol):
    client, receiver = await redirected(served, protocol)
    await client("GET a")
    receiver.wire.writer.close()
    await until(lambda: len(served.api.sessions) == 2)
    await redis("SET a 1")
    if protocol == 2:
        assert await client.wire.ended() == b""
    else:
        assert await client.told() == ["broken"]


async def test_a_receiver_drops_everything_when_the_tracking_connection_ends(served):
    client, receiver = await redirected(served, 2)
    client.wire.writer.close()
    await receiver.wait_for(ALL)
    assert (await figures(receiver))["tracking_clients"] == 0


async def test_tracking_and_receiving_need_the_role_read():
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        monitor, reader = await served.connect(), await served.connect()
        assert (await monitor("CLIENT TRACKING ON")).startswith("-NOAUTH")
        _, number, refusal = await monitor(MONITOR, "CLIENT ID", "CLIENT TRACKING ON BCAST")
        assert refusal.startswith("-NOPERM")
        assert (await reader(READ, f"CLIENT TRACKING ON REDIRECT {number}"))[1].startswith("-NOPERM")
        assert not served.node.tracker.readers


@pytest.mark.parametrize("logins", [(READ, WRITE), (WRITE, READ)])
async def test_both_connections_end_when_the_token_of_either_is_revoked(logins):
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        client, receiver = await redirected(served, 3, *logins)
        await client("GET a")
        served.api.commands.access.load(LINES[::2])
        assert (await client.wire.ended(), await receiver.wire.ended()) == (b"", b"")


async def test_a_receiver_that_logs_in_with_a_lower_role_gets_no_name():
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        client, receiver = await redirected(served, 3, WRITE, READ)
        await client("GET secret")
        await receiver(MONITOR)
        client.wire.send("SET secret 1")
        assert b"secret" not in await receiver.wire.ended()


async def test_reset_ends_tracking(served, redis):
    client = await tracking(served)
    await client("GET a", "RESET", "HELLO 3")
    await redis("SET a 1")
    assert (await client.told(), await client("CLIENT GETREDIR")) == ([], -1)


@pytest.mark.parametrize(("settings", "version"), [({}, b"7.0."), ({"redis_hello_version": "7.4"}, b"7.4.")])
async def test_the_setting_changes_the_version_in_hello_alone(settings, version):
    async with serving(**settings) as served:
        hello, info = await (await served.connect())("HELLO 3", "INFO server")
        assert hello[b"version"].startswith(version)
        assert b"redis_version:7.0." in info


async def test_info_counts_clients_keys_and_invalidations(served, redis):
    client, _ = await tracking(served), await tracking(served, "BCAST PREFIX x PREFIX y")
    await client("MGET a b c")
    await redis("SET a 1")
    assert {name: count for name, count in (await figures(redis)).items() if count and "lag" not in name} == {
        "tracking_clients": 2,
        "tracking_total_keys": 2,
        "tracking_total_prefixes": 2,
        "tracking_invalidations_change": 1,
    }


async def test_a_client_may_track_at_the_sentinel_port_too():
    async with serving(redis_sentinel_port="127.0.0.1:0") as served:
        served.api.balancer.masters = [MasterCandidate("n1", served.api.bound_address)]
        async with connected(parse_address(served.api.sentinel_address)[1]) as wire:
            sentinel = Tracked(wire)
            assert (await sentinel("HELLO 3", "CLIENT TRACKING ON BCAST"))[1] == "+OK"
            await (await served.connect())("SET a 1")
            assert set(await sentinel.told()) == {b"a"}  # The journal may have repeated it by now.


async def test_a_receiver_drops_everything_before_its_own_reply_in_parts(served, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.parts.PART_COMMANDS_USUAL", 1)
    _, receiver = await redirected(served, 3)
    *_, replies = await receiver("MULTI", "GET a", "GET b", "GET c", "EXEC")
    assert receiver.order[-2:] == [("push", ALL), replies]


async def test_a_client_drops_everything_before_a_reply_in_parts_in_which_no_push_can_be_written(served, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.parts.PART_COMMANDS_USUAL", 1)
    client = await tracking(served)
    *_, replies = await client("MULTI", "GET a", "GET b", "SET a 1", "GET c", "EXEC")
    await client.told()
    assert client.order[-3:] == [("push", ALL), replies, ("push", b"a")]


@pytest.mark.nightly
async def test_a_read_at_the_cluster_port_is_invalidated_by_a_write_through_any_node(tmp_path):
    read = ["CLIENT CACHING YES", "MULTI", "PTTL a", "GET a", "EXEC"]
    with three_nodes(tmp_path, *CLUSTER_PORT) as nodes:
        async with contextlib.AsyncExitStack() as stack:
            writers = [await stack.enter_async_context(connected(port)) for port in nodes]

            async def has_three_masters():
                return len({*await owners_at(min(nodes))}) == 3

            await until(has_three_masters)
            client = Tracked(await stack.enter_async_context(connected((await owners_at(min(nodes)))[key_slot(b"a")])))
            await client("HELLO 3", "CLIENT TRACKING ON OPTIN")
            for number, writer in enumerate(writers):
                await writer(["SET", "a", number])
                if number:
                    await client.wait_for(b"a")
                await asyncio.sleep(0.2)
                await client.told()
                assert (await client(*read))[-1] == [-1, b"%d" % number]
            assert "\nzephyr_tracking_clients 1" in "".join(
                lone_process.get(node.http, "/metrics")[1] for node in nodes.values()
            )


@pytest.mark.parametrize("state", ["starting", "without a ring"])
async def test_a_node_that_cannot_track_yet_closes_the_connection_before_any_read(served, state):
    """After an error reply, redis-py would keep the connection, and cache what nobody invalidates."""
    redis = await served.connect()
    await redis("HELLO 3")
    if state == "starting":
        served.api.commands.node = None
    else:
        served.failing[None] = Failure.UNAVAILABLE
    redis.send("CLIENT TRACKING ON", "GET a", "QUIT")
    assert await redis.ended() == b""
    assert b"a" not in served.asked
