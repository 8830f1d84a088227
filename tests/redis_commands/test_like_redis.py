"""Commands and scripts give the same replies as a real redis-server."""

import random
import time

import pytest

from tests.support.resp.basic_commands import WORDS, random_command
from tests.support.resp.newer_commands import CHANGED
from tests.support.resp.one_key import KEY, OneKey
from tests.support.resp.redis_server import parsed, recorded
from zephyr.redis.arguments import glob
from zephyr.redis.blocks import BRIEF_REPLY_BYTES_MAX, has_brief_replies
from zephyr.redis.commands import COMMANDS
from zephyr.redis.replies import reply_bytes


def test_a_running_server_gives_the_recorded_replies(running_server):
    assert len(recorded()) > 100
    for test, exchanges in recorded().items():
        running_server(b"flushall")
        for protocol, words, reply in exchanges:
            given = running_server.bytes_of(protocol, *words)
            if words[0] == b"keys":  # Each start of the server gives another order.
                assert sorted(parsed(given)) == sorted(parsed(reply)), (test, words)
            else:
                assert given == reply, (test, words)


def test_the_table_has_the_arity_flags_and_key_positions_of_redis(server):
    for name, command in COMMANDS.items():
        if name.decode() in CHANGED:
            continue
        [theirs] = server(b"command", b"info", name)
        assert [name, command.arity, [*command.flags], command.first_key, command.last_key, command.key_step] == theirs[
            :6
        ]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in (2, 3))])
def test_random_commands_get_the_same_replies_and_leave_the_same_expiry(running_server, seed):
    rng, ours, server = random.Random(seed), OneKey(), running_server  # The replies depend on its clock.
    server(b"del", KEY)
    for _ in range(4000):
        words = random_command(rng)
        is_script = rng.random() < 0.2
        if is_script:
            words = [b"eval", b"return redis.%b(unpack(ARGV))" % rng.choice([b"call", b"pcall"]), b"1", KEY, *words]
        began_ms = time.time_ns() // 10**6
        theirs = server(*words)
        ended_ms = time.time_ns() // 10**6
        theirs, before, seen = [theirs, server(b"pexpiretime", KEY)], ours.record, []
        for ours.now_unix_ms in range(began_ms, ended_ms + 1):  # Redis read its clock at one of these moments.
            ours.record = before
            seen.append([ours(*words), ours(b"pexpiretime", KEY)])
            if seen[-1] == theirs:
                break
        assert seen[-1] == theirs, (words, before)
        assert not has_brief_replies([words]) or reply_bytes(theirs[0]) <= BRIEF_REPLY_BYTES_MAX


def test_random_transactions_get_the_same_replies(server):
    rng, ours = random.Random(1), OneKey()
    server(b"del", KEY)
    for _ in range(300):
        block = [random_command(rng) for _ in range(12)]
        block = [words for words in block if COMMANDS[words[0].lower()].accepts(words)]
        block = [words for words in block if not {*words} & {*WORDS["t"][-3:]}]  # Nothing depends on the time.
        for words in ([b"multi"], *block):
            server(*words)
        assert ours.block(block) == server(b"exec"), block


def test_random_patterns_match_the_same_names(server):
    rng = random.Random(1)
    names = sorted({bytes(rng.choices(b"abc]-^\\\n", k=rng.randint(1, 3))) for _ in range(100)})
    server(b"flushall")
    server(b"mset", *(word for name in names for word in (name, b"")))
    for _ in range(2000):
        pattern = bytes(rng.choices(b"abc**?[[]]-^\\", k=rng.randint(0, 7)))
        assert [*filter(glob(pattern), names)] == sorted(server(b"keys", pattern)), pattern


@pytest.mark.parametrize(
    "script",
    [
        "return {1, 2.9, -2.9, 'a', true, false, {KEYS[1], {ARGV[1]}}, nil, 5}",
        "return",
        "return {2^53, tostring(2^53), 10 / 4 .. '', tonumber('0x10'), tonumber(ARGV[2]) + 1}",
        "return {redis.status_reply('FINE'), redis.error_reply('MY bad'), redis.error_reply('bad'), {err = 'A b'}}",
        "redis.call('set', KEYS[1], 0.1) redis.call('append', KEYS[1], 1e15) return redis.call('get', KEYS[1])",
        "return {redis.call('get', KEYS[1]) == false, redis.call('set', KEYS[1], 1).ok, redis.call('ping')}",
        "redis.call('set', KEYS[1], 'kept')\nlocal x = redis.call('incr', KEYS[1])",
        "local a = 1\n\nreturn redis.call('get')",
        "redis.call()",
        "redis.call('get', {})",
        "redis.call('set', KEYS[1], nil)",
        "\nerror('mine')",
        "error({err = 'MY own'})",
        "return 1 + {}",
        "return missing",
        "leak = 1",
        "redis.call = 1",
        "return (",
        "local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) return {table.remove(t, 2), t}",
        "return {('a'):rep(3):upper(), string.format('%5.1f', 2), table.concat({1, 2}, '-'), math.floor(2.5)}",
        "for _, word in ipairs(ARGV) do redis.call('append', KEYS[1], word) end return #redis.call('time')",
    ],
)
def test_a_script_gets_the_same_reply_and_leaves_the_same_value(server, script):
    ours = OneKey()
    server(b"del", KEY)
    for words in ([b"eval", script.encode(), b"1", KEY, b"\xff\0", b"41"], [b"get", KEY]):
        assert ours(*words) == server(*words)


@pytest.mark.parametrize("count", [b"-1", b"2", b"x", b"0"])
def test_the_number_of_keys_is_checked_alike(server, count):
    words = b"eval", b"return ARGV", count, KEY
    assert OneKey()(*words) == server(*words)
