"""Publish and subscribe across three real nodes, which reply as one redis-server does."""

import contextlib
import shutil
import signal
import socket
import subprocess

import pytest

from tests.support.processes import lone_process
from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.wire import connected
from tests.support.waiting import block_until, until
from zephyr.local.etcd import free_port

SCRIPT = "redis.call('incr', KEYS[1]); redis.call('publish', 'news', 'a'); redis.call(ARGV[1], 'news', 'b'); return 7"
STEPS = [
    (0, "UNSUBSCRIBE"), (0, "PUNSUBSCRIBE a"), (0, "SUNSUBSCRIBE"), (0, "SUBSCRIBE"), (2, "PUBLISH news nobody"),
    (0, "SUBSCRIBE news sport news"), (1, "PSUBSCRIBE n*"), (1, ["SUBSCRIBE", "news", ""]),
    (0, "PSUBSCRIBE n* [rs]p?rt"),
    (1, "SSUBSCRIBE news"), (2, "PUBLISH news 1"), (2, "PUBLISH sport 2"), (2, ["PUBLISH", "", b"\r\n\xff"]),
    (2, "SPUBLISH news 3"), (2, "PUBLISH other 4"), (2, "PUBLISH news"), (2, "PUBSUB CHANNELS s*"),
    (2, "PUBSUB NUMSUB news sport none news"), (2, "PUBSUB NUMSUB"), (2, "PUBSUB NUMPAT"), (2, "PUBSUB SHARDCHANNELS"),
    (2, "PUBSUB SHARDNUMSUB news"), (2, "PUBSUB CHANNELS a b"), (2, "PUBSUB NUMPAT a"), (2, "PUBSUB other"),
    (0, "PING"), (0, "PING text"), (0, "GET none"), (0, "PUBSUB NUMPAT"), (0, "OTHER"), (0, "GET"),
    (2, "SELECT 3"), (2, "MULTI"), (2, "PUBLISH sport 5"), (2, "SET a 1"), (2, "HSET a b c"), (2, "PUBLISH none 6"),
    (2, "EXEC"), (2, "WATCH a"), (2, "MULTI"), (2, "INCR a"), (2, "PUBLISH news 7"), (2, "EXEC"),
    (2, "MULTI"), (2, "PUBLISH news 8"), (2, "DISCARD"),
    *[(2, ["EVAL", SCRIPT, 1, key, "spublish"]) for key in "uvwxyz"],
    (2, ["EVAL", "redis.call('publish', 'sport', 9); return redis.error_reply('ERR late')", 1, "a"]),
    (2, ["EVAL", "return redis.pcall('publish', 'sport')", 0]),
    (0, "UNSUBSCRIBE news none"), (1, "SUNSUBSCRIBE"), (1, "PUNSUBSCRIBE"), (2, "PUBLISH news 10"), (1, "RESET"),
    (2, "PUBLISH news 11"), (0, "PUNSUBSCRIBE n* [rs]p?rt"), (0, "UNSUBSCRIBE"), (0, "GET none"),
    (2, "PUBSUB CHANNELS"),
]  # fmt: skip


@pytest.fixture
def nodes(tmp_path):
    with three_nodes(tmp_path, "--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off") as started:
        yield started


@pytest.fixture
def patient_nodes(stop_timers, request):
    """Nodes whose counts of subscribers leave out no peer that answers late."""
    stop_timers(
        "zephyr.pubsub.outbox.REPLY_TIMEOUT_S",
        "zephyr.pubsub.subscriber_counts.WAIT_S",
        "zephyr.pubsub.subscriber_counts.SERVED_S",
    )
    return request.getfixturevalue("nodes")


@pytest.fixture
def redis_port(tmp_path):
    if not shutil.which("redis-server") or b"v=7.0." not in subprocess.check_output(["redis-server", "--version"]):
        pytest.skip("needs redis-server 7.0")
    port = free_port()
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as process, socket.socket() as probe:
        try:
            block_until(lambda: probe.connect_ex(("127.0.0.1", port)) == 0)
            yield port
        finally:
            process.kill()


async def transcript(ports, protocol):
    """Return the bytes that each client gets in each step. A command with a known error ends them."""
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connected(port)) for port in ports]
        for client in clients:
            await client(["HELLO", protocol])
        lines, is_queueing = [], False
        for sender, command in STEPS:
            clients[sender].send(command)
            is_queueing = command == "MULTI" or (is_queueing and command not in ("EXEC", "DISCARD"))
            if is_queueing:
                continue
            for client in (clients[sender], *clients):
                client.send("END")
                lines.append((command, await client.reader.readuntil(b"'END', with args beginning with: \r\n")))
        return lines


@pytest.mark.nightly
async def test_clients_of_three_nodes_get_the_bytes_that_those_of_one_redis_server_get(patient_nodes, redis_port):
    for protocol in (2, 3):
        assert await transcript(patient_nodes, protocol) == await transcript([redis_port] * 3, protocol)


async def test_subscribers_get_all_messages_in_order_and_are_disconnected_when_a_node_dies(patient_nodes):
    first, second, third = nodes = patient_nodes
    async with connected(first) as listener, connected(second) as publisher, connected(third) as other:
        cluster_port = (await publisher("CLUSTER SLOTS"))[0][2][1]
        assert await publisher("PUBLISH news nobody") == 0
        await listener("SUBSCRIBE news")
        numbers = range(2000)
        assert await publisher(*[["PUBLISH", "news", number] for number in numbers]) == [1] * len(numbers)
        assert [int(text) for _, _, text in await listener.read(len(numbers))] == [*numbers]
        async with connected(cluster_port) as sharded:
            for name in "abcdef":
                assert (await sharded(["SSUBSCRIBE", name]))[0] == b"ssubscribe"
                assert await other(["SPUBLISH", name, bytes(1 << 20)]) == 1
                assert await sharded.read() == [b"smessage", name.encode(), bytes(1 << 20)]
        nodes[third].kill()
        assert await listener.ended() == b""
        assert 'cause="missed-message"} 1' in lone_process.get(nodes[first].http, "/metrics")[1]
        async with connected(first) as again:
            assert await again("SUBSCRIBE news") == [b"subscribe", b"news", 1]
            assert await publisher("PUBLISH news back") == 1
            assert await again.read() == [b"message", b"news", b"back"]


@pytest.mark.nightly
async def test_a_node_that_was_paused_disconnects_its_subscribers(nodes):
    first, second, _ = nodes
    async with connected(first) as listener, connected(second) as publisher, connected(second) as witness:
        await listener("SUBSCRIBE news"), await witness("SUBSCRIBE other")
        nodes[first].signal(signal.SIGSTOP)
        assert await publisher("PUBLISH news 1") == 0
        assert await witness.ended() == b""
        nodes[first].signal(signal.SIGCONT)
        await listener.ended()

        async def is_back():
            async with connected(first) as again:
                return (await again("SUBSCRIBE news"))[0] == b"subscribe" and await publisher("PUBLISH news 2") == 1

        await until(is_back)
