"""Errors and slow requests of both protocols, as INFO, SLOWLOG, `/info` and the metrics show them."""

import asyncio
import json

import aiohttp
import pytest

from tests.support.api.http_server import until
from tests.support.resp.wire import packed, serving
from tests.support.waiting import NEVER_S
from zephyr.api.resp.statistics import CODES_MAX
from zephyr.config import Settings
from zephyr.protocol.model import Failure
from zephyr.protocol.tokens import Role, TokenLine

LINES = [TokenLine(f"app-{role}", role, f"the-secret-of-{role}") for role in Role if role]
VALUE_MAX = Settings().value_max
HUGE = bytes(300_000)


async def http(served, method, path, role="admin", **options):
    url, headers = f"http://{served.http.bound_address}{path}", {"Authorization": f"Bearer the-secret-of-{role}"}
    async with aiohttp.request(method, url, headers=headers | options.pop("headers", {}), **options) as response:
        return await response.read()


async def info(served, role="admin"):
    return json.loads(await http(served, "GET", "/info", role))


async def error_stats(served, role="admin"):
    return {(row["command"], row["reason"]): row["count"] for row in (await info(served, role))["troubles"]}


async def section(redis, name):
    return dict(line.split(":") for line in (await redis(f"INFO {name}")).decode().splitlines()[1:])


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("command", "name", "reason"),
    [
        ("xlen a", "XLEN", "unknown-command"),
        ("config set a b", "CONFIG SET", "unknown-command"),
        ([b"\x1b[2J\xff"], "(unreadable)", "unknown-command"),
        ("GET", "GET", "wrong-arity"),
        ("CLIENT SETNAME", "CLIENT SETNAME", "wrong-arity"),
        ("GET hash", "GET", "wrong-type"),
        ("SET a b c", "SET", "bad-argument"),
        ("SELECT 99", "SELECT", "bad-argument"),
        (["SET", "a", bytes(VALUE_MAX + 1)], "SET", "too-large"),
        ("MSETNX a 1 b 2", "MSETNX", "across-keys"),
        ("GET away", "GET", "unavailable"),
        ("MGET a away", "MGET", "unavailable"),
        ("SET unsure 1", "SET", "outcome-unknown"),
        ("SET busy 1", "SET", "overloaded"),
        (["EVAL", "error('no')", 1, "a"], "EVAL", "script-error"),
    ],
    ids=lambda value: str(value)[:20],
)
@pytest.mark.parametrize("is_queued", [False, True], ids=["alone", "in-multi"])
async def test_an_error_is_counted_once_by_command_and_reason(command, name, reason, is_queued):
    async with serving() as served:
        served.failing = {b"away": Failure.UNAVAILABLE, b"unsure": Failure.UNKNOWN, b"busy": Failure.OVERLOADED}
        redis = await served.connect()
        await redis("CLIENT SETNAME shop", "HSET hash f 1")
        await (redis("MULTI", command, "EXEC") if is_queued else redis(command))
        rows = [row for row in (await info(served))["troubles"] if row["reason"] != "transaction-aborted"]
        assert [(row["command"], row["reason"], row["count"], row["recent"]) for row in rows] == [(name, reason, 1, 1)]
        address = "{}:{}".format(*redis.writer.get_extra_info("sockname"))
        assert (rows[0]["client"], rows[0]["client_name"]) == (address, "shop")
        assert f'zephyr_request_errors_total{{protocol="redis",reason="{reason}"}} 1.0' in served.metrics()


async def test_what_redis_has_is_not_supported_for_people_and_keeps_its_reason_for_programs(served, redis):
    await redis("XLEN a", "CLIENT PAUSE 1", "JSON.GET a", "LPSH a", "CLIENT PAUS")
    rows = (await info(served))["troubles"]
    assert {row["reason"] for row in rows} == {"unknown-command"}
    assert {row["command"]: (row["summary"], row["detail"].startswith("ZephyrCache ")) for row in rows} == {
        **dict.fromkeys(("XLEN", "CLIENT PAUSE", "JSON.GET"), ("not supported", True)),
        **dict.fromkeys(("LPSH", "CLIENT PAUS"), ("", False)),
    }


