"""Scripts that only remove, and those that look like them."""

import itertools
import random

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.protocol.model import Failure
from zephyr.protocol.tokens import Role, TokenLine
from zephyr.redis.group_advice import TAG_ADVICE
from zephyr.redis.lua.interpreter import Interpreter

EACH = "local count = 0 for _, key in ipairs(KEYS) do count = count + redis.call('del', key) end return count"
WITH_TAGS = """
for _, key in ipairs(KEYS) do
  redis.call('DEL', key)
  for _, tag in ipairs(ARGV) do redis.call('ZREM', tag, (key:gsub('^app%-cache:', ''))) end
end
"""
REFUSED = "-CROSSSLOT a script can use only one key"
FILLING = ["MSET a 1 b 1 c 1", "SADD set x y", "ZADD sorted 1 x 2 y"]


def script(text, keys="", arguments="", command="EVAL"):
    return [command, text, len(keys.split()), *keys.split(), *arguments.split()]


def with_calls(text):
    """Let `del(...)` stand for `redis.call('del', ...)`, and so on."""
    for name in ("del", "unlink", "srem", "zrem", "get", "set", "publish"):
        text = text.replace(f" {name}(", f" redis.call('{name}', ")
    return text


async def state(redis):
    return await redis("MGET a b c new", "SMEMBERS set", "ZRANGE sorted 0 -1", "DBSIZE")


@pytest.mark.parametrize("count", [1, 2, 40])
async def test_it_removes_entries_and_their_places_in_undeclared_tags(served, redis, count):
    names = [f"page:{number}" for number in range(count)]
    await redis("SELECT 2", "ZADD red 0 other", *[f"SET app-cache:{name} v" for name in [*names, "other"]])
    await redis(*[f"ZADD {tag} 0 {name}" for tag in ("red", "blue") for name in names])
    sha = await redis(["SCRIPT", "LOAD", WITH_TAGS])
    words = script(sha, " ".join(f"app-cache:{name}" for name in names), "red blue", "EVALSHA")
    assert await redis(words, "DBSIZE", "ZRANGE red 0 -1") == ["$-1", 2, [b"other"]]
    assert served.api.splits["eval"] == 1


@pytest.mark.parametrize("keys", ["", "a", "a a", "a b", "unused b set"])
@pytest.mark.parametrize(
    ("text", "reply", "left"),
    [
        ("return { del('a'), unlink('b', 'b', 'absent'), del('a')}", [1, 1, 0], 3),
        ("return { srem('set', 'x', 'y', 'z'), zrem('sorted', 'x')}", [2, 1], 4),
        ("local n = 0 for _, key in ipairs{'a', 'no', 'b'} do if del(key) == 1 then n = n + 1 end end return n", 2, 3),
        ("redis.pcall('del', 'a') redis.pcall('del') pcall(redis.call, 'zrem', 'b', 'x') return del('c')", 1, 3),
        ("return { del('a'), del('', 'b', ('k'):rep(1025)), zrem('', 'x')}", [1, 1, 0], 3),
    ],
)
async def test_it_gets_the_true_replies_whichever_keys_it_declares(redis, keys, text, reply, left):
    await redis(*FILLING)
    assert await redis(script(with_calls(text), keys), "DBSIZE") == [reply, left]


@pytest.mark.parametrize("name", ["'D' .. 'EL'", "('led'):reverse()", "cjson.decode(ARGV[1])[1]"])
@pytest.mark.parametrize("keys", ["", "a"])
async def test_its_text_does_not_decide_whether_it_is_split(redis, name, keys):
    await redis(*FILLING)
    assert await redis(script(f"local r = redis return r['call']({name}, 'a', 'b')", keys, '["del"]')) == 2
    await redis(*FILLING)
    assert await redis(script(f"return redis.call({name}, 'a', 'b')", keys, '["del"]')) == 2


async def test_the_name_of_its_command_may_be_an_argument_and_it_need_not_send_any(redis):
    await redis(*FILLING)
    assert await redis(script("return redis.call(ARGV[1], KEYS[1], 'b')", "a", "UNLINK")) == 2
    assert await redis(script("return {KEYS[2], ARGV[1]}", "a b", "c")) == [b"b", b"c"]


