"""Bulk work of patient Redis clients, which measure how long they go without service."""

import asyncio
import contextlib
import itertools
import socket
import time
from typing import NamedTuple

from redis.asyncio import Redis
from redis.exceptions import ResponseError

from tests.support.resp.wire import packed
from tests.support.waiting import NEVER_S
from zephyr.chaos.values import incompressible
from zephyr.config import parse_address

KINDS = ("pipeline", "transaction", "MSET", "DEL")
VALUE = incompressible(30).hex()
PAGE = incompressible(25_000).hex()
SLOW_BYTES_PER_S = 2_000_000
COUNTERS = MARKERS = 100
END = b"the end"


def client_of(address):
    return Redis.from_url(f"redis://{address}", socket_timeout=NEVER_S, protocol=2)


class Job(NamedTuple):
    """Work on `count` keys in all. Some are counters, which all loaders and an application share if `is_shared`."""

    kind: str
    is_shared: bool
    loaders: int
    count: int

    def keys(self, loader):
        name, count = f"{self.kind}:{self.is_shared:d}:{self.loaders}", self.count // self.loaders
        keys = [f"{name}:{loader}:{number}" for number in range(count)]
        for number in range(1, count, max(2, count // COUNTERS)):
            keys[number] = f"counter:{name}:{'all' if self.is_shared else loader}:{number}"
        return keys

    def counters(self):
        return sorted({key for loader in range(self.loaders) for key in self.keys(loader) if is_counter(key)})

    def markers(self, loader):
        """Return keys whose values show how far a command is that has not replied."""
        strings = [key for key in self.keys(loader)[::4] if not is_counter(key)]
        return strings[:: max(1, len(strings) * self.loaders // MARKERS)]

    def commands(self, loader):
        keys = self.keys(loader)
        if self.kind == "MSET":
            return [["MSET", *(word for key in keys for word in (key, VALUE))]]
        if self.kind == "DEL":
            return [["DEL", *keys]]
        if self.kind == "slow link":
            return [command for key in keys for command in (["GET", "page"], ["INCR", key])]
        commands = []
        for number, key in enumerate(keys):
            if is_counter(key):
                commands.append(["INCR", key])
            elif number % 4 == 3:  # The second leaves only a promise.
                commands += [["SADD", key, "member"]] * 2
            else:
                commands.append(["SET", key, VALUE])
        return ["MULTI", *commands, "EXEC"] if self.kind == "transaction" else commands


def is_counter(key):
    return key.startswith("counter:")


class Loader:
    """Sends all its commands at once, and waits for every reply."""

    def __init__(self, job, number, address):
        self.address, self.markers = address, job.markers(number)
        self.lines = []
        self._data = b"".join(map(packed, [*job.commands(number), ["ECHO", END]]))
        self._progress = []
        """The earliest and the latest time of each sign of service."""

    def note_progress(self, earliest_s=None):
        self._progress.append((earliest_s or time.monotonic(), time.monotonic()))

    def gap_s(self):
        """Return the longest time in which neither a reply has moved, nor a key has been seen to complete."""
        certain_s = itertools.accumulate((earliest_s for earliest_s, _ in self._progress), max)
        return max(latest_s - since_s for since_s, (_, latest_s) in zip(certain_s, self._progress[1:], strict=False))

    def errors(self):
        return [line for line in self.lines if line.startswith(b"-")]

    async def run(self, bytes_per_s):
        loop, received = asyncio.get_running_loop(), bytearray()
        with socket.socket() as link:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
            link.setblocking(False)
            await loop.sock_connect(link, parse_address(self.address))
            self.note_progress()
            sending = asyncio.create_task(loop.sock_sendall(link, self._data))
            while not received.endswith(END + b"\r\n"):
                piece = await loop.sock_recv(link, 64 << 10)
                assert piece, f"the connection has ended after {received[-200:]}"
                received += piece
                self.note_progress()
                await asyncio.sleep(bytes_per_s and len(piece) / bytes_per_s)
            await sending
        self.lines = bytes(received).split(b"\r\n")

    async def watch_keys(self):
        async with client_of(self.address) as client:
            values, asked_s = None, None
            while not self.lines:
                began_s = time.monotonic()
                with contextlib.suppress(ResponseError):
                    found = await client.mget(self.markers)
                    if values not in (None, found) and not self.lines:
                        self.note_progress(asked_s)
                    values, asked_s = found, began_s
                await asyncio.sleep(0.2)


async def insist(client, *command):
    """Run a command that prepares or checks a job, and is safe to repeat."""
    for _ in range(5):
        with contextlib.suppress(ResponseError):
            return await client.execute_command(*command)
    return await client.execute_command(*command)


async def run_job(job, addresses, *, is_paced=True):
    """Run a job beside an application that keeps renewing TTLs. Return the loaders, and the values of many keys."""
    loaders = [Loader(job, number, addresses[number % len(addresses)]) for number in range(job.loaders)]
    counters = job.counters()
    markers = [key for loader in loaders for key in loader.markers]
    bytes_per_s = SLOW_BYTES_PER_S * (is_paced and job.kind == "slow link")
    async with client_of(addresses[-1]) as application:
        present = [*counters, *markers * (job.kind == "DEL")]
        await insist(application, "MSET", "page", PAGE, *(word for key in present for word in (key, 0)))
        async with asyncio.TaskGroup() as group:
            for loader in loaders:
                group.create_task(loader.watch_keys())
                group.create_task(loader.run(bytes_per_s))
            for turn in itertools.takewhile(lambda _: not all(loader.lines for loader in loaders), itertools.count()):
                with contextlib.suppress(ResponseError):
                    if job.is_shared:
                        await application.expire(counters[turn * 37 % len(counters)], 3600)
                    else:
                        await application.set(f"other:{turn}", 1, px=500)
                await asyncio.sleep(0.02)
        keys = [*counters, *markers]
        return loaders, dict(zip(keys, await insist(application, "MGET", *keys), strict=True))