@pytest.mark.parametrize("size", [VALUE_MAX + 1, 12_000_000], ids=["parsed", "skipped"])
async def test_a_refused_value_is_named_by_its_command_and_makes_no_key_huge(size):
    async with serving(slowlog_threshold=NEVER_S) as served:
        redis, value = await served.connect(), bytes(size)
        for words in (["SET", "a"], ["HSET", "a", "f"], ["MSET", "a", 1, "b"]):
            await redis([*words, value])
        found = await info(served)
        summaries = {row["command"]: row["summary"] for row in found["troubles"]}
        assert summaries == dict.fromkeys(("SET", "HSET", "MSET"), "value above --value-max")
        assert found["slow"] == []


@pytest.mark.parametrize(
    ("command", "words"),
    [("HSET k f 1", "hash"), ("SADD k m", "set"), ("ZADD k 1 m", "sorted set"), ("RPUSH k m", "list")],
)
async def test_http_names_the_type_that_it_cannot_use(served, redis, command, words):
    await redis(command)
    batch = await http(served, "POST", "/batch", json=[{"op": "get", "key": "k"}])
    for body in (await http(served, "GET", "/kv/k"), await http(served, "POST", "/kv/k?incr=1"), batch):
        assert f"the key holds a Redis {words}".encode() in body


async def test_data_that_is_no_command_is_counted(served, redis):
    redis.writer.write(b"*1\r\nx\r\n")
    await redis.ended()
    assert await error_stats(served) == {("(connection)", "malformed-request"): 1}


@pytest.mark.parametrize(
    ("command", "name", "is_named"),
    [
        ("SUBSCRIBE", "__keyevent@0__:expired", True),
        ("SSUBSCRIBE", "__keyspace@12__:session:7", True),
        ("PSUBSCRIBE", "__keyevent@*", True),
        ("PSUBSCRIBE", "__key*__:*", True),
        ("PSUBSCRIBE", "__keyspace*", True),
        ("PSUBSCRIBE", "*", False),
        ("SUBSCRIBE", "__keyboard@home", False),
    ],
)
async def test_a_subscription_to_keyspace_events_succeeds_and_is_named(command, name, is_named):
    async with serving() as served:
        redis = await served.connect()
        assert await redis([command, name]) == [command.lower().encode(), name.encode(), 1]
        assert await error_stats(served) == ({(command, "no-keyspace-events"): 1} if is_named else {})
        assert name.encode() not in json.dumps((await info(served))["troubles"]).encode()


async def test_what_a_protocol_expects_is_no_error(served, redis):
    await redis(
        "GET a", "SET a 1", "SET a 2 NX", f"EVALSHA {'0' * 40} 0", "CLIENT MAINT_NOTIFICATIONS ON", "COMMAND DOCS"
    )
    await http(served, "GET", "/kv/absent")
    await http(served, "PUT", "/kv/a", data=b"3", headers={"If-None-Match": "*"})
    await http(served, "GET", "/kv/a", headers={"If-None-Match": "*"})
    await http(served, "POST", "/batch", json=[{"op": "get", "key": "absent"}])
    assert await error_stats(served) == {}
    assert await section(redis, "errorstats") == {"errorstat_ERR": "count=2", "errorstat_NOSCRIPT": "count=1"}


async def test_errors_of_http_are_counted_by_route_and_problem(served):
    served.failing = {b"away": Failure.UNAVAILABLE}
    await http(served, "GET", "/kv/away")
    await http(served, "PUT", "/kv/a?ttl=soon", data=b"1")
    await http(served, "GET", "/cache/a")
    await http(served, "POST", "/batch", json=[{"op": "get", "key": "away"}, {"op": "get", "key": "away"}, {"op": 1}])
    assert await error_stats(served) == {
        ("GET /kv", "unavailable"): 1, ("PUT /kv", "bad-parameter"): 1, ("GET (other)", "unknown-page"): 1,
        ("POST /batch", "unavailable"): 2, ("POST /batch", "bad-operation"): 1,
    }  # fmt: skip