@pytest.mark.parametrize(
    "text",
    [
        "if get('a') == '1' then del('a') del('b') end",
        " del('a') del('b') set('new', 1)",
        " del('a') del('b') return get('c')",
        " del('a') del('b') redis.pcall('set', 'new', 1)",
        " del('a') del('b') pcall(function() set('new', 1) end)",
        " del('a') del('b') publish('freed', 'a')",
        " del('a') del('b') redis.call('keys', '*')",
        "if redis.call('time')[1] ~= '' then del('a') del('b') end",
        "if del('a') == 1 then del('b') end",
        "if del('a') == 0 then del('b') end",
        "if zrem('sorted', 'x') == 1 then srem('set', 'x') else srem('set', 'y') end",
        "local n = del('a') del(n == 1 and 'b' or 'c')",
        "local n = del('a') srem('set', 'x', n)",
        "local n = del('a') if n == 1 then del('b') del('c') else del('c') del('b') end",
        "assert( del('a') == 1) del('b')",
        "while del('a') == 1 do del('b') end",
        # These send the same commands if all replies are 0, and if all are 1.
        "if del('a') ~= del('absent') then set('new', 1) end",
        "if del('a', 'b') == 2 then del('c') end",
        "if srem('set', 'x', 'y', 'z') == 2 then del('c') end",
        "local n = del('a') + del('b') + del('no') + del('no') + del('no') if n == 2 then del('c') end",
        "for i = 1, 9 do del('no') end if srem('set', 'x', 'y') == 2 then del('c') end",
        "for i = 1, 9 do del('no') end if del('a') > del('no') then del('c') end",
        # On Redis, this goes on to write.
        " del('a') del('b') set('new', cmsgpack.pack(1))",
    ],
)
async def test_any_other_is_refused_with_nothing_applied(served, redis, text):
    await redis(*FILLING)
    before, served.asked[:] = await state(redis), []
    assert (await redis(script(with_calls(text), "a b"))).replace(TAG_ADVICE, "").startswith(REFUSED)
    assert served.asked == []
    assert await state(redis) == before


def random_program(rng):
    """Return steps (key, condition). A step runs unless the earlier replies that its condition names differ from it."""
    steps = []
    for place in range(rng.randint(2, 5)):
        earlier = rng.sample(range(place), rng.randint(0, place)) if rng.random() < 0.3 else []
        steps.append((rng.choice("abc"), {at: rng.randint(0, 1) for at in earlier}))
    return steps


async def test_a_short_script_runs_exactly_if_no_reply_decides_about_a_command(redis):
    rng, verdicts = random.Random(1), set()
    for _ in range(60):
        steps, present = random_program(rng), {*rng.sample("abc", rng.randint(1, 3))}
        text = "local r = {} "
        for place, (key, condition) in enumerate(steps):
            test = " and ".join(f"r[{at}] == {value}" for at, value in condition.items()) or "true"
            text += f"if {test} then r[{place}] = redis.call('del', '{key}') end "
        sent = set()
        for outcomes in itertools.product((0, 1), repeat=len(steps)):
            replies = {}
            for place, (_, condition) in enumerate(steps):
                if condition.items() <= replies.items():
                    replies[place] = outcomes[place]
            sent.add(tuple(steps[place][0] for place in replies))
        await redis("DEL a b c", *[f"SET {key} 1" for key in present])
        reply, left = await redis(script(text, "a b c"), "KEYS *")
        verdicts.add(is_fixed := len(sent) == 1)
        assert reply == "$-1" if is_fixed else reply.replace(TAG_ADVICE, "").startswith(REFUSED), text
        assert {key.decode() for key in left} == present - {*(sent.pop() if is_fixed else ())}, text
    assert verdicts == {True, False}


@pytest.mark.parametrize("decided", ["set('new', 1)", "del('b')", "return 1"])
async def test_a_decision_that_no_rehearsal_has_met_ends_it_with_an_error(redis, decided):
    await redis(*FILLING)
    text = f"local n = del('a') for i = 1, 9 do n = n + del('no') end if n == 1 then {decided} end del('c')"
    reply = await redis(script(with_calls(text), "a b"))
    assert reply.startswith("-ERR a script can use only one key")
    assert reply.endswith("a part of the script ran: 10 of its 11 commands")
    assert await redis("MGET a b c new") == ["$-1", b"1", b"1", "$-1"]


async def test_an_error_of_a_command_ends_it_as_in_redis(redis):
    await redis(*FILLING)
    assert (await redis(script(with_calls(" del('a') zrem('set', 'x') del('b')"), "a b"))).startswith("-WRONGTYPE")
    assert await redis("MGET a b") == ["$-1", b"1"]


@pytest.mark.parametrize("keys", ["set", "set set", "a set", ""])
async def test_one_that_touches_one_key_is_one_update(served, redis, keys):
    await redis(*FILLING)
    served.asked.clear()
    text = with_calls("return { srem('set', ARGV[1]), srem('set', 'y'), KEYS, ARGV}")
    assert await redis(script(text, keys, "x")) == [1, 1, keys.encode().split(), [b"x"]]
    assert (served.asked, served.api.splits["eval"]) == ([b"set"], 0)


