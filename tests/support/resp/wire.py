"""A Redis client that shows replies exactly as they were sent, and a real node in this process."""

import asyncio
import contextlib
import socket
from functools import partial
from typing import get_args

from tests.support.api.http_server import PATIENT, a_lonely_node, an_api, now
from tests.support.waiting import NEVER_S, WAIT_MAX_S
from zephyr.api.resp.server import RedisApi
from zephyr.chaos.redis_codec import ReplyTypes, decode_reply, encode_command, receive_frame
from zephyr.config import Settings, parse_address
from zephyr.node.view import NodeView
from zephyr.protocol.events import CompleteQuery, CompleteRequest, Effect, TimerFired
from zephyr.protocol.model import Outcome
from zephyr.resources.ledger import MemoryLedger
from zephyr.runtime.driver import NodeDriver

AS_SENT = ReplyTypes(set=tuple, keeps_lines=True)


def packed(command):
    """Encode a list of words, or a text of words."""
    words = command.split() if isinstance(command, str) else command
    return encode_command([word if isinstance(word, bytes) else str(word).encode() for word in words])


class Wire:
    """Integers, bulk strings, arrays and maps become Python values. Other replies keep their type's character."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    def send(self, *commands):
        self.writer.write(b"".join(map(packed, commands)))

    async def read(self, count=None):
        async with asyncio.timeout(WAIT_MAX_S):
            return await self._read() if count is None else [await self._read() for _ in range(count)]

    async def _read(self):
        return decode_reply(await receive_frame(self.reader), AS_SENT)

    async def __call__(self, *commands):
        """Return the reply to one command, or the replies to a pipeline."""
        self.send(*commands)
        return await self.read(len(commands) if len(commands) > 1 else None)

    async def ended(self):
        return await asyncio.wait_for(self.reader.read(), WAIT_MAX_S)


@contextlib.asynccontextmanager
async def connected(port, buffer_bytes=0, source="", **options):
    sock = socket.socket()
    for option in (socket.SO_RCVBUF, socket.SO_SNDBUF) if buffer_bytes else ():
        sock.setsockopt(socket.SOL_SOCKET, option, buffer_bytes)
    if source:
        sock.bind((source, 0))
    sock.connect(("127.0.0.1", port))
    wire = Wire(*await asyncio.open_connection(sock=sock, **options))
    try:
        yield wire
    finally:
        wire.writer.transport.abort()


async def ask(port, *commands):
    async with connected(port) as redis:
        return await redis(*commands)


class Served:
    """A node whose requests can be held back or failed, by key."""

    def __init__(self, stack, limits, settings, node_settings, make_node):
        self._stack, self._held = stack, []
        self.asked, self.holding, self.failing = [], set(), {}
        ledger = MemoryLedger(settings)
        self.node, self._driver = make_node(ledger=ledger, redis=settings.redis, **node_settings), NodeDriver()
        ignored = dict.fromkeys({*get_args(Effect)} - {CompleteRequest, CompleteQuery}, id)
        self.http = an_api(settings, self, limits, ledger=ledger)
        self.api = RedisApi(self.http.listener)
        self._driver.attach(self.node, ignored | self.api.adapters(), flush_peers=int, drain_gossip=int)
        self._driver.dispatch(TimerFired())
        self.admission = self.api.commands.admission

    def submit(self, request, moment, done):
        key = getattr(request, "key", None)
        if not self.holding.isdisjoint(keys := getattr(request, "keys", ())):
            return Outcome(replies=[None] * len(keys))  # All are undecided, so each key gets a read that can be held.
        self.asked.append(key)
        if key in self.failing:
            return Outcome(self.failing[key], "by the test")
        if key not in self.holding:
            return self._driver.submit(request, moment, done)
        self._held.append((request, partial(done, -len(self.asked))))
        return -len(self.asked)

    def __getattr__(self, entry):
        """The rest of `Backend` is the driver's."""
        return getattr(self._driver, entry)

    def release(self):
        self.holding.clear()
        while self._held:
            self.release_one(self.held()[-1])

    def held(self):
        return [request.key for request, _ in self._held]

    def release_one(self, key):
        """Run the request that waits for this key. Later ones are held again."""
        request, done = self._held.pop(len(self._held) - 1 - self.held()[::-1].index(key))
        result = self._driver.submit(request, now(), lambda _id, outcome: done(outcome))
        if isinstance(result, Outcome):
            done(result)

    async def connect(self, *arguments, **options):
        port = parse_address(self.api.bound_address)[1]
        return await self._stack.enter_async_context(connected(port, *arguments, **options))

    def metrics(self):
        return self.api.commands.metrics.exposition()[0].decode()


@contextlib.asynccontextmanager
async def serving(limits=PATIENT, request_timeout=NEVER_S, node_settings=None, make_node=a_lonely_node, **values):
    settings = Settings(id="n1", http="127.0.0.1:0", redis="127.0.0.1:0", request_timeout=request_timeout, **values)
    async with contextlib.AsyncExitStack() as stack:
        served = Served(stack, limits, settings, node_settings or {}, make_node)
        await served.http.bind()
        stack.push_async_callback(served.http.close)
        await served.api.bind()
        served.api.connect(NodeView(served.node), lambda *_: None)
        served.http.serve(NodeView(served.node))
        yield served


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
