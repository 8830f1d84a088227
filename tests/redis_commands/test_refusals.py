"""Lua's `pcall` catches what Redis 7.0 would refuse too, and nothing else."""

import pytest

from tests.support.resp.one_key import KEY, OneKey
from zephyr.redis.missing import IN_SCRIPTS_OF_REDIS
from zephyr.redis.replies import ACROSS_KEYS, TOO_LARGE, UNSUPPORTED, Error

VALUE_MAX = 1000
REFUSED = {
    "redis.call('set', KEYS[1], ('x'):rep(1001))": TOO_LARGE,
    "redis.call('append', KEYS[1], ('x'):rep(1000))": TOO_LARGE,
    "redis.call('del', KEYS[1]) redis.call('rpush', KEYS[1], ('x'):rep(1001))": TOO_LARGE,
    "local c, k = redis.call, 'key' c('del', k) c('sadd', k, 1) c('sscan', k, 0, 'match', ('?'):rep(1025))": TOO_LARGE,
    "redis.call('publish', ('c'):rep(1025), 1)": TOO_LARGE,
    "redis.call('pub' .. 'lish', 'c', 1)": UNSUPPORTED,
    "redis.call('get', 'other')": ACROSS_KEYS,
    "redis.call('keys', '*')": ACROSS_KEYS,
    "redis.call('pfcount', 'none')": UNSUPPORTED,
    "redis.call('info')": UNSUPPORTED,
    "redis.call('memory', 'usage', KEYS[1])": UNSUPPORTED,
    "cmsgpack.pack(1)": UNSUPPORTED,
    "local packer = cmsgpack": UNSUPPORTED,
    "math.random()": UNSUPPORTED,
    "local draw = math.random; draw()": UNSUPPORTED,
    "pcall(redis.setresp, 2)": UNSUPPORTED,
    "pcall(pcall, function() setmetatable({}, {}) end)": UNSUPPORTED,
    "('a'):gfind('a')": UNSUPPORTED,
    "local new = redis.REDIS_VERSION_NUM > 0": UNSUPPORTED,
    "table.sort({1, 2}, function() redis.call('ping') end)": UNSUPPORTED,
}
CAUGHT = [
    "redis.call('incr', KEYS[1])",
    "redis.call('hget', KEYS[1], 'a')",
    "redis.call('get')",
    "redis.call('mistyped')",
    "redis.call('hexpire', KEYS[1], 5, 'fields', 1, 'a')",
    "redis.call('digest', KEYS[1])",
    "redis.call('json.get', KEYS[1])",
    "redis.call('config', 'get', 'save')",
    "redis.call('blpop', KEYS[1], 1)",
    "redis.call('cluster', 'info')",
    "math.rnadom()",
    "local has = math.random cjson.decode('{')",
    "if redis.set_repl then redis.set_repl(3) end return cjson.decode('{}').a.b",
    "local has = math.random error('the value is nil')",
    "error('mine')",
    "os.time()",
    "local undefined = pattern",
]


def guarded(text):
    return [b"eval", f"return pcall(function() {text} end) and 'ran' or 'caught'".encode(), b"1", KEY]


def ours(words):
    key = OneKey(VALUE_MAX)
    key(b"set", KEY, b"old")
    return key(*words)


@pytest.mark.parametrize(("text", "reason"), REFUSED.items())
def test_what_only_we_refuse_ends_the_script(text, reason):
    reply = ours(guarded(text))
    assert (type(reply), reply.reason) == (Error, reason)


@pytest.mark.parametrize(("text", "reason"), [item for item in REFUSED.items() if item[0].startswith("redis.call")])
def test_redis_pcall_hides_no_refusal_either(text, reason):
    reply = ours([b"eval", f"{text.replace('redis.call', 'redis.pcall')} return 'ran'".encode(), b"1", KEY])
    assert (type(reply), reply.reason) == (Error, reason)


def test_redis_pcall_returns_the_errors_that_redis_has_too():
    assert ours([b"eval", b"return redis.pcall('incr', KEYS[1]).err and 'caught'", b"1", KEY]) == b"caught"


@pytest.mark.parametrize("text", CAUGHT)
def test_what_redis_refuses_too_is_caught(text):
    assert ours(guarded(text)) == b"caught"


def test_redis_runs_the_first_kind_and_refuses_the_second(running_server):
    for text in [*REFUSED, *CAUGHT]:
        running_server(b"set", KEY, b"old")
        assert running_server(*guarded(text)) == (b"ran" if text in REFUSED else b"caught"), text


def test_exactly_the_commands_that_redis_offers_to_scripts_are_served_or_escape_pcall(running_server):
    offered = set()
    for name, _, flags, *_, subcommands in running_server(b"command"):
        rows = [row[2] for row in subcommands if not row[0].endswith(b"|help")] or [flags]
        offered |= {name} if any("noscript" not in row for row in rows) else set()
    offered -= {b"cluster", b"asking", b"readonly", b"readwrite"}  # They fail without a cluster.
    unknown = {name for name in offered if "Unknown" in str(ours([b"eval", b"redis.call(ARGV[1], 1)", b"0", name]))}
    assert unknown - {b"time"} == IN_SCRIPTS_OF_REDIS


def test_a_script_may_look_for_what_we_lack():
    assert ours([b"eval", b"if redis.setresp then redis.setresp(2) end return 1", b"0"]) == 1
