"""CLIENT LIST and CLIENT KILL."""

import pytest

from tests.support.resp.wire import serving
from zephyr.api.resp.run.parts import PART_COMMANDS_USUAL
from zephyr.api.resp.server import RedisApi
from zephyr.config import parse_address
from zephyr.protocol.tokens import Role, TokenLine


async def listed(wire):
    lines = (await wire("CLIENT LIST")).decode().splitlines()
    return [dict(field.split("=") for field in line.split()) for line in lines]


async def test_the_list_has_each_clients_last_command_and_idle_time(served, redis):
    other = await served.connect()
    await other("PING", "GET a")
    for session in served.api.sessions.values():
        session.info.note_active(session.info.active_s - 1000)
    own, idle = await listed(redis)
    assert (own["cmd"], int(own["idle"]) // 1000, own["laddr"]) == ("client|list", 0, served.api.bound_address)
    assert (idle["cmd"], int(idle["idle"]) // 1000) == ("get", 1)


async def test_a_list_by_id_takes_all_canonical_integers_and_nothing_else(served, redis):
    other = await served.connect()
    wanted = await other("CLIENT ID")
    lines = await redis(f"CLIENT LIST ID 0 -1 {wanted} {(1 << 63) - 1} {-(1 << 63)} {wanted}")
    assert [line.split()[0] for line in lines.decode().splitlines()] == [f"id={wanted}"]
    for text in ("x", "-", "-0", "--1", "+1", "00", "01", "-01", "1_0", "1.0", 1 << 63, -(1 << 63) - 1, 10**19):
        assert await redis(f"CLIENT LIST ID {wanted} {text}") == "-ERR Invalid client ID"


@pytest.mark.parametrize(
    ("filters", "reply"),
    [
        ("{addr}", "+OK"),
        ("ID {id}", 1),
        ("ADDR {addr} LADDR {laddr} USER default", 1),
        ("type PUBSUB skipme no", 1),
    ],
)
async def test_a_kill_ends_only_the_clients_that_pass_all_filters(served, redis, filters, reply):
    victim, _bystander = await served.connect(), await served.connect()
    await victim("SUBSCRIBE news")
    own, fields, other = await listed(redis)
    killed, left = await redis("CLIENT KILL " + filters.format(**fields), "CLIENT LIST")
    assert (killed, await victim.ended()) == (reply, b"")
    assert [line.split()[0] for line in left.decode().splitlines()] == [f"id={own['id']}", f"id={other['id']}"]
    assert 'zephyr_connections_closed_total{cause="killed"} 1' in served.metrics()


async def test_a_client_kills_itself_only_if_it_asks_to_and_still_gets_the_reply(redis):
    assert await redis("CLIENT KILL TYPE normal") == 0
    redis.send("CLIENT KILL TYPE normal SKIPME no", "PING")
    assert await redis.ended() == b":1\r\n"


@pytest.mark.parametrize("count", [1, 2 * PART_COMMANDS_USUAL], ids=["whole", "in-parts"])
async def test_a_client_that_kills_itself_in_a_transaction_gets_the_whole_reply_and_no_more(redis, count):
    sets = [f"SET key-{number} 1" for number in range(count)]
    await redis("MULTI", "CLIENT KILL TYPE normal SKIPME no", *sets)
    redis.send("EXEC", "PING")
    assert (await redis.read(), await redis.ended()) == ([1, *["+OK"] * count], b"")


async def test_a_bad_filter_kills_nobody(served, redis):
    other = await served.connect()
    for filters in ("ID 0", "ID x", "TYPE x", "SKIPME x", "TYPE normal COLOUR red", "TYPE normal ID", "nowhere:1"):
        assert (await redis("CLIENT KILL " + filters)).startswith("-ERR")
    assert await other("PING") == "+PONG"


async def test_a_user_is_the_name_of_a_token():
    async with serving(tokens="file") as served:
        served.api.commands.access.load([TokenLine("boss", Role.ADMIN, "one"), TokenLine("app", Role.READ, "two")])
        boss, app = await served.connect(), await served.connect()
        assert await app("AUTH two", "ACL WHOAMI") == ["+OK", b"app"]
        assert await boss("AUTH one", "CLIENT KILL USER default", "CLIENT KILL USER app") == ["+OK", 0, 1]
        assert await app.ended() == b""


async def test_processes_that_share_a_port_give_different_ids(served):
    ids = []
    for _ in range(2):
        served.api = RedisApi(served.http.listener)
        await served.api.bind(shared="127.0.0.1:0")
        ids.append(await (await served.connect())("CLIENT ID"))
        assert str(ids[-1]).startswith(str(parse_address(served.api.bound_address)[1]))
    assert ids[0] != ids[1]
