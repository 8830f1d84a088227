"""The cluster port and Sentinel's discovery, on real nodes."""

import signal

import pytest

from tests.support.processes import lone_process
from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.cluster_port import CLUSTER_PORT, owners_at
from tests.support.resp.wire import ask, connected, serving
from tests.support.waiting import until
from zephyr.local.etcd import free_port
from zephyr.ring.slots import key_slot

NAMES = sorted(b"key %d" % number for number in range(100))


@pytest.fixture
def nodes(tmp_path):
    with three_nodes(tmp_path, *CLUSTER_PORT) as started:
        yield started


@pytest.mark.nightly
async def test_the_cluster_port_redirects_and_scans_its_own_slots_and_the_other_stays_standalone(nodes):
    port, owners = min(nodes), []

    async def is_redirected():
        owners[:] = await owners_at(port)
        replies = await ask(owners[0], *(["SET", name, name] for name in NAMES))
        return len({*owners}) == 3 and replies == [
            "+OK" if owners[slot] == owners[0] else f"-MOVED {slot} 127.0.0.1:{owners[slot]}"
            for slot in map(key_slot, NAMES)
        ]

    await until(is_redirected)
    assert {*owners}.isdisjoint(nodes)
    assert owners == await owners_at(owners[0])
    assert {*await ask(port, *(["SET", name, name] for name in NAMES))} == {"+OK"}
    for asked in (port, *{*owners}):
        own = [name for name in NAMES if asked in (port, owners[key_slot(name)])]
        keys, size, info = await ask(asked, "KEYS *", "DBSIZE", "INFO")
        assert (sorted(keys), size) == (own, len(own))
        assert b"cluster_enabled:%d" % (asked != port) in info
        assert b"tcp_port:%d" % asked in info
    other = next(name for name in NAMES if owners[key_slot(name)] != owners[0])
    assert await ask(owners[0], "MULTI", ["GET", other], "EXEC", ["MGET", *NAMES]) == ["+OK", "+QUEUED", [other], NAMES]
    moved, _, again, aborted = await ask(owners[0], ["DEL", other], "MULTI", ["SET", other, "new"], "EXEC")
    assert (moved[:6], again, aborted[:10]) == ("-MOVED", moved, "-EXECABORT")
    assert "use --redis for Sentinel" in await ask(owners[0], "SENTINEL MASTERS")


@pytest.mark.nightly
async def test_an_idle_cluster_client_scans_the_slots_of_a_node_that_has_returned(nodes):
    first, _, last = sorted(nodes)
    await ask(first, *(["SET", name, name] for name in NAMES))
    nodes[last].terminate()
    one, two = {*await owners_at(first)}
    replies = []
    async with connected(one) as to_one, connected(two) as to_two:
        await to_one("PING"), await to_two("PING")
        nodes[last].restart()

        async def is_listed_by_two():
            if len({*await owners_at(one)} & {*await owners_at(two)}) < 3:
                return False
            replies[:] = [await redis("KEYS *") for redis in (to_one, to_two)]
            return all(isinstance(reply, list) for reply in replies)

        await until(is_listed_by_two)
        assert sorted({*replies[0], *replies[1]}) == NAMES


async def test_sentinel_names_a_node_that_serves_and_announces_it_when_another_goes(nodes):
    first, second, third = nodes
    for port in nodes:
        address, sentinels = await ask(port, "SENTINEL GET-MASTER-ADDR-BY-NAME any", "SENTINEL SENTINELS any")
        assert address == [b"127.0.0.1", b"%d" % port]
        assert {int(fields[5]) for fields in sentinels} == {*nodes} - {port}
    async with connected(first) as events, connected(first) as patterns, connected(first) as everything:
        await events("SUBSCRIBE +switch-master")
        await patterns("PSUBSCRIBE [-+]sdown")
        await everything("PSUBSCRIBE *")
        lists = await ask(first, "CLIENT LIST TYPE pubsub", "CLIENT LIST TYPE normal")
        assert [text.count(b"sub=1") for text in lists] == [3, 0]
        nodes[second].kill()
        text = b"any 127.0.0.1 %d 127.0.0.1 %d" % (second, first)
        assert [b"message", b"+switch-master", text] in await events.read(3)
        assert [b"pmessage", b"*", b"+switch-master", text] in await everything.read(3)
        assert await everything.ended() == b""
        nodes[third].kill()
        assert [b"pmessage", b"[-+]sdown", b"+sdown", b"master any 127.0.0.1 %d" % first] in await patterns.read(3)
        assert (await events.ended()).endswith(b"any 127.0.0.1 %d 127.0.0.1 %d\r\n" % (first, third))
    assert (await ask(first, "SENTINEL MASTER any")).startswith("-IDONTKNOW")
    assert await ask(first, "SENTINEL MASTERS") == []
    assert (await ask(first, "CLUSTER NODES")).startswith("-CLUSTERDOWN")
    async with connected(first) as redis:
        redis.send("CLUSTER SLOTS")
        assert await redis.ended() == b""


