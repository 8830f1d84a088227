"""What came with cluster version 3, as parts of an `Upgrade`: collections of all types and sizes, and subscribers."""

import asyncio
import contextlib
from itertools import chain

from tests.support.processes.upgrading import TTL_S, RedisData
from tests.support.resp.tracking_wire import Tracked
from tests.support.resp.wire import connected
from tests.support.waiting import until

SIZES = {"small": 5, "large": 1500}
UNSERVED = ("-ERR outcome unknown", "-TRYAGAIN")


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


class Collections:
    """Each change adds a member to each collection and removes one, so every release builds on the others' steps."""

    def __init__(self):
        self.changes = 0

    @staticmethod
    def adding(name, numbers):
        members = [f"member-{number}" for number in numbers]
        return [
            ["HSET", f"{name}-hash", *chain(*zip(members, numbers, strict=True))],
            ["ZADD", f"{name}-zset", *chain(*zip(numbers, members, strict=True))],
            ["SADD", f"{name}-set", *members],
            ["RPUSH", f"{name}-list", *members],
        ]

    async def write(self, node):
        for name, size in SIZES.items():
            replies = await RedisData.ask(node, 4, *self.adding(name, range(size)), f"EXPIRE {name}-zset {TTL_S}")
            assert replies == [size] * 4 + [1]

    async def change(self, node):
        oldest = self.changes
        self.changes += 1
        for name, size in SIZES.items():
            removals = [
                f"HDEL {name}-hash member-{oldest}", f"ZREMRANGEBYRANK {name}-zset 0 0",
                f"SREM {name}-set member-{oldest}", f"LTRIM {name}-list 1 -1",
            ]  # fmt: skip
            replies = await RedisData.ask(node, 4, *self.adding(name, [oldest + size]), *removals)
            assert replies == [1, 1, 1, size + 1, 1, 1, 1, "+OK"]

    async def check(self, node):
        for name, size in SIZES.items():
            expected = {b"member-%d" % number: b"%d" % number for number in range(self.changes, self.changes + size)}
            fields, ranked, members, items, ttl_s = await RedisData.ask(
                node, 4, f"HGETALL {name}-hash", f"ZRANGE {name}-zset 0 -1 WITHSCORES", f"SMEMBERS {name}-set",
                f"LRANGE {name}-list 0 -1", f"TTL {name}-zset",
            )  # fmt: skip
            assert (pairs(fields), ranked) == (expected, [*chain(*expected.items())])
            assert (sorted(members), items) == (sorted(expected), [*expected])
            assert 0 < ttl_s <= TTL_S


class Subscribers:
    """Each node has a subscriber. It gets the messages of all nodes in order, or is disconnected and comes back."""

    def __init__(self, nodes, stack):
        self._nodes, self._stack = nodes, stack
        self._wires = {}
        self._number = 0

    async def write(self, node):
        await self.check(node)

    async def change(self, _node):
        """Each check publishes."""

    async def check(self, _node):
        await until(self._all_hear_all, "all subscribers get the messages of all nodes")

    async def _all_hear_all(self):
        for node in self._nodes:
            with self._unless_disconnected(node):
                if node.id not in self._wires:
                    wire = await self._stack.enter_async_context(connected(int(node.redis.rpartition(":")[2])))
                    assert await wire("PSUBSCRIBE n?ws:*") == [b"psubscribe", b"n?ws:*", 1]
                    self._wires[node.id] = wire
        for publisher in self._nodes:
            texts = [b"%d" % (self._number + step) for step in range(3)]
            self._number += len(texts)
            counts = await RedisData.ask(publisher, 0, *(["PUBLISH", "news:a", text] for text in texts))
            assert {*map(type, counts)} == {int}
            for node in [node for node in self._nodes if node.id in self._wires]:
                with self._unless_disconnected(node):
                    assert [message[-1] for message in await self._wires[node.id].read(len(texts))] == texts
        return len(self._wires) == len(self._nodes)

    @contextlib.contextmanager
    def _unless_disconnected(self, node):
        try:
            yield
        except asyncio.IncompleteReadError, ConnectionError:
            self._wires.pop(node.id, None)