async def test_no_role_sees_a_secret_and_monitor_sees_no_text_of_clients():
    async with serving(tokens="file", slowlog_threshold=0) as served:
        served.api.commands.access.load(LINES)
        redis, secret = await served.connect(), "the-secret-of-write"
        await redis("GET a", f"AUTH {secret}x", f"HELLO 2 AUTH default {secret}", f"ECHO {secret}", f"AUHT {secret}")
        await redis(secret, secret[1:], f"CLIENT {secret}", f"CONFIG SET requirepass {secret}", "FLUSHALL 1 2")
        await redis("alice", "json.get a", "SET alice 1", "EXPIRE alice 1 alice", "CONFIG RESETSTAT")
        await http(served, "GET", f"/kv/alice?token={secret}", role="nobody")
        await http(served, "GET", "/kv/alice")
        everything = f"{await info(served)} {await redis('SLOWLOG GET -1', 'INFO all')} {served.metrics()}".lower()
        assert "alice" in everything
        assert "secret-of" not in everything
        for path in ("/info", "/debug/cluster"):
            assert b"alice" not in (await http(served, "GET", path, "monitor")).lower()
        assert {
            ("GET", "unauthorized"), ("AUTH", "wrong-token"), ("CONFIG RESETSTAT", "forbidden"),
            ("GET /kv", "unauthorized"), ("JSON.GET", "unknown-command"), ("(unknown)", "unknown-command"),
        } <= (await error_stats(served, "monitor")).keys()  # fmt: skip
        assert ("ALICE", "unknown-command") in await error_stats(served, "read")


async def test_the_debug_page_gets_the_notices_that_health_gives_the_same_role():
    async with serving(tokens="file") as served:
        served.api.commands.access.load(LINES)
        await (await served.connect())("AUTH the-secret-of-write", *["alice"] * 30)
        for role in ("monitor", "read"):
            page, health = [await http(served, "GET", path, role) for path in ("/debug/cluster", "/cluster/health")]
            assert json.loads(page)["notices"] == json.loads(health)["notices"] != []
            assert (b"ALICE" in page) == (role == "read")


@pytest.mark.parametrize(
    ("query", "detail"),
    [
        ("ttl=soon", "ttl: 'soon' is not"),
        ("ttl=5?token=the-secret-of-admin", "ttl: '...' is not"),
        ("the-secret-of-admin", "'...' is unknown"),
        ("ttl=it's-the-secret-of-admin", "ttl: '...' is not"),
    ],
)
async def test_the_text_of_an_error_quotes_nothing_that_could_be_a_token(served, query, detail):
    await http(served, "PUT", f"/kv/a?{query}", data=b"1")
    [row] = (await info(served))["troubles"]
    assert row["detail"].startswith(detail)


async def test_info_has_the_statistics_of_commands_and_errors_in_the_format_of_redis(redis):
    await redis("HSET h f 1", "GET a", "GET h", "GET", "NOSUCH", "CLIENT ID", "MULTI", "GET h", "EXEC")
    commands = await section(redis, "commandstats")
    assert [*commands] == [f"cmdstat_{name}" for name in ("client|id", "exec", "get", "hset", "multi")]
    get = dict(pair.split("=") for pair in commands["cmdstat_get"].split(","))
    assert [*get] == ["calls", "usec", "usec_per_call", "rejected_calls", "failed_calls"]
    assert (get["calls"], get["rejected_calls"], get["failed_calls"], int(get["usec"]) > 0) == ("3", "1", "2", True)
    assert await section(redis, "errorstats") == {"errorstat_ERR": "count=2", "errorstat_WRONGTYPE": "count=2"}
    default, everything = await redis("INFO", "INFO all")
    assert b"total_error_replies:4\r\n" in default
    assert [b"cmdstat_" in default, b"errorstat_" in default, b"cmdstat_" in everything] == [False, True, True]