async def test_one_that_leaves_its_key_only_after_some_replies_still_runs_at_its_owner(redis):
    await redis(*FILLING)
    words = script(with_calls("if del(KEYS[1]) == 0 then del('b') end return 7"), "a")
    assert await redis(words) == 7
    assert "'DEL' uses another" in await redis(words)
    assert await redis("EXISTS b") == 1


async def test_each_command_waits_for_the_one_before_and_later_ones_of_the_connection_for_all(served, redis):
    await redis(*FILLING)
    served.holding, other = {b"b"}, await served.connect()
    redis.send("SET new 1", script(with_calls(" del('new') del('b') del('c')"), "new"), "SET c 2")
    await until(served.held)
    assert await other("GET new", "GET c") == ["$-1", b"1"]
    served.release()
    assert await redis.read(3) == ["+OK", "$-1", "+OK"]
    assert await other("GET b", "GET c") == ["$-1", b"2"]


async def test_an_unlock_on_one_key_still_holds_up_only_that_key(served, redis):
    await redis(*FILLING)
    served.holding = {b"a"}
    redis.send(script(with_calls("if get(KEYS[1]) == '1' then return del(KEYS[1]) end"), "a"), "SET new 1")
    await until(lambda: b"new" in served.asked)
    served.release()
    assert await redis.read(2) == [1, "+OK"]


async def test_in_a_transaction_it_separates_the_commands_and_with_watch_nothing_runs(redis):
    await redis(*FILLING)
    *_, reply = await redis("WATCH a", "MULTI", "SET a 2", script(EACH, "a b"), "EXEC")
    assert reply.startswith("-EXECABORT")
    *_, replies = await redis("MULTI", "INCR a", script(EACH, "a b"), "INCR a", "EXEC")
    assert replies == [2, 2, 1]


@pytest.mark.parametrize("call", ["redis.pcall('del', key)", "pcall(redis.call, 'del', key)"])
async def test_a_failure_ends_it_despite_pcall_and_says_what_ran(served, redis, call):
    await redis(*FILLING)
    served.failing, text = {b"b": Failure.UNAVAILABLE}, f"for _, key in ipairs(KEYS) do {call} end"
    assert await redis(script(text, "b c")) == "-TRYAGAIN unavailable: by the test"
    reply = await redis(script(text, "a b c"))
    assert reply == "-ERR outcome unknown: by the test; a part of the script ran: 1 of its 3 commands"
    assert await redis("GET a", "GET c") == ["$-1", b"1"]


@pytest.mark.parametrize(
    ("limits", "text", "error"),
    [
        ({}, "pcall(function() while true do end end)", "1000000 instructions"),
        ({"removals_max": 20}, "while true do del('a') end", "more than 20 commands"),
        ({"cpu_max_s": 0.02}, "while true do for i = 1, 1e5 do end del('a') end", "0.02 s of CPU time"),
    ],
)
async def test_a_runaway_script_meets_a_limit_before_it_changes_anything(served, redis, limits, text, error):
    await redis(*FILLING)
    for name, value in limits.items():
        setattr(served.api.clearing, name, value)
    reply = await redis(script(with_calls(f" del('a') del('b') {text}"), "a b"))
    assert error in reply
    assert reply.endswith("; nothing was changed")
    assert await redis(script(EACH, "a b")) == 2


@pytest.mark.parametrize("keys", ["", "a", "a b"])
async def test_a_read_only_script_removes_nothing(redis, keys):
    await redis(*FILLING)
    reply, left = await redis(script(with_calls(" del('a') del('b')"), keys, command="EVAL_RO"), "EXISTS a b")
    assert (reply.split()[0], left) == ("-CROSSSLOT" if keys == "a b" else "-ERR", 2)


@pytest.mark.parametrize("settings", [{"tokens": "file"}, {"redis_scripts": "off"}])
async def test_no_lua_runs_for_a_client_that_may_not_run_scripts(monkeypatch, settings):
    started = []
    monkeypatch.setattr(Interpreter, "start", lambda *arguments: started.append(arguments))
    async with serving(**settings) as served:
        if "tokens" in settings:
            served.api.commands.access.load([TokenLine("reader", Role.READ, "the-secret-of-a-reader")])
        redis = await served.connect()
        first, _, second = await redis(script(EACH, "a b"), "AUTH the-secret-of-a-reader", script(EACH, "a b"))
        assert first.startswith(("-NOAUTH", "-ERR scripts are turned off"))
        assert second.startswith(("-NOPERM", "-ERR scripts are turned off"))
    assert started == []