class HeavyCommands:
    """Commands that 0.4 runs in another way. Each works, or is refused and changes nothing."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._reads = []
        """(command, its reply)."""
        self.refusals = []

    async def _tag_of(self, owner):
        """Return a new hash tag whose updates this node runs."""
        for number in range(1000):
            tag = f"{len(self._reads)}.{number}"
            if (await self._cluster.json(owner, f"/debug/ring?key={tag}"))["owners"][0] == owner.id:
                return f"{{{tag}}}"
        raise AssertionError(f"{owner.id} is no first owner")

    async def _works(self, node, command, expected):
        """One long turn can get a node of 0.3 declared dead. A command that is safe to repeat is then repeated."""
        replies = []

        async def is_served():
            replies.extend(await RedisData.ask(node, 5, command))
            return command[0] in ("COPY", "RENAME") or not str(replies[-1]).startswith(UNSERVED)

        await until(is_served, replies)
        reply = replies[-1]
        if reply == 0 and any(str(earlier).startswith(UNSERVED[0]) for earlier in replies):
            return True  # `check` shows whether the earlier attempt has done it.
        if reply != expected:
            assert reply.startswith("-ERR ")
            assert any(reason in reply for reason in ("exceed", "too much work", "needs cluster version 4")), reply
            self.refusals.append(f"{command[0]} through {node.id}: {reply}")
        return reply == expected

    async def run(self, node, owner):
        """Send them all through a node."""
        tag = await self._tag_of(owner)
        first, copied, moved, wide, ranks = (f"{tag}{name}" for name in ("first", "copied", "moved", "wide", "ranks"))
        fields = {b"field-%d" % number: b"%0500d" % number for number in range(4200)}
        for part in ([*fields.items()][start : start + 1400] for start in range(0, len(fields), 1400)):
            assert await self._works(node, ["HSET", first, *chain(*part)], len(part))
        assert await self._works(node, ["COPY", first, copied], 1)
        assert await self._works(node, ["RENAME", first, moved], "+OK")
        is_set = await self._works(node, ["HSET", wide, *chain(*fields.items())], len(fields))
        self._reads += [(["EXISTS", first], 0), (["HLEN", wide], len(fields) * is_set)]
        for key in (copied, moved):
            self._reads += [(["HLEN", key], len(fields)), (["HMGET", key, *[*fields][::97]], [*fields.values()][::97])]

        for numbers in (range(60_000), range(60_000, 100_000)):
            assert await self._works(node, ["ZADD", ranks, *chain(*zip(numbers, numbers, strict=True))], len(numbers))
        await self.prune(node, ranks, 100_000)

    async def fill_with_long_members(self, node, key, count):
        """Both parts of a pruned set of 10,000 exceed what one step of cluster version 3 holds."""
        for start in range(0, count, 500):
            members = [(number, b"%01100d" % number) for number in range(start, start + 500)]
            assert await self._works(node, ["ZADD", key, *chain(*members)], len(members))

    async def prune(self, node, key, count):
        """Remove the first 40 % of a sorted set whose scores are its ranks. Return whether that worked."""
        gone = count * 2 // 5
        gone *= await self._works(node, ["ZREMRANGEBYSCORE", key, "-inf", f"({gone}"], gone)
        self._reads = [read for read in self._reads if read[0][1] != key]
        self._reads += [(["ZCARD", key], count - gone), (["ZCOUNT", key, gone, "+inf"], count - gone)]
        return gone > 0

    async def write(self, _node):
        """The test says when they run."""

    change = write

    async def check(self, node):
        commands, replies = [read[0] for read in self._reads], [read[1] for read in self._reads]
        assert not commands or await RedisData.ask(node, 5, *commands) == replies


class NearCaches:
    """A tracking client at each checked node hears of a write through every node. Long keys work or are refused."""

    LONG_KEYS = tuple(b"k" * size_bytes for size_bytes in (1025, 2048, 16_384))

    def __init__(self, cluster, *, has_long_keys):
        self.has_long_keys = has_long_keys
        self._cluster = cluster
        self._value = 0

    async def write(self, node):
        await self.change(node)

    async def change(self, node):
        for writer in [other for other in self._cluster.nodes if other.process]:
            async with connected(int(node.redis.rpartition(":")[2]), limit=1 << 20) as wire:
                client = Tracked(wire)
                assert (await client("HELLO 3", "CLIENT TRACKING ON"))[1] == "+OK"
                self._value += 1
                for key in self._keys():
                    await client(["GET", key])
                    assert await RedisData.ask(writer, 0, ["SET", key, self._value], "PING") == ["+OK", "+PONG"]
                    await client.wait_for(key)

    async def check(self, node):
        for key in self._keys():
            await until(lambda key=key: self._has_value(node, key), "the tracked key has its last value")
        for key in () if self.has_long_keys else self.LONG_KEYS:
            replies = await RedisData.ask(node, 0, ["SET", key, 1], ["DEL", key])
            assert [reply.startswith("-ERR key too long") for reply in replies] == [True, True]

    async def _has_value(self, node, key):
        return await RedisData.ask(node, 0, ["GET", key], "PING") == [b"%d" % self._value, "+PONG"]

    def _keys(self):
        return [b"k" * 1024, *(self.LONG_KEYS if self.has_long_keys else ())]