@pytest.mark.nightly
async def test_a_node_that_stops_names_a_peer_to_those_who_ask(tmp_path):
    async def names_a_peer():
        return int((await ask(port, "SENTINEL GET-MASTER-ADDR-BY-NAME any"))[1]) in {*nodes} - {port}

    with three_nodes(tmp_path, *CLUSTER_PORT, "--shutdown-delay", "60s", "--drain-timeout", "100s") as nodes:
        port = min(nodes)
        async with connected(port) as events:
            await events("SUBSCRIBE +switch-master")
            nodes[port].signal(signal.SIGTERM)
            await until(names_a_peer)
            assert await events("PING") == [b"pong", b""], "it announces none while it takes commands"


async def test_a_master_is_described_with_the_fields_that_clients_read():
    async with serving() as served:
        redis = await served.connect()
        _, masters, master, replicas = await redis(
            "HELLO 3", "SENTINEL MASTERS", "SENTINEL MASTER a", "SENTINEL SLAVES a"
        )
        assert masters == [master | {b"name": name} for name in (b"mymaster", b"dev")]
        assert [*master][:5] == [b"name", b"ip", b"port", b"runid", b"flags"]
        assert b"%b:%b" % (master[b"ip"], master[b"port"]) == served.api.bound_address.encode()
        assert (master[b"flags"], master[b"num-other-sentinels"], replicas) == (b"master", b"0", [])


async def test_a_connection_subscribes_to_sentinels_events_and_then_runs_no_other_commands():
    async with serving() as served:
        redis = await served.connect()
        assert "at most 64" in await redis(["SUBSCRIBE", *(f"+sdown{a}{b}" for a in "abcdefghi" for b in "abcdefghi")])
        redis.send("SUBSCRIBE +sdown +odown", "PSUBSCRIBE [-+]sdown", "PING", "GET a", "UNSUBSCRIBE", "PUNSUBSCRIBE")
        *subscribed, pong, refused = await redis.read(5)
        assert subscribed == [
            [b"subscribe", b"+sdown", 1],
            [b"subscribe", b"+odown", 2],
            [b"psubscribe", b"[-+]sdown", 3],
        ]
        assert (pong, refused[:24]) == ([b"pong", b""], "-ERR Can't execute 'get'")
        assert [reply[2] for reply in await redis.read(3)] == [2, 1, 0]
        assert await redis("UNSUBSCRIBE", "SET a 1") == [[b"unsubscribe", "$-1", 0], "+OK"]
        await redis("HELLO 3")
        redis.send("SUBSCRIBE +sdown", "RESET", "GET a")
        assert await redis.reader.readuntil(b":1\r\n") == b">3\r\n$9\r\nsubscribe\r\n$6\r\n+sdown\r\n:1\r\n"
        assert await redis.read(2) == ["+RESET", b"1"]


@pytest.mark.nightly
async def test_a_node_without_a_ring_is_loading_and_in_the_end_sends_away_a_client_that_waits_for_it():
    port = free_port()
    with lone_process.node("--redis", str(port), "--etcd", f"127.0.0.1:{free_port()}") as node:
        await until(lambda: "started" in node.log.text())
        async with connected(port) as redis:

            async def is_sent_away():
                redis.send("INFO persistence")
                try:
                    assert b"loading:1" in await redis.read()
                except EOFError, ConnectionError:
                    return True
                return False

            assert (await redis("PING")).startswith("-LOADING ")
            assert not await is_sent_away()
            await until(is_sent_away)
    async with serving() as served:
        assert b"loading:0" in await (await served.connect())("INFO")
