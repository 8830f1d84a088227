"""Real Redis servers and a node for the tests of `zephyr copy`, and what they hold."""

import contextlib
import subprocess
import sys

import pytest
import redis

from tests.support.cli.scripted_node import run
from tests.support.clients.client_secrets import ANY_SECRET
from tests.support.waiting import NEVER_S, WAIT_MAX_S, block_until
from zephyr.cli.copying import comparison, redis_source, redis_target
from zephyr.local.cluster import LocalCluster
from zephyr.local.etcd import free_port
from zephyr.local.process import on_loopback

ADDERS = {"hash": "HSET", "set": "SADD", "zset": "ZADD", "list": "RPUSH"}
TTL_S = 1000


def client(port, database=0, **options):
    return redis.Redis("127.0.0.1", port, database, socket_timeout=WAIT_MAX_S, **options)


def answers(port):
    with contextlib.suppress(redis.ConnectionError), client(port, retry=None) as connection:
        return connection.ping()


@contextlib.contextmanager
def redis_server(folder, *arguments):
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *map(str, arguments)]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
        try:
            block_until(lambda: answers(port))
            yield port
        finally:
            process.kill()


@contextlib.contextmanager
def redis_node(folder, *flags):
    node = on_loopback(0, folder, has_redis=True)
    with LocalCluster([node], *flags, name=f"copy-{node.redis_port}", seeds=()):
        block_until(lambda: "in-sync" in node.log.read_text())
        yield node


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    folder = tmp_path_factory.mktemp("copy")
    with redis_node(folder) as node, contextlib.ExitStack() as stack:
        servers = [stack.enter_context(redis_server(folder, "--databases", 20)) for _ in range(2)]
        yield *servers, node.redis_port, node.http


@pytest.fixture
def old(ports):
    """The port of a Redis server. All servers are empty."""
    for port in ports[:3]:
        with client(port) as connection:
            connection.flushall()
    return ports[0]


@pytest.fixture
def back(ports, old):
    return ports[1]


@pytest.fixture
def ours(ports, old):
    return ports[2]


@pytest.fixture(params=["back", "ours"])
def either(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def copy(capfdbinary, monkeypatch):
    """Copy between ports or URLs. No output has a password."""
    monkeypatch.setattr(sys.modules["zephyr.cli.copy"], "PROGRESS_LINE_S", NEVER_S)
    monkeypatch.setattr(comparison, "EXPIRY_SLACK_S", WAIT_MAX_S)

    def copy(source, target, *flags):
        source, target = (f"redis://127.0.0.1:{side}" if type(side) is int else side for side in (source, target))
        code, out, err = run(capfdbinary, "copy", "--from", source, "--to", target, *map(str, flags))
        assert ANY_SECRET not in out.decode() + err
        return code, out, err

    return copy


def add(connection, kind, key, numbers, size=0):
    for start in range(0, len(numbers), 1000):
        words = []
        for number in numbers[start : start + 1000]:
            member = b"\xff\r\n%d" % number + bytes(size)
            words += {"hash": [member, number], "zset": [number / 3, member]}.get(kind, [member])
        connection.execute_command(ADDERS[kind], key, *words)


def fill(connection):
    for name, ttl_s in (("lasting", 0), ("expiring", TTL_S)):
        for kind in ("string", *ADDERS):
            key = f"{name} {kind}"
            connection.set(key, b"\0\r\n") if kind == "string" else add(connection, kind, key, range(5))
            if ttl_s:
                connection.expire(key, ttl_s)
    connection.zadd("lasting zset", {"low": "-inf", "high": "inf", "tiny": 5e-324})
    connection.set(b"\xff{}*[ %+", b"")


def contents(connection):
    """Return each key's value, and whether it expires."""
    readers = {
        b"string": connection.get,
        b"hash": lambda key: dict(connection.hscan_iter(key, count=5000)),
        b"set": lambda key: set(connection.sscan_iter(key, count=5000)),
        b"zset": lambda key: dict(connection.zscan_iter(key, count=5000)),
        b"list": lambda key: connection.lrange(key, 0, -1),
    }
    found = {}
    for key in connection.scan_iter(count=1000):
        ttl_s = connection.ttl(key)
        assert ttl_s == -1 or TTL_S / 2 < ttl_s <= TTL_S
        found[key] = readers[connection.type(key)](key), ttl_s > 0
    return found


def dump(port, database=0):
    with client(port, database) as connection:
        return contents(connection)


@pytest.fixture
def between_pages(monkeypatch):
    """Make pages tiny. The function that it returns sets what happens after each one is written."""
    for name in ("PAGE_MEMBERS", "PAGE_LIST_ITEMS"):
        monkeypatch.setattr(redis_source, name, 50)
    monkeypatch.setattr(redis_target, "PAGE_BYTES", 5000)
    add_page = redis_target._add_page

    def set_action(action):
        def interfere(scratch, *arguments):
            add_page(scratch, *arguments)
            action(scratch)

        monkeypatch.setattr(redis_target, "_add_page", interfere)

    return set_action


def user_url(port, *rights, peers=()):
    """Return the URL of a new user with these rights, at a server and its peers."""
    for node_port in (port, *peers):
        with client(node_port) as server:
            server.execute_command("ACL", "SETUSER", "user", "reset", "on", f">{ANY_SECRET}", "~*", *rights)
    return f"redis://user:{ANY_SECRET}@127.0.0.1:{port}"
