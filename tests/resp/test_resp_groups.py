"""Atomic databases at the Redis port: each way in which a command could tear a group, or escape its limits."""

import asyncio
import tracemalloc

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.api.resp.run.fan_out import KEYS_AT_ONCE_MAX
from zephyr.api.resp.run.parts import PART_COMMANDS_USUAL
from zephyr.api.resp.run.results import KeyShare, PendingReply
from zephyr.api.resp.run.table import TABLE
from zephyr.api.resp.run.work import MassDeletion
from zephyr.protocol.keys import GROUP_KEYS_MAX, group_name, in_database, record_key
from zephyr.protocol.model import Instant, ReadRequest, UpdateRequest, WriteRequest
from zephyr.redis.blocks import run_block
from zephyr.redis.globs import Glob
from zephyr.redis.groups import GroupDraft
from zephyr.resources.bulk import BulkLimit
from zephyr.resources.slices import at_once
from zephyr.ring.slots import key_slot

GROUP = in_database(16, b"{t}")
OK, QUEUED, NULL = "+OK", "+QUEUED", "$-1"


@pytest.fixture
async def redis(served):
    redis = await served.connect()
    assert await redis("SELECT 16") == OK
    return redis


@pytest.fixture
def requests(served, monkeypatch):
    """The requests that reach the core for `GROUP`."""
    seen, submit = [], served.submit

    def note(request, moment, done):
        if getattr(request, "key", None) == GROUP:
            seen.append(request)
        return submit(request, moment, done)

    monkeypatch.setattr(served, "submit", note)
    return seen


@pytest.fixture
def skip_an_hour(served, monkeypatch):
    submit = served.submit

    def later(request, moment, done):
        return submit(request, Instant(moment.monotonic_s, moment.unix_ms + 3_600_000), done)

    return lambda: monkeypatch.setattr(served, "submit", later)


def script(text, keys, *arguments):
    return ["EVAL", text, len(keys.split()), *keys.split(), *arguments]


def others(count, *, tagged=False):
    return [f"{{o{number}}}" if tagged else f"o{number}" for number in range(count)]


async def transaction(redis, *commands):
    return (await redis("MULTI", *commands, "EXEC"))[-1]


def test_a_group_has_the_slot_of_each_of_its_keys():
    names = [
        b"{a}",
        b"x{a}y",
        b"{a}{b}",
        b"}{a}",
        b"{{a}}",
        b"{}{a}",
        b"{a",
        b"a}",
        b"a",
        b"{}",
        b"{a}" + bytes(1 << 14),
    ]
    assert [group_name(name) for name in names] == [*[b"{a}"] * 4, b"{{a}", *[b""] * 6]
    assert [key_slot(record_key(16, name)) for name in names] == [key_slot(name) for name in names]
    assert [record_key(15, name).name for name in names] == names


@pytest.mark.smoke
async def test_a_script_uses_declared_and_undeclared_keys_of_its_group_in_one_update(redis, requests):
    text = "redis.call('set', KEYS[2], 1) redis.call('sadd', KEYS[1] .. ':s', 'm') return redis.call('incr', KEYS[1])"
    assert await redis(script(text, "{t}a x{t}")) == 1
    assert [type(request) for request in requests] == [UpdateRequest]
    assert await redis("MGET {t}a x{t} {t}", "TYPE {t}a:s", "TYPE {t}") == [[b"1", b"1", NULL], "+set", "+none"]


@pytest.mark.parametrize("guard", ["redis.call(%s)", "redis.pcall(%s)", "pcall(redis.call, %s)"])
@pytest.mark.parametrize(
    ("call", "code"),
    [
        ("'get', 't'", "-CROSSSLOT"),
        ("'mget', KEYS[1], '{u}a'", "-CROSSSLOT"),
        ("'rename', KEYS[1], 't'", "-CROSSSLOT"),
        ("'msetnx', KEYS[1], 1, 't', 1", "-CROSSSLOT"),
        ("'zinterstore', KEYS[1], 1, 't'", "-CROSSSLOT"),
        ("'smove', KEYS[1], KEYS[1], 'm'", "-ERR"),
        ("'setrange', '{t}b', 2000000, 'x'", "-ERR"),
        ("'keys', '*'", "-ERR"),
    ],
)
async def test_any_refusal_ends_a_script_with_nothing_changed(redis, guard, call, code):
    reply = await redis(script(f"redis.call('set', KEYS[1], 1) {guard % call} return 1", "{t}a"))
    assert (reply.split()[0], reply.endswith("nothing was changed"), await redis("GET {t}a")) == (code, True, NULL)


