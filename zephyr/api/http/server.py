"""The HTTP server of a node: answers requests for keys, and passes all other paths to `zephyr.api.admin.pages`.

This module receives requests, measures their time, and writes answers. Two other modules decide about them:

- `zephyr.api.http.contract`: the meaning of a request, and the content of its answer.
- `zephyr.api.http.connection`: the time that a client may take for each step.

*Plain requests.* Clients repeat their headers byte by byte. The server therefore remembers header blocks that ask for
nothing special. A request for one key with such a block goes to the node without a parser and without a task. All other
requests, and all refusals, go through `answer`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final, cast

import structlog

from zephyr.api import errors
from zephyr.api.admin.pages import PATH_BYTES_MAX, Pages
from zephyr.api.backend import Backend
from zephyr.api.errors import Problem, RefusedError
from zephyr.api.http import batch
from zephyr.api.http.batch import Batch
from zephyr.api.http.connection import CLOSE, Acceptor, Answer, Connection, Connections, HttpLimits, Page
from zephyr.api.http.headers import (
    check_no_body,
    check_no_conditions,
    check_no_content_coding,
    check_origin,
    check_transfer_coding,
    parse_conditions,
    parse_content,
)
from zephyr.api.http.parameters import Options
from zephyr.api.http.parser import Request
from zephyr.api.http.requests import Requests
from zephyr.api.http.response import Response
from zephyr.api.http.responses import STATUS_LINES, Responses, http_date, server_timing
from zephyr.api.http.scan import Scan
from zephyr.api.http.targets import ACTION_METHODS, KV_METHODS, KV_PREFIX, PAGE_METHODS, Target, parse_key, parse_target
from zephyr.config import KEY_BYTES_MAX, Settings, format_address
from zephyr.node import Node
from zephyr.protocol.events import OperatorEvent
from zephyr.protocol.limits import memory_shares
from zephyr.protocol.model import Address, FlushRequest, Instant, Outcome, ReadRequest, UpdateRequest, WriteRequest
from zephyr.system.addresses import open_listener
from zephyr.system.clock import monotonic_s
from zephyr.system.pauses import Pauses
from zephyr.telemetry.metrics import Metrics
from zephyr.telemetry.request_counts import BATCH, DELETE, GET, HEAD, INCR, OPERATIONS, OTHER, PATCH, PUT, SCAN
from zephyr.telemetry.tracing import Tracer

LISTEN_BACKLOG = 1024
"""Limit of connections that wait to be accepted. This is enough for a burst while the loop is busy for a few ms."""
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
BLOCKS_MAX = 1024
"""Limit of remembered header blocks. If clients put a different number into each request, the memory fills up and is
emptied."""
BLOCK_BYTES_MAX = 2048
"""Longest header block that is remembered."""
PLAIN_BYTES_MAX = 256 << 10
"""Longest value that a plain request writes. It must arrive in one piece."""

log: structlog.stdlib.BoundLogger = structlog.get_logger("zephyr")

BATCH_PATH = b"/batch"
SCAN_PATH = b"/scan"
TRACE_HEADER = "X-Zephyr-Trace"
"""With the value 1, the answer contains a `Server-Timing` header."""
_NOT_PLAIN = ("Expect", "If-Match", "If-None-Match", "Transfer-Encoding", TRACE_HEADER, "Traceparent")
"""Headers of requests that are never plain. Most of them differ in each request."""
_PAGE_HEADERS = ("Accept", "If-None-Match", "Last-Event-Id")
"""The request headers that pages use."""


class HttpApi:
    """The HTTP server of one node.

    1. `bind` opens the port first, so that a port in use stops the start before any other node knows of this one.
    2. `serve` sets the node. Before that, the answer to each request is 503, except for probes of the process.
    3. `stop_accepting` accepts no new connections, and closes each open one after its next answer.
    4. `drain` waits for the requests in flight.
    5. `close` ends the requests that remain.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        backend: Backend,
        dispatch: Callable[[OperatorEvent], None],
        now: Callable[[], Instant],
        metrics: Metrics,
        limits: HttpLimits | None = None,
        pauses: Pauses | None = None,
    ) -> None:
        self._settings = settings
        self._backend = backend
        self._submit = backend.submit
        self._now = now
        self._metrics = metrics
        self._counts = metrics.requests
        self._limits = limits or HttpLimits(
            # The longest batch must always fit.
            bodies_bytes_max=max(memory_shares(settings).buffer, batch.BODY_BYTES_MAX),
            idle_s=settings.idle_timeout,
        )
        self._requests = Requests(settings)
        self._responses = Responses(settings)
        self._tracer = Tracer(settings) if settings.otlp_endpoint else None
        self._heads: dict[int, bytes] = {}
        """Status -> status line and date."""
        self._heads_ms = 0
        """Unix ms at which their second began."""
        self._pauses = pauses or Pauses()
        self.connections = Connections(self, self._limits, settings.connections_max, metrics, self._pauses)
        self._listeners: list[asyncio.Server] = []
        self.bound_address: Address = settings.http
        """The address for clients. After `bind`, it contains the actual port if the setting has port 0."""
        self.pages = Pages(
            settings, backend=backend, answers=self._responses, dispatch=dispatch, now=now, metrics=metrics,
            limits=self._limits,
        )  # fmt: skip
        self._reads: set[bytes] = set()
        """Header blocks of plain GETs, from the protocol's version to the empty line."""
        self._writes: dict[bytes, tuple[int, bytes]] = {}
        """Header block of a plain PUT, without the empty line -> (length of the body, content type)."""

    # --- life ---------------------------------------------------------------------------------------

    async def bind(self, shared: Address = "") -> None:
        """Listen at `settings.http`, and at an address that several processes of this machine share.

        Raises ConfigError, with a message of one line, if that is not possible.
        """
        sockets = [await open_listener(self._settings, "http")]
        if shared:
            sockets.append(await open_listener(replace(self._settings, http=shared), "http", is_shared=True))
        await self.pages.start()
        loop = asyncio.get_running_loop()
        self._listeners = [
            await loop.create_server(
                Acceptor(self.connections, listener.fileno, LISTEN_BACKLOG), sock=listener, backlog=LISTEN_BACKLOG
            )
            for listener in sockets
        ]
        host, port, *_ = sockets[0].getsockname()
        self.bound_address = format_address(host, port)
        self._metrics.connections = self.connections.open.__len__
        self._metrics.now = self._now

    def serve(self, node: Node) -> None:
        """Answer requests for this node from now on."""
        self.pages.node = node
        self._metrics.node = node

    def bodies_share(self) -> float:
        """Return how full the buffer of incoming values is, from 0 to 1."""
        return self.connections.bodies_bytes / self._limits.bodies_bytes_max

    def stop_accepting(self) -> None:
        """Accept no new connections, close each open one after its next answer, and end all endless answers."""
        self._reads.clear()
        self._writes.clear()
        self.pages.end_streams()
        for listener in self._listeners:
            listener.close()
        for connection in [page.connection for page in self.pages.streams]:
            if connection.step == "answer":
                self.connections.end(connection, "stopping")  # Otherwise it would wait for a client that does not read.

    async def drain(self, timeout_s: float) -> None:
        """Stop accepting, close idle connections, and finish the requests in flight."""
        self.stop_accepting()
        await self.connections.quiet(timeout_s)

    async def close(self) -> None:
        """Drain for at most `HttpLimits.close_s`, and then end the requests that remain."""
        await self.drain(self._limits.close_s)
        answering = [connection.cancel() for connection in [*self.connections.open, *self.connections.closing]]
        await asyncio.gather(*[item for item in answering if item is not None], return_exceptions=True)
        await self.pages.close()
        if self._tracer is not None:
            await asyncio.to_thread(self._tracer.close)
        for listener in self._listeners:
            await listener.wait_closed()

    # --- plain requests -----------------------------------------------------------------------------

    def learn(self, data: bytes, requests: Sequence[Request]) -> None:
        """Remember the header block of a plain request for one key."""
        request, headers = requests[0], requests[0].headers
        length = int(headers.get("Content-Length", "0"))
        line = b"%b %b " % (request.method.encode(), request.target)
        block = data[len(line) :].partition(_HEAD_END)[0]
        is_plain = (
            len(requests) == 1
            and request.method in {"GET", "PUT"}
            and request.is_kept_alive
            and data.startswith(line + b"HTTP/1.1\r\n")
            and len(block) <= BLOCK_BYTES_MAX
            # A value must follow the headers of a PUT, so that their end can be seen.
            and (0 < length <= PLAIN_BYTES_MAX if request.method == "PUT" else length == 0)
            and headers.keys().isdisjoint(_NOT_PLAIN)
            and self.pages.node is not None
            and not self.pages.is_draining
        )
        if not is_plain:
            return
        try:
            check_origin(request.method, headers)
            parse_conditions(request.method, headers)
            content_type = parse_content(headers)
            self._requests.check_length(length)
        except RefusedError:
            return
        if len(self._reads) + len(self._writes) >= BLOCKS_MAX:
            self._reads.clear()
            self._writes.clear()
        if request.method == "PUT":
            self._writes[block] = length, content_type
        else:
            self._reads.add(block + _HEAD_END)

    def answer_at_once(self, data: bytes, connection: Connection) -> bool:
        """Answer a plain request that arrived alone, at once or when its outcome is known.

        Return False for other data.
        """
        method, _, rest = data.partition(_KV)
        key, _, rest = rest.partition(b" ")
        if method == b"GET":
            is_known = rest in self._reads
        elif method == b"PUT":
            block, _, value = rest.partition(_HEAD_END)
            length, content_type = self._writes.get(block, _UNKNOWN)
            is_known = length == len(value)
        else:
            is_known = False
        if not is_known:
            return False
        options = _NO_OPTIONS
        try:
            if _QUESTION_MARK in key:
                key, _, query = key.partition(b"?")
                options = self._requests.options("GET" if method == b"GET" else "PUT", query)
            if key.translate(_PLAIN) is not key or not 0 < len(key) <= KEY_BYTES_MAX:
                key = _decoded_key(key)
        except RefusedError:
            return False
        request: ReadRequest | WriteRequest
        if method == b"GET":
            operation, request = GET, ReadRequest(key, options.r, options.timeout)
        else:
            operation = PUT
            request = WriteRequest(key, value, content_type, options.ttl, options.w, options.timeout, options.sloppy)
        began = self._now()
        if self._pauses.total_s(began.monotonic_s) != self._pauses.polled_s:
            return False
        outcome = self._submit(request, began)
        if type(outcome) is Outcome:
            response = self._plain_response(operation, began, began, outcome)
            connection.answer_now(self._head(response, began.unix_ms), response.body)
        else:
            later = asyncio.ensure_future(cast("Awaitable[Outcome]", outcome))
            connection.answer_later(later, partial(self._late_answer, connection, operation, began))
        return True

    def _plain_response(self, operation: int, began: Instant, now: Instant, outcome: Outcome) -> Response:
        if operation == GET:
            response = self._responses.outcome_of_read(outcome, now.unix_ms)
        else:
            response = self._responses.outcome_of_write("PUT", outcome)
        self._counts.observe(operation, response.status, monotonic_s() - began.monotonic_s)
        return response

    def _late_answer(self, connection: Connection, operation: int, began: Instant, outcome: Outcome) -> Answer:
        """Answer a plain request that had to wait.

        Meanwhile, the client or this node may have started to close the connection.
        """
        now = self._now()
        response = self._plain_response(operation, began, now, outcome)
        header = CLOSE if connection.is_last or self.pages.is_draining else b""
        return Answer(self._head(response, now.unix_ms, header), response.body, header != CLOSE)

    # --- any request --------------------------------------------------------------------------------

    async def answer(self, request: Request, connection: Connection) -> Answer:
        """Answer one request in any case, even if it fails."""
        began = self._now()
        operation = OTHER
        try:
            if request.refusal is not None:
                raise request.refusal  # noqa: TRY301  # handled like all other refusals
            check_origin(request.method, request.headers)
            target = parse_target(request.target)
            if not target.path.startswith(KV_PREFIX) and target.path not in {BATCH_PATH, SCAN_PATH}:
                return await self._page(request, connection, target)
            operation = _operation_of(request.method, target)
            is_traced = self._tracer is not None and "Traceparent" in request.headers
            request.trace = {} if is_traced or request.headers.get(TRACE_HEADER) == "1" else None
            response = await self._response(request, connection, target)
        except RefusedError as refused:
            operation = OTHER if refused.problem is errors.METHOD_NOT_ALLOWED else operation
            response = self._responses.refusal(refused)
        except ConnectionError:
            return Answer(b"", b"", is_kept=False)  # The client is gone.
        except Exception:
            log.exception("request-failed", method=request.method)
            response = self._responses.problem(errors.INTERNAL_ERROR, "the node's log says more")
        ended = self._now()
        self._counts.observe(operation, response.status, ended.monotonic_s - began.monotonic_s)
        if self._tracer is not None and request.trace is not None and "Traceparent" in request.headers:
            self._tracer.export(
                request.headers, OPERATIONS[operation], response.status, began=began, ended_s=ended.monotonic_s,
                trace=request.trace, method=request.method,
            )  # fmt: skip
        if request.method == "HEAD":
            response.body = b""
        header = self._connection_header(request, connection)
        return Answer(self._head(response, ended.unix_ms, header), response.body, header != CLOSE)

    async def _response(self, request: Request, connection: Connection, target: Target) -> Response:
        """Carry out a request for keys."""
        allowed = _METHODS.get(target.path, KV_METHODS)
        if request.method not in allowed:
            raise errors.method_not_allowed(allowed)
        node = self.pages.served_node()
        if target.path == BATCH_PATH:
            return await self._batch(request, connection, target)
        if target.path == SCAN_PATH:
            return await self._scan(connection, target)
        if target.path == KV_PREFIX:
            return await self._flush(request, connection, target, node)
        return await self._value(request, connection, target)

    def _begin(self, connection: Connection, timeout_s: float | None) -> Instant:
        """Return the time at which a request starts. Raises `RefusedError` if pauses have outlasted its deadline."""
        now = self._now()
        paused_s = self._pauses.total_s(now.monotonic_s) - connection.arrival_reading_s
        if paused_s > (timeout_s or self._settings.request_timeout):
            connection.drop_backlog()
            raise RefusedError(errors.DEADLINE_PASSED, f"this node was paused for {paused_s:.1f} s; try again")
        return now

    async def _value(self, request: Request, connection: Connection, target: Target) -> Response:
        """Carry out a request for one key."""
        method, headers = request.method, request.headers
        conditions = parse_conditions(method, headers)
        wanted: ReadRequest | WriteRequest | UpdateRequest
        if method in PAGE_METHODS:
            wanted = self._requests.read_request(method, target)
        else:
            content_type = parse_content(headers) if method in {"PUT", "POST"} else b""
            wanted = self._requests.write_request(method, target, content_type, conditions)
            if type(wanted) is UpdateRequest and wanted.kind in {"increment", "expire"}:
                await self._body(request, connection, check_no_body)
            elif method != "DELETE":
                self._requests.take_value(wanted, await self._body(request, connection, self._requests.check_length))
        wanted.trace = request.trace
        began = self._begin(connection, wanted.timeout_s)
        outcome = await _awaited(self._submit(wanted, began))
        if type(wanted) is ReadRequest:
            response = self._responses.outcome_of_read(outcome, self._now().unix_ms, conditions)
        else:
            update = wanted if type(wanted) is UpdateRequest else None
            response = self._responses.outcome_of_write(method, outcome, update)
        if request.trace is not None and TRACE_HEADER in headers:
            took_s = monotonic_s() - began.monotonic_s
            response.lines += server_timing(self._settings.id, took_s, request.trace)
        return response

    async def _batch(self, request: Request, connection: Connection, target: Target) -> Response:
        check_no_conditions(request.headers)
        check_transfer_coding(request.headers)
        check_no_content_coding(request.headers)
        operations = Batch(self._requests, target, self._settings.request_timeout)
        operations.read(await self._body(request, connection, batch.check_length))
        began, began_s, elapsed_s = self._begin(connection, operations.timeout_s), monotonic_s(), 0.0
        reading_s = self._pauses.total_s(began.monotonic_s)
        while requests := operations.due(elapsed_s):
            outcomes = self._backend.submit_all(requests)
            operations.take(outcomes if isinstance(outcomes, list) else await outcomes)
            before_s, reading_s = reading_s, self._pauses.total_s(monotonic_s())
            # Operations that have not started waited through the pause, too.
            elapsed_s = inf if reading_s - before_s > operations.timeout_s else monotonic_s() - began_s
        self._counts.batch_hits += operations.hits
        self._counts.batch_misses += operations.misses
        return operations.response(self._responses)

    async def _scan(self, connection: Connection, target: Target) -> Response:
        scan = Scan(self._requests, target, self._settings.request_timeout)
        self._begin(connection, scan.timeout_s)
        began_s = monotonic_s()
        while (wanted := scan.due(monotonic_s() - began_s)) is not None:
            scan.take(await self._backend.scan(wanted))
        return scan.response(self._responses)

    async def _flush(self, request: Request, connection: Connection, target: Target, node: Node) -> Response:
        """Remove all keys with a prefix.

        The flush needs a version that owners have acknowledged. The node gets it by deleting an unused key with this
        prefix.
        """
        check_no_conditions(request.headers)
        prefix, timeout_s = self._requests.flush(target.query)
        began = self._begin(connection, timeout_s)
        outcome = node.flush_objection(prefix, began)
        if outcome is None:
            unused_key = (prefix + b"\0")[:KEY_BYTES_MAX]
            delete = WriteRequest(unused_key, None, timeout_s=timeout_s)
            stamp = await _awaited(self._submit(delete, began))
            if stamp.failure is not None:
                return self._responses.outcome_of_write("DELETE", stamp)
            left_s = max(0.0, timeout_s - (self._now().monotonic_s - began.monotonic_s))
            outcome = await _awaited(self._backend.flush(FlushRequest(prefix, stamp.version, left_s)))
        if outcome.failure is not None:
            raise RefusedError(errors.FLUSH_FAILURES[outcome.failure], outcome.detail)
        return self._responses.flushed(prefix, outcome.version)

    async def _page(self, request: Request, connection: Connection, target: Target) -> Answer:
        """Let the server of the pages answer, without the headers that only concern the client's connection."""
        if request.method == "CONNECT" or not target.path.startswith(b"/"):  # aiohttp would log a traceback.
            raise RefusedError(errors.UNKNOWN_PAGE, "there is no page at this path")
        if len(target.path) > PATH_BYTES_MAX:
            raise RefusedError(errors.KEY_TOO_LONG, f"the path of a page has at most {PATH_BYTES_MAX} bytes")
        if request.method not in PAGE_METHODS:
            self._begin(connection, None)
        header = self._connection_header(request, connection)
        path, query = target.path.decode("latin-1"), target.query.decode("latin-1")
        lines = [f"{request.method} {path}{'?' if query else ''}{query} HTTP/1.0"]
        lines += [f"{name}: {request.headers[name]}" for name in _PAGE_HEADERS if name in request.headers]
        page = Page(connection, self.pages.connection(), target, header)
        await page.answer("\r\n".join([*lines, "", ""]).encode("latin-1"))
        return Answer(b"", b"", page.header != CLOSE)

    async def _body(self, request: Request, connection: Connection, check_length: Callable[[int], None]) -> bytes:
        """Read a whole body within its limits. Raises `RefusedError` or ConnectionError."""
        headers = request.headers
        check_length(int(headers.get("Content-Length", "0")))
        if request.is_whole and not request.body_bytes:
            return b""
        expectation = headers.get("Expect")
        if expectation is not None and not request.is_whole:
            if expectation.lower() != "100-continue":
                raise RefusedError(errors.EXPECTATION_FAILED, "only 100-continue can be expected here")
            if request.is_http_1_1 and not request.body_bytes:
                connection.write(CONTINUE)
        return await connection.read_body(request, check_length)

    # --- answers ------------------------------------------------------------------------------------

    def _connection_header(self, request: Request, connection: Connection) -> bytes:
        """Decide whether the connection continues after the answer, and return the header that says so."""
        if not request.is_kept_alive or self.pages.is_draining or connection.is_last:
            return CLOSE
        if not request.is_whole:
            length = request.headers.get("Content-Length")
            awaits_continue = "Expect" in request.headers and not request.is_accepted and not request.body_bytes
            if length is None or awaits_continue or request.error is not None:
                return CLOSE
            if int(length) - request.body_bytes > self._limits.drain_bytes_max:
                return CLOSE
        return b"" if request.is_http_1_1 else b"Connection: keep-alive\r\n"

    def _head(self, response: Response, unix_ms: int, connection_header: bytes = b"") -> bytes:
        """Return the status line and the headers of an answer at this time."""
        if not 0 <= unix_ms - self._heads_ms < 1000:  # The clock may also have been set back.
            self._write_heads(unix_ms // 1000)
        return b"".join((self._heads[response.status], response.lines, connection_header, b"\r\n"))

    def _write_heads(self, unix_s: int) -> None:
        """Prepare the first lines of all answers in one second."""
        self._heads_ms = unix_s * 1000
        date = b"Date: %b\r\n" % http_date(unix_s)
        self._heads = {status: line + date for status, line in STATUS_LINES.items()}

    def last_words(self, problem: Problem, detail: str) -> bytes:
        """Return the last answer to a client whose connection is being closed."""
        response = self._responses.problem(problem, detail)
        return self._head(response, self._now().unix_ms, CLOSE) + response.body


def _operation_of(method: str, target: Target) -> int:
    """Return the operation of a request for keys, as the metrics count it."""
    if not target.path.startswith(KV_PREFIX):
        return BATCH if target.path == BATCH_PATH else SCAN
    if method == "POST" and b"incr=" in target.query:
        return INCR
    return _OPERATIONS.get(method, PUT)


_METHODS = {BATCH_PATH: ACTION_METHODS, SCAN_PATH: PAGE_METHODS, KV_PREFIX: ("DELETE",)}
"""The methods of requests for many keys, by path."""
_OPERATIONS = {"GET": GET, "HEAD": HEAD, "DELETE": DELETE, "PATCH": PATCH}
_UNKNOWN: Final = (-1, b"")
_NO_OPTIONS: Final = Options()
_KV: Final = b" " + KV_PREFIX
_HEAD_END: Final = b"\r\n\r\n"
_QUESTION_MARK: Final = b"?"[0]  # `in` is far faster for a byte than for `bytes`.
_VISIBLE: Final = bytes(range(0x21, 0x7F))
_PLAIN: Final = bytes(byte if byte in _VISIBLE and byte not in b"#%?" else byte ^ 0x80 for byte in range(256))
"""Table that changes all bytes of a key except those that a request target contains without percent-encoding. If
`translate` changes nothing, it returns the same object, without a copy."""


def _decoded_key(text: bytes) -> bytes:
    """Decode a key from a target that llhttp has not parsed.

    Raises `RefusedError`. llhttp then parses the request again, and reports the reason.
    """
    if text.translate(None, _VISIBLE) or b"#" in text:
        raise RefusedError(errors.MALFORMED, "a request target is visible ASCII")
    return parse_key(text, prefix=b"")


async def _awaited(outcome: Outcome | Awaitable[Outcome]) -> Outcome:
    return outcome if isinstance(outcome, Outcome) else await outcome
