"""MONITOR."""

import asyncio
import re

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.api.resp.commands.monitor import MONITORS_MAX
from zephyr.config import parse_address
from zephyr.protocol.tokens import Role, TokenLine

ADMIN, READER = TokenLine("operator", Role.ADMIN, "secret-of-operator"), TokenLine("app", Role.READ, "secret-of-app")
LINE = re.compile(r"\+\d{10}\.\d{6} \[(\d+) 127\.0\.0\.1:\d+\] (.*)")


@pytest.fixture
async def monitor(served):
    wire = await served.connect()
    assert await wire("MONITOR") == "+OK"
    return wire


@pytest.fixture
async def locked():
    async with serving(tokens="file") as served:
        served.api.commands.access.load([ADMIN, READER])
        yield served


async def seen(monitor, client):
    """Return the commands in the monitor's lines so far."""
    await client("ECHO end")
    commands = []
    while (command := LINE.fullmatch(await monitor.read())[2]) != '"ECHO" "end"':
        commands.append(command)
    return commands


@pytest.mark.parametrize("protocol", [2, 3])
async def test_a_line_has_the_format_and_the_quoting_of_redis(served, redis, protocol):
    monitor = await served.connect()
    await monitor(["HELLO", protocol], "MONITOR")
    await redis("SELECT 3", ["set", "k", b'a "\\\n\r\t\a\b\x00\x1b\x7f\xff'])
    _, line = await monitor.read(2)
    assert LINE.fullmatch(line).groups() == ("3", r'"set" "k" "a \"\\\n\r\t\a\b\x00\x1b\x7f\xff"')


async def test_each_kind_of_command_appears_once_and_in_order(served, redis, monitor):
    commands = ["SET a 1", "GET a", "MGET a b", "EVAL return(1) 1 a", "MSET a 1 b 2", "PUBLISH c 1", "PUBLISH c 2"]
    commands += ["MULTI", "INCR a", "EXEC", "CLIENT ID"]
    served.holding.add(b"a")  # The barriers have to wait, and are taken twice.
    redis.send(*commands)
    await until(served.held)
    served.release()
    await redis.read(len(commands))
    assert [command.replace('"', "") for command in await seen(monitor, redis)] == commands


async def test_long_commands_are_cut(redis, monitor):
    await redis(["SET", "k", "v" * 1000], ["DEL", *range(5000)])
    value, keys = await seen(monitor, redis)
    assert value == f'"SET" "k" "{"v" * 256}... (744 more bytes)"'
    assert keys == " ".join(f'"{word}"' for word in ["DEL", *range(31), "... (4969 more arguments)"])


async def test_no_password_appears_wherever_a_client_puts_it(locked):
    monitor, client, secret = await locked.connect(), await locked.connect(), READER.secret
    await monitor(["AUTH", ADMIN.secret], "MONITOR")
    forms = ["AUTH %", "auth % x y", "HELLO %", "HELLO 2 %", "HELLO 2 AUTH %", "HELLO 2 AUTH % %", "%", "AUHT %"]
    forms += ["CONFIG SET requirepass %", "ACL SETUSER a >%", "SET not-allowed %", "MULTI", "AUTH %", "EXEC"]
    await client(*[form.replace("%", secret) for form in forms])
    commands = await seen(monitor, client)
    assert (commands[0], len(commands)) == ('"AUTH" "(redacted)"', 9)
    assert secret not in str(commands)


async def test_http_requests_for_keys_appear_without_their_secrets(served, redis, monitor):
    reader, writer = await asyncio.open_connection(*parse_address(served.http.bound_address))
    writer.write(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
    writer.write(b"PUT http://me:secret@localhost/kv/a%20b?ttl=5 HTTP/1.0\r\nContent-Length: 1\r\n\r\nv")
    assert b" 201 " in await reader.read()
    writer.close()
    assert await seen(monitor, redis) == ['"HTTP" "PUT" "/kv/a%20b?ttl=5"']


async def test_a_monitor_ends_with_its_token(locked):
    monitor, client = await locked.connect(), await locked.connect()
    await client(["AUTH", READER.secret])
    await monitor(["AUTH", ADMIN.secret], "MONITOR")
    locked.api.commands.access.load([READER])
    await client("GET private")
    assert await monitor.ended() == b""


async def test_nobody_watches_after_a_reset_or_a_disconnect(served, redis, monitor):
    watchers = served.api.commands.monitors.watchers
    assert b" flags=O " in await monitor("CLIENT INFO")
    assert (await monitor("RESET"), watchers) == ("+RESET", {})
    await redis("GET a")
    assert await monitor("PING", "MONITOR") == ["+PONG", "+OK"]
    monitor.writer.close()
    await until(lambda: not watchers)


async def test_a_monitor_that_does_not_read_is_disconnected_and_takes_no_room_of_subscribers(served, redis):
    monitor, backlogs = await served.connect(4096), served.api.monitor_backlogs
    backlogs.account.bytes_max = 1 << 20
    await monitor("MONITOR")
    monitor.writer.transport.pause_reading()
    for _ in range(1000):
        assert await redis(["EXISTS", *[bytes(256)] * 31]) == 0
        assert (backlogs.size_bytes <= backlogs.account.bytes_max, served.api.backlogs.size_bytes) == (True, 0)
        if not served.api.commands.monitors.watchers:
            break
    assert 'zephyr_connections_closed_total{cause="slow-monitor"} 1' in served.metrics()
    assert (backlogs.size_bytes, backlogs.since_s) == (0, {})


async def test_a_monitor_is_refused_in_a_transaction_and_beyond_the_limit(served, redis):
    assert "inside a transaction" in (await redis("MULTI", "MONITOR", "DISCARD"))[1]
    for _ in range(MONITORS_MAX):
        assert await (await served.connect())("MONITOR") == "+OK"
    assert "at most 16 monitors" in await redis("MONITOR")