@pytest.mark.parametrize(
    "commands",
    [
        ["SET {t}a 1"],
        ["SETEX {t}a 100 1"],
        ["MSET {t}a 1 {t}b 2"],
        ["MSETNX {t}a 1 {t}b 2"],
        ["MULTI", "MSET {t}a 1", "EXPIRE {t}a 100", "EXEC"],
        ["MULTI", "SET {t}a 1", "RENAME {t}a {t}b", "COPY {t}b {t}a", "RENAMENX {t}b {t}c", "EXEC"],
        [["DEL", "{t}a", *others(KEYS_AT_ONCE_MAX + 1), "{t}b"]],
        [["DEL", "{t}a", *others(5 * KEYS_AT_ONCE_MAX), "{t}b"]],
        [["MSET", "{t}a", 1, *[word for name in others(KEYS_AT_ONCE_MAX + 1) for word in (name, 1)], "{t}b", 1]],
        [script("redis.call('del', '{t}a') redis.call('del', '{t}b')", "")],
        [script("redis.call('del', KEYS[1]) redis.call('del', KEYS[2], '{t}c')", "{t}a {t}b")],
    ],
    ids=lambda commands: str(commands)[:50],
)
async def test_a_write_is_one_update_of_the_group_and_keeps_its_other_keys(redis, requests, commands):
    await redis("SET {t}kept 1")
    requests.clear()
    assert "'-" not in repr(await redis(*commands))
    assert [type(request) for request in requests] == [UpdateRequest]
    assert await redis("GET {t}kept") == b"1"