async def test_the_metric_of_commands_counts_a_wrong_arity_as_unknown(served, redis):
    await redis("GET a", "GET", "CLIENT SETNAME", "NOSUCH", "CONFIG RESETSTAT", "GET")
    lines = {line for line in served.metrics().splitlines() if line.startswith("zephyr_redis_commands_total")}
    expected = {"get": 1, "config|resetstat": 1, "unknown": 4}
    assert lines == {f'zephyr_redis_commands_total{{command="{name}"}} {count}.0' for name, count in expected.items()}


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("RATE_LIMITED wait", "RATE_LIMITED"),
        ("E429 wait", "E429"),
        ("ann@example.com is late", "ERR"),
        ("A" * 33 + " b", "ERR"),
    ],
)
async def test_the_code_of_a_scripts_error_is_counted_unless_it_could_be_data(text, code, redis):
    await redis(["EVAL", "return redis.error_reply(ARGV[1])", 0, text])
    assert await section(redis, "errorstats") == {f"errorstat_{code}": "count=1"}


async def test_scripts_cannot_invent_error_codes_without_end(redis):
    codes = [f"E{first}{second}" for first in "ABCDEFGHIJ" for second in "ABCDEFGHIJ"]
    await redis(*(["EVAL", "return redis.error_reply(ARGV[1])", 0, f"{code} no"] for code in codes))
    await redis("HSET h f 1", "GET h")
    errors = await section(redis, "errorstats")
    assert (len(errors), errors["errorstat_WRONGTYPE"]) == (CODES_MAX + 2, "count=1")


async def test_info_counts_the_bytes_of_commands_replies_and_pushes_since_the_reset(served, redis):
    listener, commands = await served.connect(), [["SET", "a", bytes(100_000)], "GET a", "PUBLISH news hello"]
    await listener("SUBSCRIBE news")
    await redis("CONFIG RESETSTAT")
    await redis(*commands)
    await listener.read()
    stats = await section(redis, "stats")
    replies = b"+OK\r\n+OK\r\n$100000\r\n%b\r\n:1\r\n" % bytes(100_000)
    assert int(stats["total_net_input_bytes"]) == sum(map(len, map(packed, [*commands, "INFO stats"])))
    assert int(stats["total_net_output_bytes"]) == len(replies + packed("message news hello"))


async def test_resetstat_resets_info_and_no_metric(served, redis):
    await redis("GET a", "GET a", "NOSUCH", "CONFIG RESETSTAT", "GET a")
    stats = await section(redis, "stats")
    assert (stats["total_commands_processed"], stats["keyspace_misses"], stats["total_error_replies"]) == (
        "2",
        "1",
        "0",
    )
    assert (await section(redis, "commandstats"))["cmdstat_get"].startswith("calls=1,")
    assert 'zephyr_redis_commands_total{command="get"} 3.0' in served.metrics()
    assert (await info(served))["errors"] == 1


@pytest.mark.parametrize(
    "commands",
    [["GET huge"], ["GET a", "GET huge"], ["MGET a huge b"], ["MULTI", "GET a", "GET huge", "GET b", "EXEC"]],
    ids=str,
)
async def test_a_huge_value_enters_the_slow_log_by_its_key_however_fast_it_is(commands):
    async with serving(slowlog_threshold=NEVER_S) as served:
        redis = await served.connect()
        await redis("SELECT 3", ["SET", "huge", HUGE])
        for _ in range(3):
            await redis(*commands)
        rows = {row["command"]: row for row in (await info(served))["slow"]}
        write, read = rows.pop("SET"), rows.pop(commands[-1].split()[0])
        assert (read["key"], read["database"], read["count"], read["is_large"], rows) == ("huge", 3, 3, True, {})
        assert min(write["request_bytes"], read["reply_bytes"]) > len(HUGE)


@pytest.mark.parametrize(
    "words", [["SET", "a", HUGE, "EX", 60], ["HSET", "a", "f", HUGE[::2], "g", HUGE[::2]]], ids=len
)
async def test_the_size_of_a_request_is_that_of_all_its_words(words):
    async with serving(slowlog_threshold=NEVER_S) as served:
        await (await served.connect())("SET small 1", words)
        assert [(row["command"], row["key"]) for row in (await info(served))["slow"]] == [(words[0], "a")]


