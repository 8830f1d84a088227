"""Random commands under each mode of CLIENT TRACKING give the replies and the pushes of a real redis-server."""

import contextlib
import itertools
import random

import pytest

from tests.support.processes.three_nodes import three_nodes
from tests.support.resp.tracking_wire import ALL, Tracked
from tests.support.resp.wire import connected, serving
from zephyr.config import parse_address

MODES = [
    f"{mode} {noloop}".strip()
    for mode in ("", "OPTIN", "OPTOUT", "BCAST", "BCAST PREFIX s PREFIX h")
    for noloop in ("", "NOLOOP")
]
RECEIVERS = ["self", "resp2", "resp3"]
READS = """
GET s, GET t, MGET s t, STRLEN s, EXISTS s h, TYPE z, TTL t, HGET h f, HLEN h, HMGET h f g, SCARD e, SISMEMBER e #,
ZSCORE z m, ZCARD z, LLEN l, LINDEX l 0, GET h, SINTER e e, TOUCH s, EVAL return(redis.call('get',KEYS[1])) 1 s,
EVAL_RO return(redis.call('hlen',KEYS[1])) 1 h, EVAL return(1) 1 s, MULTI;GET s;HLEN h;EXEC, MULTI;PTTL s;GET s;EXEC,
MULTI;PTTL h;HGET h f;EXEC, GET s;GET s;GET t, WATCH t;UNWATCH, DBSIZE, SETNX fixed 1, GET fixed
"""
WRITES = """
SET s #, SET t #, MSET s # t #, APPEND s 1, INCR t, GETSET s #, SET s #;DEL s, HSET h f #, HSET h g #;HDEL h g,
SADD e #, ZADD z # m, RPUSH l #, SET t #;EXPIRE t 9000;PERSIST t, EVAL return(redis.call('set',KEYS[1],'#')) 1 s,
EVAL redis.call('get',KEYS[1])return(redis.call('set',KEYS[1],'#')) 1 s, MULTI;GET s;SET s #;EXEC,
EVAL redis.call('set',KEYS[1],'#')return(redis.call('get',KEYS[1])) 1 s, MULTI;SET t #;GET t;EXEC
"""


def choices(text):
    return [item.strip().split(";") for item in text.split(",")]


def steps(rng, mode, count):
    """Yield whether the tracking client sends the step, and its commands."""
    for number in range(count):
        is_read = rng.random() < 0.55
        commands = [item.replace("#", str(number)) for item in rng.choice(choices(READS if is_read else WRITES))]
        if "OPT" in mode and rng.random() < (0.8 if "OPTIN" in mode else 0.3) * (1 if is_read else 0.4):
            commands.insert(0, f"CLIENT CACHING {'YES' if 'OPTIN' in mode else 'NO'}")
        yield commands[0].startswith("CLIENT") or is_read or rng.random() < 0.3, commands


class TrackingClients:
    """A tracking client, the receiver of its invalidations, and another client."""

    async def open(self, stack, ports, mode, receiver):
        self.client, self.receiver, self.other = [
            Tracked(await stack.enter_async_context(connected(port))) for port in (ports[0], ports[0], ports[-1])
        ]
        await self.other("FLUSHALL", "SET fixed 0")
        if receiver == "self":
            self.receiver = self.client
        else:
            mode += f" REDIRECT {await self.receiver('CLIENT ID')}"
        await self.receiver("SUBSCRIBE __redis__:invalidate" if receiver == "resp2" else "HELLO 3")
        if receiver != "resp2":
            await self.other("HELLO 3")
        assert await self.client(f"CLIENT TRACKING ON {mode}") == "+OK"
        return self

    async def step(self, is_own, commands):
        replies = await (self.client if is_own else self.other)(*commands)
        await self.client("PING")
        return replies


async def compare(redis_port, ports, mode, receiver, count, *, may_repeat):
    async with contextlib.AsyncExitStack() as stack:
        theirs = await TrackingClients().open(stack, [redis_port], mode, receiver)
        ours = await TrackingClients().open(stack, ports, mode, receiver)
        await ours.receiver.told()
        changed, pushed = {b"fixed"}, 0
        for is_own, commands in steps(random.Random(f"{mode}/{receiver}"), mode, count):
            assert await ours.step(is_own, commands) == await theirs.step(is_own, commands), commands
            expected = set(await theirs.receiver.told())
            await ours.receiver.wait_for(*expected)
            extra = set(await ours.receiver.told()) - expected
            assert extra <= (changed if may_repeat else set()), commands
            changed |= expected
            pushed += len(expected)
        assert pushed > count / 40
        for side in (theirs, ours):
            await side.other("FLUSHALL")
            await side.receiver.wait_for(ALL)


@pytest.mark.nightly(but=["-self"])
@pytest.mark.parametrize(("mode", "receiver"), [*itertools.product(MODES, RECEIVERS)])
async def test_one_node_gives_the_pushes_of_redis_and_only_bcast_repeats_any(redis_port, mode, receiver):
    async with serving() as served:
        ports = [parse_address(served.api.bound_address)[1]]
        await compare(redis_port, ports, mode, receiver, 300, may_repeat="BCAST" in mode)


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("tracking")) as nodes:
        yield [*nodes]


@pytest.mark.nightly
@pytest.mark.parametrize(("mode", "receiver"), [*zip(MODES, itertools.cycle(RECEIVERS))])
async def test_changes_through_another_node_give_the_pushes_of_redis(redis_port, ports, mode, receiver):
    await compare(redis_port, ports, mode, receiver, 120, may_repeat=True)


WORDS = ["OPTIN", "OPTOUT", "BCAST", "NOLOOP", "PREFIX a", "PREFIX ab", "PREFIX b", "PREFIX", "REDIRECT x", "FAST"]


@pytest.mark.nightly
@pytest.mark.parametrize("protocol", [2, 3])
async def test_options_are_accepted_and_shown_as_by_redis(redis_port, redis, protocol):
    def plain(reply):
        return "-ERR Prefix" if str(reply).startswith("-ERR Prefix") else reply

    rng = random.Random(protocol)
    async with connected(redis_port) as theirs:
        for wire in (theirs, redis):
            await wire(f"HELLO {protocol}")
        for _ in range(1500):
            switch = f"CLIENT TRACKING {rng.choice(['ON', 'on', 'ON', 'OFF', 'maybe'])} "
            command = rng.choice([
                switch + " ".join(rng.sample(WORDS, rng.choice([0, 1, 1, 2, 2, 3]))),
                switch + rng.choice(["BCAST PREFIX c", "OPTIN", "OPTOUT"]),
                f"CLIENT CACHING {rng.choice(['yes', 'NO', 'x'])}",
                rng.choice(["CLIENT GETREDIR", "PING", "NO-SUCH-COMMAND"]),
            ])  # fmt: skip
            for sent in (command, "CLIENT TRACKINGINFO"):
                assert plain(await redis(sent)) == plain(await theirs(sent)), (command, sent)