async def test_a_long_deletion_counts_the_keys_of_groups_among_others(redis):
    names = ["{t}a", *others(1500), *[f"{name}{part}" for part in "ab" for name in others(1100, tagged=True)], "{t}b"]
    await redis(["MSET", *[word for name in names[::2] for word in (name, 1)]], "SET {t}b 1")
    assert await redis(["DEL", *names], ["EXISTS", *names]) == [len(names) // 2 + 1, 0]


@pytest.mark.smoke
@pytest.mark.parametrize("between", [0, KEYS_AT_ONCE_MAX + 1])
async def test_a_read_of_several_keys_sees_one_moment_of_their_group(redis, requests, between):
    await redis("MSET {t}a 1 {t}b 2")
    requests.clear()
    _, values, _ = await redis("GET x", ["MGET", "{t}a", *others(between), "{t}b"], "GET y")
    assert (values, [type(request) for request in requests]) == ([b"1", *[NULL] * between, b"2"], [ReadRequest])


@pytest.mark.smoke
@pytest.mark.parametrize("count", [PART_COMMANDS_USUAL + 1, KEYS_AT_ONCE_MAX + 1])
async def test_a_long_transaction_keeps_a_group_in_one_block_after_a_select_inside_it(served, requests, count):
    redis = await served.connect()
    writes = [f"SET {name} 1" for name in others(count)]
    replies = await transaction(redis, "SELECT 16", "SET {t}a 1", *writes, "SET {t}b 1", "SELECT 0", "SET {t}c 1")
    assert (replies, [len(request.commands) for request in requests]) == ([OK] * (count + 5), [2])


async def test_keys_without_a_tag_are_plain_writes_in_parts_as_in_any_database(served, redis, monkeypatch):
    kinds, submit = set(), served.submit
    monkeypatch.setattr(served, "submit", lambda request, *rest: kinds.add(type(request)) or submit(request, *rest))
    await transaction(redis, *[f"SET {name} 1" for name in others(2 * PART_COMMANDS_USUAL)])
    await redis(["DEL", *others(5000)])
    assert (kinds, 'split_commands_total{command="exec"} 1' in served.metrics()) == ({WriteRequest}, True)


@pytest.mark.parametrize("command", ["RENAME {t}a b", "RENAME b {t}a", "RENAMENX {t}a {u}a", "COPY {t}a {t}b DB 17"])
async def test_no_key_moves_into_or_out_of_a_group(served, redis, command):
    await redis("MSET {t}a 1 b 2")
    assert (await redis(command)).startswith("-CROSSSLOT ")
    outside = await served.connect()
    assert (await outside("SET {t}a 3", "COPY {t}a {t}a DB 16 REPLACE"))[1].startswith("-CROSSSLOT ")
    assert await redis("MGET {t}a b") == [b"1", b"2"]


async def test_watch_guards_all_keys_of_a_group_and_allows_a_rename(served, redis):
    other = await served.connect()
    await redis("SET {t}a 1", "WATCH {t}a {t}b")
    assert await transaction(redis, "RENAME {t}a {t}b", "INCR {t}b", "MGET {t}a {t}b") == [OK, 2, [NULL, b"2"]]
    await redis("WATCH {t}a")
    await other("SELECT 16", "SET {t}unwatched 1")
    assert await transaction(redis, "SET {t}a 1") == "*-1"
    await redis("WATCH {t}a")
    assert (await transaction(redis, "SET {t}a 1", "SET {u}a 1")).startswith("-EXECABORT")


@pytest.mark.parametrize("command", ["SET {t}b 2", "GET {t}b"])
async def test_watch_notices_that_a_key_has_expired_inside_its_group(redis, skip_an_hour, command):
    await redis("SET {t}b 1", "SET {t}a 1 EX 1000", "WATCH {t}a")
    skip_an_hour()
    assert await transaction(redis, command) == "*-1"


async def test_a_watch_that_has_dropped_an_expired_key_still_holds(redis, skip_an_hour):
    await redis("SET {t}b 1", "SET {t}a 1 EX 1000")
    skip_an_hour()
    await redis("WATCH {t}a")
    assert await transaction(redis, "INCR {t}a") == [1]


@pytest.mark.parametrize(("commands", "hits", "misses"), [
    (["GET {t}a"], 1, 0),
    (["GET {t}absent"], 0, 1),
    (["GET {t}a", "GET {t}absent", "TTL {t}absent", "HGETALL {t}hash", "HGETALL {t}absent", "HLEN {t}absent"], 2, 4),
    (["MGET {t}a {t}absent {none}a {none}b"], 1, 3),
    ([["MGET", "{t}a", *[f"{{{tag}}}{number}" for tag in ("t", "none") for number in range(100)]]], 1, 200),
    (["MULTI", "GET {t}a", "TTL {t}a", "GET {t}absent", "HLEN {t}hash", "EXEC"], 2, 1),
    (["OBJECT ENCODING {t}absent", "MEMORY USAGE {t}a"], 1, 1),
    (["WATCH {t}absent"], 0, 1),
    (["GET {t}", "EXISTS {t}value"], 0, 2),
])  # fmt: skip
async def test_hits_and_misses_count_by_the_named_key_as_in_an_ordinary_database(served, commands, hits, misses):
    counts = served.api.commands.counts
    for database in (1, 16):
        redis = await served.connect()
        await redis(f"SELECT {database}", "SET {t}a {t}value", "HSET {t}hash field 1")
        counts.hits = counts.misses = 0
        await redis(*commands)
        assert (counts.hits, counts.misses) == (hits, misses), database


@pytest.mark.smoke
async def test_reads_that_share_a_request_each_count_their_own_key(served, redis):
    await redis("HSET {t}hash field 1")
    served.holding.add(GROUP)
    redis.send("HLEN {t}hash", "HLEN {t}absent", "HLEN {t}hash", "GET {t}absent")
    await until(served.held)
    served.release()
    assert await redis.read(4) == [1, 0, 1, NULL]
    counts = served.api.commands.counts
    assert (counts.hits, counts.misses, served.asked.count(GROUP)) == (2, 2, 3)


SET_NEW = "return redis.call('set', '{t}new', 1)"


@pytest.mark.smoke
async def test_a_full_group_refuses_a_whole_block_and_advises_an_ordinary_database_only_to_a_lone_command(redis):
    await redis(["MSET", *[word for number in range(GROUP_KEYS_MAX) for word in (f"{{t}}{number}", 1)]])
    error, *_ = replies = await transaction(redis, "INCR {t}0", "SET {t}new 1")
    assert ("is full at 1000 keys" in error, "ordinary database" in error, replies) == (True, False, [error] * 2)
    errors = await redis("SET {t}new 1", "MSET {t}new 1 {t}0 1", "COPY {t}0 {t}new", script(SET_NEW, "{t}0"))
    assert ["ordinary database" in error for error in errors] == [True, True, False, False]
    assert await transaction(redis, "SET {t}new 1", "DEL {t}1", "GET {t}0") == [OK, 1, b"1"]


@pytest.mark.smoke
async def test_a_group_has_the_size_of_one_value():
    async with serving(value_max=4096, node_settings={"value_max": 4096}) as served:
        redis = await served.connect()
        await redis("SELECT 16", ["SET", "{t}a", "x" * 3000])
        copies = script("for at = 1, 900 do redis.call('copy', KEYS[1], KEYS[1] .. at) end redis.call('smove')", "{t}a")
        for command in (["SET", "{t}b", "x" * 3000], ["SADD", "{t}s", "x" * 3000], "COPY {t}a {t}b", copies):
            assert "is full" in await redis(command), command
        assert await redis("RENAME {t}a {t}b", "STRLEN {t}b") == [OK, 3000]


async def test_a_list_that_fills_its_group_is_not_sent_to_a_database_with_the_same_limit():
    async with serving(value_max=4096, node_settings={"value_max": 4096}) as served:
        redis = await served.connect()
        await redis("SELECT 16", ["RPUSH", "{t}a", "x" * 3000], ["SADD", "{u}a", "x" * 3000])
        errors = await redis(["RPUSH", "{t}a", "y" * 3000], ["SADD", "{u}a", "y" * 3000])
        assert [("is full" in error, "ordinary database" in error) for error in errors] == [(True, False), (True, True)]


async def test_a_block_stops_once_it_has_added_far_too_many_keys(redis):
    adding = [f"SET {{t}}{number} 1" for number in range(3 * GROUP_KEYS_MAX + 2)]
    replies = await transaction(redis, *adding, script("redis.call('smove')", "{t}"))
    assert "is full" in replies[0]


def test_a_block_keeps_nothing_for_the_absent_keys_that_it_has_used():
    group = GroupDraft(b"{t}", None, 1, 1 << 20)
    block = [[b"del", b"{t}%d" % number] for number in range(2 * GROUP_KEYS_MAX)]
    tracemalloc.start()
    replies = run_block(group, block, None)[1]
    held_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert (replies, held_bytes < 32 * len(block)) == ([0] * len(block), True)


@pytest.mark.parametrize("before", [[], ["MULTI"], ["MULTI", "GET {t}a"]], ids=len)
async def test_a_read_of_a_long_collection_in_a_group_lets_the_loop_turn(redis, monkeypatch, before):
    await redis(["SADD", "{t}s", *range(20_000)])
    loop, matches, events = asyncio.get_running_loop(), Glob.matches, []

    def note(glob, member):
        if member == b"0":
            loop.call_soon(events.append, "turn")
        elif member == b"19999":
            events.append("end")
        return matches(glob, member)

    monkeypatch.setattr(Glob, "matches", note)
    monkeypatch.setattr("zephyr.api.resp.pace.SLICE_S", -1)
    replies = await redis(*before, "SSCAN {t}s 0 MATCH 7", *["EXEC"] * bool(before))
    assert (replies[-1][-1] if before else replies) == [b"0", [b"7"]]
    assert events in (["turn", "end"], ["turn", "turn", "end"])  # An owner may try one slice of it first.


async def test_a_read_of_many_groups_holds_only_a_wave_of_their_records(served, redis, monkeypatch):
    groups, held_bytes, submit = others(20, tagged=True), [], served.submit
    await redis(*[["SET", group, bytes(50_000)] for group in groups])

    def note(*arguments):
        held_bytes.append(sum(served.admission.responses.held.values()))
        return submit(*arguments)

    monkeypatch.setattr(served, "submit", note)
    monkeypatch.setattr("zephyr.api.resp.run.fan_out.AT_ONCE_MAX", 4)
    assert await redis(["EXISTS", *[f"{group}{number}" for group in groups for number in range(10)]]) == 0
    assert max(held_bytes) < 4 * 50_000


async def test_a_long_deletion_has_the_limit_of_mget_for_its_tagged_keys(served, redis, monkeypatch):
    monkeypatch.setattr(served.api.bulk, "step", BulkLimit(0, 1 << 30, 100))
    names = [f"{{t}}{number}" for number in range(101)]
    await redis(["MSET", names[0], 1, "o1", 1])
    assert "the keys with a hash tag exceed 100 arguments" in await redis(["DEL", "o1", *names, *others(5000)])
    assert await redis(["DEL", *names[:-1], *["o1"] * 5000]) == 2


def test_a_long_deletion_adds_up_its_replies_while_a_group_waits():
    pending = PendingReply(MassDeletion(TABLE[b"del"], [].__iter__, 100), 1 << 20)
    group, *keys = pending.shares = [KeyShare(b"key", TABLE[b"del"], []) for _ in range(100)]
    pending.places = [0] * 100
    for share in keys:
        share.result = [1]
    pending.collect()
    assert len(pending.replies) == 1
    group.result = [1]
    assert at_once(pending.replying()) == 100


@pytest.mark.smoke
async def test_a_value_that_fits_no_group_refuses_its_whole_transaction(redis):
    replies = await transaction(redis, "SET {t}a 1", "SETRANGE {t}b 2000000 x")
    assert (["is full" in reply for reply in replies], await redis("GET {t}a")) == ([True, True], NULL)


async def test_the_latest_expiry_stays_one_inside_a_group(redis):
    await redis("SET {t}a 1 PXAT 9000000000000000", "SET {t}b 1")
    assert await redis("PEXPIRETIME {t}a", "PEXPIRETIME {t}b") == [(1 << 48) - 1, -1]


async def test_tracking_and_atomic_databases_exclude_each_other(served, redis):
    tracking = await served.connect()
    await tracking("HELLO 3", "CLIENT TRACKING ON")
    for reply in (await redis("CLIENT TRACKING ON"), await tracking("SELECT 16")):
        assert "have no CLIENT TRACKING" in reply


async def test_the_atomic_databases_end_at_31(served):
    redis = await served.connect()
    assert await redis("CONFIG GET databases", "SELECT 31", "SELECT 32", "SELECT 0") == [
        [b"databases", b"32"], OK, "-ERR DB index is out of range", OK,
    ]  # fmt: skip
