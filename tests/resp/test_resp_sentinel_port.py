"""The Sentinel port, and the announcement of a stop at `--redis`, on real nodes."""

import contextlib
import signal
from collections import Counter

import pytest

from tests.support.clients.client_secrets import SECRETS, ClientSecrets
from tests.support.processes import lone_process
from tests.support.processes.three_nodes import redis_cluster
from tests.support.resp.wire import connected, serving
from tests.support.waiting import until
from zephyr.api.resp.cluster.masters import MasterCandidate
from zephyr.api.resp.cluster.sentinel_balancer import chosen
from zephyr.api.resp.run.table import TABLE
from zephyr.config import parse_address
from zephyr.local.etcd import free_port
from zephyr.local.process import free_address

HOSTS = [f"127.0.1.{number}" for number in range(1, 31)]
ASK = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"


class SentinelNodes(contextlib.AsyncExitStack):
    """Nodes without etcd. The first ones have a Sentinel port."""

    def __init__(self, folder, count, sentinel_count):
        super().__init__()
        self.cluster = redis_cluster(folder, count=count)
        self.push_async_callback(self.cluster.close)
        self.nodes = {node.id: node for node in self.cluster.nodes}
        for node in self.cluster.nodes[:sentinel_count]:
            node.redis_sentinel = free_address()
        self.sentinels = [name for name, node in self.nodes.items() if node.redis_sentinel]

    async def start(self, *names):
        for name in names:
            self.cluster.start(self.nodes[name])
        await self.cluster.wait_formed()

    def connect(self, name, host="127.0.0.1"):
        return connected(parse_address(self.nodes[name].redis_sentinel)[1], source=host)

    def place(self, name):
        return self.nodes[name].redis.replace(":", " ").encode()

    async def until_spread_over(self, *ready):
        """Wait until each sentinel among these nodes names the same of them to a client. Return those by host."""
        masters = {host: chosen(host, [MasterCandidate(name, "h:1") for name in ready]).id for host in HOSTS}

        async def agrees(name):
            for host in HOSTS:
                async with self.connect(name, host) as sentinel:
                    if await sentinel(ASK) != self.place(masters[host]).split():
                        return False
            return True

        for name in {*ready}.intersection(self.sentinels):
            await until(lambda name=name: agrees(name), f"{name} spreads its clients over {ready}")
        return masters


async def unread(subscriber):
    subscriber.send("PING")
    messages = []
    while (message := await subscriber.read())[0] != b"pong":
        messages.append(message)
    return messages


