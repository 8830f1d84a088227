"""Which commands of one connection wait for which."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from tests.support.waiting import NEVER_S, until
from zephyr.api.resp.window import CALLS_MAX
from zephyr.redis.replies import CommandError
from zephyr.system.clock import monotonic_s

UNLOCK = "return redis.call('del', KEYS[1])"
COUNT = "return redis.call('incr', KEYS[1])"


async def settled(served):
    """Return the keys in flight once the node has done all that it can."""
    assert await (await served.connect())("PING") == "+PONG"
    return sorted(key.decode() for key in served.held())


def script(text, key):
    return ["EVAL", text, 1, key]


async def test_a_pipeline_keeps_the_order_of_each_key_and_runs_other_keys_meanwhile(served, redis):
    served.holding = {b"a"}
    redis.send("SET a 1", "INCR a", "INCR a", "INCR a", "GET a", "SET b 2")
    await until(lambda: b"b" in served.asked)
    assert served.asked == [b"a", b"b"]
    served.release()
    assert await redis.read(6) == ["+OK", 2, 3, 4, b"4", "+OK"]
    assert served.asked.count(b"a") == 3, "the three increments share one update"


@pytest.mark.parametrize(
    "commands",
    [
        *(["SET a 1", later] for later in (["EVAL", UNLOCK, 1, "lock"], "KEYS *", "FLUSHDB", "RENAME b c", "DEL b c")),
        ["MULTI", "SET a 1", ["EVAL", UNLOCK, 1, "lock"], "EXEC"],
        [["EVAL", "return 1", 1, "a"], ["EVAL", UNLOCK, 1, "lock"]],
    ],
)
async def test_scripts_and_wide_commands_wait_for_earlier_writes(served, redis, commands):
    served.holding = {b"a"}
    redis.send(*commands)
    await until(lambda: served.asked)
    assert await (await served.connect())("PING") == "+PONG"
    assert served.asked == [b"a"]
    served.release()
    await redis.read(len(commands))
    assert len(served.asked) > 1


async def test_calls_of_one_script_run_together(served, redis):
    served.holding, sha = {b"a"}, await redis(["SCRIPT", "LOAD", UNLOCK])
    redis.send(["EVALSHA", sha, 1, "a"], ["EVALSHA", sha, 1, "b"])
    await until(lambda: b"b" in served.asked)
    served.release()
    assert await redis.read(2) == [0, 0]


@pytest.mark.parametrize("is_one_write", [True, False])
@pytest.mark.parametrize(
    ("commands", "in_flight"),
    [
        (["SET a 1", "GET a", "GET b"], "ab"),
        (["SET a 1", "MGET b a c", "EXISTS d e", "GET f"], "abcdef"),
        (["MGET a b", "SET b 1", "SET c 1"], "abc"),
        ([script(COUNT, "a"), "GET b", "GET a"], "ab"),
        (["GET a", script(COUNT, "b"), "GET b", "GET c"], "ac"),
        ([script(COUNT, "a"), script(COUNT, "b"), script(UNLOCK, "c"), script(COUNT, "d")], "ab"),
        ([script(COUNT, "a"), "SET b 1", script(COUNT, "c")], "ab"),
        (["MEMORY USAGE a", "memory usage b SAMPLES 0", "OBJECT ENCODING c", "OBJECT REFCOUNT d", "GET e"], "abcde"),
        (["SET a 1", "MEMORY USAGE a", "MEMORY USAGE b", "DEL b", "MEMORY USAGE c SAMPLES x", "GET d"], "abd"),
        (["GET a", "MEMORY HELP", "GET b"], "a"),
        (["GET a", "PING", "GET b"], "a"),
        (["GET a", "SELECT 0", "GET b"], "a"),
        (["GET a", "MSET b 1 c 1", "GET d"], "a"),
        (["MSET a 1 b 1", "GET c"], "ab"),
        (["GET a", ["EVAL", "return 1", 0], "GET b"], "a"),
        (["GET a", "EVALSHA ffff 1 b", "GET c"], "ac"),
    ],
)
async def test_a_command_waits_only_for_what_the_rules_name(served, redis, commands, in_flight, is_one_write):
    served.holding = {bytes([name]) for name in b"abcdef"}
    for part in [commands] if is_one_write else [[command] for command in commands]:
        redis.send(*part)
        found = await settled(served)
    assert found == [*in_flight]
    served.release()
    await redis.read(len(commands))


async def test_a_reply_leaves_as_soon_as_all_earlier_ones_are_known(served, redis):
    served.holding = {b"a", b"b"}
    redis.send("INCR a", "INCRBY c 2", "INCRBY b 3", "INCRBY c 2")
    await until(lambda: len(served.held()) == 2)
    served.release_one(b"a")
    assert await redis.read(2) == [1, 2]
    served.release()
    assert await redis.read(2) == [3, 4]


async def test_reads_that_waited_share_a_request_but_never_one_that_began_before_them(served, redis):
    served.holding = {b"a"}
    redis.send("GET a", "GET a", "STRLEN a", "MGET b a")
    await until(served.held)
    served.release_one(b"a")
    assert await redis.read() == "$-1"
    await until(served.held)
    served.holding = set()
    await (await served.connect())("SET a new")
    served.release()
    assert await redis.read(3) == [b"new", 3, ["$-1", b"new"]]
    assert served.asked.count(b"a") == 3


async def test_the_window_behind_a_slow_command_is_bounded(served, redis):
    served.holding = {b"a"}
    redis.send("GET a", *(f"SET k{number} 1" for number in range(2000)))
    await until(lambda: len(served.asked) >= CALLS_MAX)
    await settled(served)
    assert len(served.asked) == CALLS_MAX
    served.release()
    assert (await redis.read(2001))[1:] == ["+OK"] * 2000


async def test_a_window_that_never_empties_gives_back_the_room_of_its_replies(served, redis):
    await redis(["SET", "a", bytes(100_000)], ["SET", "b", bytes(100_000)])
    served.holding = {b"a", b"b"}
    redis.send("GET a")
    for ending, beginning in ["ab", "ba"] * 5:
        redis.send(f"GET {beginning}")
        await until(lambda: len(served.held()) == 2)
        served.release_one(ending.encode())
        assert len(await redis.read()) == 100_000
        assert served.admission.responses.used_bytes < 150_000
    served.release()


async def test_a_command_after_a_pause_does_not_make_those_before_it_young(served, redis):
    served.holding, pauses = {b"a"}, served.api.commands.pauses
    redis.send("GET a", "SET a old")
    await until(served.held)
    for deadlines in (1, 3):
        pauses.tick(monotonic_s() + deadlines * NEVER_S)
    await until(lambda: not pauses.is_recent)
    redis.send("GET b")
    await settled(served)
    served.release()
    assert "paused" in (await redis.read(3))[1]
    assert await redis("GET a") == "$-1"


async def test_a_pushed_message_falls_between_two_replies(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.parts.PART_COMMANDS_USUAL", 1)
    served.holding = {b"b"}
    await redis("MULTI", "INCR a", "INCR b")
    redis.send("EXEC")
    await until(served.held)
    [session] = served.api.sessions.values()
    session.link.push(b"+news\r\n")
    await settled(served)
    served.release()
    assert await redis.read(2) == [[1, 1], "+news"]


async def test_a_redirection_can_be_the_last_reply(served, redis):
    def redirect(session, _spec, words):
        if words[1] == b"far":
            session.link.quit()
            raise CommandError("MOVED")

    await redis("PING")
    [connection] = served.api.listener.open
    connection._pipeline._redirects = SimpleNamespace(check=redirect, end_burst=lambda: None)
    redis.send("INCR a", "INCR far", "INCR b")
    assert (await redis.ended(), served.asked) == (b":1\r\n-MOVED\r\n", [b"a"])


def any_command(rng):
    key, other = rng.choice("abcde"), rng.choice("abcde")
    return rng.choice([
        f"GET {key}", f"GET {key}", f"INCR {key}", f"INCR {key}", f"SET {key} {rng.randrange(99)}", f"GETDEL {key}",
        f"MGET {key} {other} a", f"EXISTS {key} {other}", f"DEL {key} {other}", f"HSET {key} f 1", f"STRLEN {key}",
        ["SET", key, bytes(rng.choice([9000, 150_000]))], script(COUNT, key), script(UNLOCK, key), "NONSENSE",
        f"MEMORY USAGE {key}", f"OBJECT ENCODING {key}",
    ])  # fmt: skip


@pytest.mark.nightly(but=["0"])
@pytest.mark.parametrize("seed", range(4))
async def test_whatever_ends_first_the_replies_are_those_of_one_command_at_a_time(served, redis, seed):
    rng = random.Random(seed)
    commands = [any_command(rng) for _ in range(200)]
    expected = [await redis(command) for command in commands]
    await redis("DEL a b c d e")
    served.holding = {bytes([name]) for name in b"abcde"}
    replies = asyncio.create_task(redis.read(len(commands)))
    while not replies.done():
        count = rng.randrange(4)
        redis.send(*commands[:count])
        del commands[:count]
        if served.held() and rng.random() < 0.3:
            served.release_one(rng.choice(served.held()))
        await asyncio.sleep(0)
    assert await replies == expected
    await until(lambda: not (served.admission.responses.held or served.admission.bodies.held))