async def test_a_huge_value_of_http_enters_the_slow_log():
    async with serving(slowlog_threshold=NEVER_S) as served:
        await http(served, "PUT", "/kv/hu%20ge", data=HUGE)
        await http(served, "GET", "/kv/hu%20ge")
        await http(served, "GET", "/kv/small")
        await http(served, "POST", "/batch", json=[{"op": "get", "key": "small"}, {"op": "get", "key": "hu%20ge"}])
        rows = {row["command"]: (row["key"], row["reply_bytes"] >= len(HUGE)) for row in (await info(served))["slow"]}
        assert rows == {"PUT /kv": ("hu%20ge", False), "GET /kv": ("hu%20ge", True), "POST /batch": ("hu%20ge", True)}
        assert (await (await served.connect())("SLOWLOG GET 2"))[1][3] == [b"HTTP", b"GET", b"/kv", b"hu ge"]


async def test_an_entry_tells_waiting_for_the_key_from_running_and_from_waiting_for_earlier_replies():
    async with serving(slowlog_threshold=0.02) as served:
        redis, served.holding = await served.connect(), {b"a", b"b"}
        redis.send("SET a 1", "APPEND a 2", "GET b")
        await until(lambda: len(served.held()) == 2, "both keys are asked for")
        served.release_one(b"b")
        before_s = served.api.commands.now().monotonic_s
        await asyncio.sleep(0.03)
        held_s = served.api.commands.now().monotonic_s - before_s - 1e-5
        served.release()
        await redis.read(3)
        rows = {row["command"]: row for row in (await info(served))["slow"]}
        assert min(rows["SET"]["run_s"], rows["APPEND"]["wait_s"]) >= held_s
        assert (rows["SET"]["wait_s"], rows["GET"]["reply_s"] > 0) == (0, True)
        assert rows["GET"]["took_s"] == pytest.approx(rows["GET"]["run_s"] + rows["GET"]["reply_s"], abs=1e-5)


async def test_slowlog_has_the_latest_entries_with_shortened_arguments():
    async with serving(slowlog_threshold=0, slowlog_length=3) as served:
        redis = await served.connect()
        for command in ("CLIENT SETNAME shop", "GET a", ["SET", "a", "x" * 130], ["SADD", "s", *range(40)]):
            await redis(command)
        sadd, set_, _ = await redis("SLOWLOG GET")
        assert sadd[3] == [b"SADD", b"s", *(b"%d" % number for number in range(29)), b"... (11 more arguments)"]
        assert (set_[0], set_[3], set_[5]) == (2, [b"SET", b"a", b"x" * 128 + b"... (2 more bytes)"], b"shop")
        assert abs(set_[1] - int((await redis("TIME"))[0])) < NEVER_S
        assert await redis("SLOWLOG LEN", "SLOWLOG RESET", "SLOWLOG LEN", "SLOWLOG GET 0") == [3, "+OK", 1, []]
        assert await redis("SLOWLOG GET -2") == "-ERR count should be greater than or equal to -1"
        assert await redis("CONFIG GET slowlog-*") == [b"slowlog-log-slower-than", b"0", b"slowlog-max-len", b"3"]


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        (["tag"], "redis.pcall('smembers', KEYS[1]) redis.pcall('del', 'member') return 1"),
        (["tag"], "redis.pcall('get', 'member') redis.call('publish', 'news', 1) return 1"),
        ([], "redis.pcall('get', 'member') return 1"),
        ([], "redis.call('keys', '*') redis.pcall('expire', 'member', 0) return 1"),
    ],
    ids=["sliding", "barrier", "without a key", "split"],
)
@pytest.mark.parametrize("is_queued", [False, True])
async def test_a_refusal_ends_each_kind_of_script_that_tries_to_ignore_it(served, redis, keys, text, is_queued):
    words = ["EVAL", text, len(keys), *keys]
    reply = (await redis("MULTI", words, "EXEC"))[-1][0] if is_queued else await redis(words)
    assert str(reply).startswith("-ERR")
    [row] = served.api.commands.counts.error_stats.rows()
    assert (row.reason, row.count) == ("across-keys", 1)