@pytest.mark.nightly
async def test_thirty_clients_spread_over_four_nodes_and_a_restart_moves_only_those_of_its_node(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        site = await stack.enter_async_context(SentinelNodes(tmp_path, 4, 4))
        await site.start(*site.nodes)
        before = await site.until_spread_over(*site.nodes)
        assert max(Counter(before.values()).values()) <= len(HOSTS) / 2
        subscribers = {
            (name, host): await stack.enter_async_context(site.connect(name, host))
            for name in ("n1", "n2")
            for host in HOSTS
        }
        at_redis = await stack.enter_async_context(connected(parse_address(site.nodes["n2"].redis)[1]))
        for subscriber in (*subscribers.values(), at_redis):
            await subscriber("SUBSCRIBE +switch-master")

        site.nodes["n2"].signal(signal.SIGTERM)  # It has no shutdown delay.
        after = await site.until_spread_over("n1", "n3", "n4")
        moved = {host for host in HOSTS if before[host] != after[host]}
        assert moved == {host for host in HOSTS if before[host] == "n2"} != set()
        for (name, host), subscriber in subscribers.items():
            if host in moved:
                text = b"mymaster %b %b" % (site.place("n2"), site.place(after[host]))
                assert (await subscriber.read(2))[0] == [b"message", b"+switch-master", text]
            assert not await (subscriber.ended() if name == "n2" else unread(subscriber))
        assert (await at_redis.read())[2] == b"mymaster %b %b" % (site.place("n2"), site.place("n3"))

        assert site.nodes["n2"].process.wait() == 0
        await site.start("n2")
        assert await site.until_spread_over(*site.nodes) == before
        for host in HOSTS:
            back = [b"mymaster %b %b" % (site.place(after[host]), site.place("n2"))] if host in moved else []
            assert [text for *_, text in await unread(subscribers["n1", host])][-2::2] == back


@pytest.mark.nightly
async def test_a_node_without_the_port_is_a_master_but_no_sentinel(tmp_path):
    async with SentinelNodes(tmp_path, 3, 2) as site:
        await site.start(*site.nodes)
        await site.until_spread_over(*site.nodes)
        async with site.connect("n1") as sentinel:
            [other] = await sentinel("SENTINEL SENTINELS mymaster")
        assert b"%b:%b" % (other[3], other[5]) == site.nodes["n2"].redis_sentinel.encode()
        site.nodes["n3"].terminate()
        await site.until_spread_over("n1", "n2")


@pytest.mark.nightly
async def test_the_port_uses_the_certificate_and_the_tokens_of_the_node(tmp_path):
    files, port, redis_port = ClientSecrets(tmp_path), free_port(), free_port()
    flags = ("--redis", str(redis_port), "--redis-sentinel-port", str(port), "--redis-sentinel-names", "cache, pages")
    with lone_process.node(*flags, *files.token_flags, *files.tls_flags) as node:
        await until(lambda: "in-sync" in node.log.text())
        async with connected(port, ssl=files.context, server_hostname="127.0.0.1") as sentinel:
            denied = await sentinel("SENTINEL MASTERS", "ROLE", "INFO", "SUBSCRIBE +sdown")
            assert {reply.split()[0] for reply in denied} == {"-NOAUTH"}
            assert await sentinel(["AUTH", SECRETS["monitor"]], "ROLE") == ["+OK", [b"sentinel", [b"cache", b"pages"]]]

            async def names_the_node():
                return await sentinel("SENTINEL GET-MASTER-ADDR-BY-NAME pages") == [b"127.0.0.1", b"%d" % redis_port]

            await until(names_the_node)
            assert await sentinel("PSUBSCRIBE *") == [b"psubscribe", b"*", 1]


@pytest.fixture
async def ports():
    """Return connections to the Sentinel port and to `--redis` of a node in this process."""
    async with serving(redis_sentinel_port="127.0.0.1:0") as served:
        served.api.balancer.masters = [MasterCandidate("n1", served.api.bound_address)]
        async with connected(parse_address(served.api.sentinel_address)[1]) as sentinel:
            yield sentinel, await served.connect()


async def test_the_port_says_that_it_is_a_sentinel_and_knows_only_its_names(ports):
    sentinel, redis = ports
    hello, info, role = await sentinel("HELLO 3", "INFO", "ROLE")
    assert (hello[b"mode"], b"role" in hello, role) == (b"sentinel", False, [b"sentinel", [b"mymaster", b"dev"]])
    assert b"redis_mode:sentinel\r\n" in info
    assert b"tcp_port:%d\r\n" % sentinel.writer.get_extra_info("peername")[1] in info
    assert (b"# Sentinel" in info, b"role:master" in info) == (True, False)
    assert await sentinel("SENTINEL GET-MASTER-ADDR-BY-NAME other", "SENTINEL REPLICAS dev") == ["_", []]
    for reply in await sentinel(*(f"SENTINEL {what} other" for what in ("MASTER", "SENTINELS", "REPLICAS", "SLAVES"))):
        assert reply.startswith("-ERR No such master with that name")
    assert b"redis_mode:standalone" in await redis("INFO server")


async def test_the_port_refuses_every_command_on_data_in_every_form(ports):
    sentinel, redis = ports
    await redis("SET a 1")
    served = set()
    for name, top in TABLE.items():
        for spec in top.subcommands.values() or [top]:
            words = [*spec.name.split("|"), *["a"] * 8][: abs(spec.arity)]
            if not (name.endswith(b"subscribe") and name not in (b"ssubscribe", b"sunsubscribe")) and name != b"quit":
                served |= set() if "at a Sentinel port" in str(await sentinel(words)) else {name.decode()}
    assert served == {"acl", "auth", "client", "command", "echo", "hello", "info", "ping", "reset", "role", "sentinel"}
    commands = ["MULTI", "SET a 2", "EXEC", "MGET a b", "EVAL return(1) 1 a", ["DEL", "a", *range(2000)], "PUBLISH a b"]
    assert all("at a Sentinel port" in reply for reply in await sentinel(*commands))
    assert await redis("GET a") == b"1"


async def test_a_subscriber_at_the_port_gets_no_messages_of_applications(ports):
    sentinel, redis = ports
    assert "at most 64 bytes" in await sentinel(["PSUBSCRIBE", "*" * 65])
    await sentinel("SUBSCRIBE __Booksleeve_MasterChanged", "PSUBSCRIBE *")
    assert await redis("PUBLISH __Booksleeve_MasterChanged text") == 0
    assert await unread(sentinel) == []
