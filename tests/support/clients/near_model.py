"""Real clients with near caches before a model of a node, with no socket, thread or real clock."""

import asyncio
import json
from base64 import b64decode, b64encode
from math import inf
from urllib.parse import parse_qsl, unquote_to_bytes

from zephyr.client import Client, Response
from zephyr.client._io.loop_driver import LoopDriver
from zephyr.client._near.cache import NearCache, System
from zephyr.client._near.events import Event
from zephyr.client._near.stream import NoStreamError

HEARTBEAT_S = 0.25
NOT_FOUND = b'{"type": "urn:zephyr:problem:not-found"}'
REFILL = b'[{"op":'
"""How a batch of refills begins. In those of `get_many`, the key comes first."""


class ModelStream:
    """Names changes only when `send` is called."""

    def __init__(self, node, prefixes):
        self.node, self.prefixes = node, prefixes
        self.asked_s, self.began_s = node.monotonic_s, node.true_s
        self.due, self.is_reset_due, self.watermark_s = {}, False, 0.0
        self.arrived = []
        """Events, or the exception that ends the stream."""
        self.is_closed = False

    def event(self, *, is_whole=True):
        sent_s = (self.node.true_s - self.began_s) * self.node.clock_rate
        self.watermark_s = sent_s if is_whole else self.watermark_s
        event = Event(sent_s, self.watermark_s, self.is_reset_due and is_whole, self.due if is_whole else {})
        if is_whole:
            self.due, self.is_reset_due = {}, False
        return event

    def send(self, *, is_whole=True):
        """Without `is_whole`, the node does not hear the owners."""
        self.arrived.append(self.event(is_whole=is_whole))

    def read(self):
        arrived, self.arrived = self.arrived, []
        for item in arrived:
            if isinstance(item, BaseException):
                raise item
        return arrived

    def close(self):
        self.is_closed = True


class ModelNode:
    def __init__(self):
        self.true_s = self.monotonic_s = self.unix_s = 1000.0
        """The real time, and the client's two clocks."""
        self.clock_rate = 1.0
        self.values = {}
        """Key -> body, content type, version and the real time of expiry."""
        self.version = 0
        self.streams, self.dialed_s, self.refusal = [], [], None
        self.requests = []
        self.headers, self.row_fields = {}, {}
        """What is added to each response to a read, and to each row of one. `...` removes a field."""
        self.row_statuses = {}
        """Key -> the error that its rows have."""
        self.refill_outcome = self.last_refill = None
        """What takes the place of the response to a batch of refills, and the last `Send` of one."""
        self.meanwhile = []
        """What happens during the next requests, between their effect and their response."""
        self.system = System(lambda: self.monotonic_s, lambda: self.unix_s, lambda work: work())

    @property
    def stream(self):
        return self.streams[-1]

    def client(self, kind=Client, near=("",), near_bytes=1 << 20, **options):
        """Return a client whose stream is open, if it has prefixes. An `AsyncClient` needs `serve_loops`."""
        client = kind("127.0.0.1:1", retries=0, **options)
        client._send = lambda send, _watch: self.respond(send)
        if near is not None:
            client._operations.near = NearCache(self.dial, [item.encode() for item in near], near_bytes, self.system)
            client._operations.near.find_key(b"", prefix=b"")
        return client

    def serve_loops(self, monkeypatch):
        async def send(_driver, step):
            await asyncio.sleep(0)
            return self.respond(step)

        monkeypatch.setattr(LoopDriver, "_send", send)

    def dial(self, prefixes, _watch):
        self.dialed_s.append(self.true_s)
        if self.refusal is not None:
            raise NoStreamError(self.refusal[0], is_lasting=self.refusal[1])
        self.streams.append(ModelStream(self, tuple(prefixes)))
        return self.stream, [self.stream.event()]

    def wait(self, seconds):
        """Let time pass in silence."""
        self.true_s += seconds
        self.monotonic_s += seconds
        self.unix_s += seconds

    def run(self, seconds=0.01, *, is_whole=True):
        """Let time pass with heartbeats, which also name the changes."""
        while seconds > 0:
            self.wait(min(seconds, HEARTBEAT_S))
            seconds -= HEARTBEAT_S
            for stream in self.streams:
                stream.send(is_whole=is_whole)

    def write(self, key, body, ttl_s=inf, content_type="text/plain; charset=utf-8"):
        """Change a key as another process would. None deletes it."""
        self.version += 1
        version = f"{self.version:032x}"
        self.values[key] = (body, content_type, version, self.true_s + ttl_s)
        for stream in self.streams:
            if key.startswith(stream.prefixes):
                stream.due[key] = version
        return version

    def flush(self):
        self.values.clear()
        for stream in self.streams:
            stream.is_reset_due = True

    def stored(self, key):
        found = self.values.get(key)
        return found if found and found[0] is not None and self.true_s < found[3] else None

    def respond(self, send):
        request = send.request
        self.requests.append(request)
        path, _, query = request.target.partition("?")
        if path == "/batch":
            status, headers, body = 200, {}, json.dumps(list(map(self._row, json.loads(request.body)))).encode()
        else:
            status, headers, body = self._of_key(request, unquote_to_bytes(path[4:]), dict(parse_qsl(query)))
        headers = {"x-zephyr-coordinator": "n1", **headers, **({} if request.is_write else self.headers)}
        if self.meanwhile:
            self.meanwhile.pop(0)()
        if path == "/batch" and request.body.startswith(REFILL):
            self.last_refill = send
            if self.refill_outcome is not None:
                return self.refill_outcome
        return Response(status, {name: text for name, text in headers.items() if text is not ...}, body)

    def _of_key(self, request, key, query):
        if not key:
            self.flush()
            return 200, {}, b"{}"
        found, wanted = self.stored(key), request.headers.get("If-Match")
        if (found and "If-None-Match" in request.headers) or (wanted and not (found and found[2] in wanted)):
            return 412, {}, b""
        if request.method in ("GET", "HEAD", "PATCH") and not found:
            return 404, {}, NOT_FOUND
        if request.method in ("GET", "HEAD"):
            ttl = {} if found[3] == inf else {"x-zephyr-ttl": str(int(found[3] - self.true_s))}
            return 200, {"content-type": found[1], "etag": f'"{found[2]}"', **ttl}, found[0]
        body, content_type = request.body, request.headers.get("Content-Type", "")
        if request.method == "POST":
            body = b"%d" % (int(found[0] if found else 0) + int(query["incr"]))
        elif request.method == "PATCH":
            body, content_type = found[:2]
        version = self.write(key, body, float(query.get("ttl", inf)), content_type)
        return 200, {"etag": f'"{version}"'}, body or b""

    def _row(self, operation):
        key = unquote_to_bytes(operation["key"])
        if operation["op"] != "get":
            self.write(key, b64decode(operation["value"]) if operation["op"] == "put" else None)
            return {"status": 204}
        if key in self.row_statuses:
            return {"status": self.row_statuses[key]}
        row = {"status": 404}
        if found := self.stored(key):
            ttl = None if found[3] == inf else int(found[3] - self.true_s)
            value = b64encode(found[0]).decode()
            row = {"status": 200, "value": value, "content_type": found[1], "etag": f'"{found[2]}"', "ttl": ttl}
        return {name: item for name, item in (row | self.row_fields).items() if item is not ...}

    def is_local(self, call, *arguments, **options):
        """Tell whether a call sends no request."""
        count = len(self.requests)
        call(*arguments, **options)
        return len(self.requests) == count
