"""Connections of clients, with a time limit for each step in which the node waits for a client.

This module decides how long a client may take for each step, and how a connection ends. It does not know the meaning of
requests. A connection is always in one `Step`:

    opened -> headers -> node <-> body      The node answers, and may wait for the body of the request.
                         node <-> answer    The client has to read its answer before the node continues.
                         node -> idle       The answer is written. The next request begins with `headers` or `node`.
                         node -> rest       The node refused the request, and drops the small rest of its body.
                         node -> end        The connection lingers until the client closes it.

Each connection has one timer. It does not move with each step, because that would cost 1 us per request. If it fires
before the client's time is over, the connection sets it again.

*Lingering.* If a socket is closed before all received data was read, the kernel resets the connection. The reset may
destroy an answer that is still on its way (RFC 9112, section 9.6). The node therefore ends only its own direction. It
reads and drops data until the client has finished, and then closes the socket.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias, cast

from zephyr.api import errors
from zephyr.api.errors import Problem, RefusedError
from zephyr.api.http.parser import BODY_BUFFER_BYTES, Parser, Request
from zephyr.api.http.targets import Target
from zephyr.system.pauses import Backlog, Pauses
from zephyr.telemetry.metrics import Metrics

JOINED_BODY_BYTES_MAX = 64 << 10
"""A larger body is written separately from its headers, because copying it would take longer."""
CLOSE = b"Connection: close\r\n"
REQUESTS_MAX = 32
"""Limit of requests that wait on one connection. Beyond it, the node stops reading from the socket."""
CROWDED_SHARE = 0.01
"""Share of all connections that make room together. Among 10,000, it takes 1 ms to find those that have been idle
longest."""


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Limits for clients. The defaults are those of the API, and tests use shorter ones."""

    header_bytes_max: int = 32 << 10
    """Request line and headers. This is many times the size of a key of 1,024 bytes, percent-encoded, with large
    cookies."""
    headers_max: int = 128
    """Number of headers in a request. Each one costs objects, whatever its length."""
    header_s: float = 10.0
    """From the first byte of a request to the end of its headers. For the first request, the time starts with the
    connection."""
    body_progress_s: float = 10.0
    """Time between two pieces of a body."""
    body_s: float = 120.0
    """Time for a whole body. Without it, a client could send one byte every nine seconds."""
    idle_s: float = 75.0
    """Time between two requests. Proxies keep a connection for 60 s, so they close it before the node does."""
    stall_s: float = 30.0
    """Period in which a client must read some of its answer."""
    answer_s: float = 120.0
    """Time for a client to read a whole answer. It is as long as the time to send a body."""
    bodies_bytes_max: int = 64 << 20
    """Size of all bodies that are being received. Otherwise `--connections-max` slow uploads would hold 10 GiB. A node
    uses a share of `--memory` for this limit."""
    drain_bytes_max: int = 256 << 10
    """Rest of a body that the node reads after it refused the request, to keep the connection. Reading it costs less
    than a new connection."""
    linger_s: float = 10.0
    """Time for which a lingering connection reads and drops data."""
    streams_max: int = 32
    """Number of endless answers, to people and dashboards that follow this node. Each one costs work at every event."""
    stream_idle_s: float = 15.0
    """Time after which an endless answer sends a heartbeat. It is shorter than the idle timeout of any proxy. The
    heartbeat also shows whether the client is gone."""
    close_s: float = 2.0
    """Time for the requests in flight when the server closes. It is the default deadline of a request."""


Step: TypeAlias = Literal["opened", "idle", "headers", "body", "rest", "answer", "node", "end"]
"""The present wait of a connection:

- `opened` and `idle`: for the first request, and for the next one.
- `headers`: for the rest of a header block.
- `body`: for the body of the request.
- `rest`: for the rest of a body that the node drops.
- `answer`: for the client to read its answer.
- `node`: for this node.
- `end`: for the client to close the connection.
"""
_WAITING: frozenset[Step] = frozenset(("opened", "idle", "headers"))
"""Steps without a complete request. Such connections may be closed at any time."""


class Answer(NamedTuple):
    """An answer as bytes."""

    head: bytes
    """Status line and headers."""
    body: bytes
    is_kept: bool
    """Whether the connection continues after the answer."""


class Connections:
    """All connections of a server, and their limits."""

    def __init__(
        self, server: Server, limits: HttpLimits, connections_max: int, metrics: Metrics, pauses: Pauses
    ) -> None:
        self.pauses = pauses
        self.server = server
        self.limits = limits
        self.times_s: dict[Step, tuple[float, float]] = {
            "opened": (limits.header_s, inf),
            "idle": (limits.idle_s, inf),
            "headers": (limits.header_s, inf),
            "body": (limits.body_s, limits.body_progress_s),
            "rest": (limits.body_s, limits.body_progress_s),
            "answer": (limits.answer_s, limits.stall_s),
            "node": (inf, inf),
            "end": (limits.linger_s, inf),
        }
        """Step -> (time for the whole step, time without progress)."""
        self.open: dict[Connection, None] = {}
        """All connections except those that are being closed."""
        self.closing: dict[Connection, None] = {}
        self.closed = metrics.connections_closed
        self.bodies_bytes = 0
        """Size of all bodies that are being received."""
        self.is_stopping = False
        self._connections_max = connections_max
        self._quiet = asyncio.Event()

    def admit(self, connection: Connection) -> None:
        """Add a connection.

        Beyond the limit, close those that have been idle longest, or this one if all others are busy.
        """
        if len(self.open) >= self._connections_max:
            idle = [item for item in self.open if item.step in _WAITING]
            count = max(1, int(self._connections_max * CROWDED_SHARE))
            for victim in heapq.nsmallest(count, idle, key=lambda item: item.since_s):
                self.end(victim, "crowded")
            if not idle:
                connection.write(self.server.last_words(errors.TOO_MANY_CONNECTIONS, "every connection is busy"))
                self.end(connection, "crowded")
                return
        self.open[connection] = None

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has ended."""
        self.open.pop(connection, None)
        self.closing.pop(connection, None)
        if not self.open:
            self._quiet.set()

    def let_go(self, connection: Connection) -> None:
        """Stop counting a connection as open. If it has not ended after `linger_s`, it is aborted."""
        self.forget(connection)
        self.closing[connection] = None
        connection.enter("end")

    def end(self, connection: Connection, cause: str) -> None:
        """Close a connection. Data that was written is still sent, for at most `linger_s`."""
        self.closed[cause] += 1
        self.let_go(connection)
        connection.transport.close()

    async def quiet(self, timeout_s: float) -> None:
        """Close the connections that wait for a client.

        Wait until the busy ones have finished, or until the timeout.
        """
        self.is_stopping = True
        for connection in [item for item in self.open if item.step in _WAITING]:
            self.end(connection, "stopping")
        if self.open:
            self._quiet.clear()
            try:
                await asyncio.wait_for(self._quiet.wait(), timeout_s)
            except TimeoutError:
                self.closed["stopping"] += len(self.open)


class Acceptor:
    """Makes the connections of one listening socket. They and their requests may have waited through a pause."""

    def __init__(self, connections: Connections, descriptor: Callable[[], int], queue_max: int) -> None:
        self._connections = connections
        self._backlog = Backlog(connections.pauses, descriptor)
        self._readings_s: deque[float] = deque(maxlen=queue_max + 2)
        """`Pauses.polled_s` at the latest accepts. The queue of a busy socket is never empty, but it is shorter than
        this one, so the next connection arrived after the oldest of these."""

    def __call__(self) -> Connection:
        """Return the protocol for a connection that the loop has just accepted."""
        self._readings_s.append(self._connections.pauses.polled_s)
        connection = Connection(self._connections, max(self._backlog.reading_s, self._readings_s[0]))
        self._backlog.update()
        return connection


class Connection(asyncio.Protocol):
    """The connection of one client.

    If the node has an answer at once, `data_received` writes it. Otherwise `_answering` is the work in progress: the
    future of an outcome, or the task that answers a request.
    """

    __slots__ = (
        "_all", "_answering", "_backlog", "_is_kept", "_loop", "_moved_s", "_parser", "_requests", "_server", "_timer",
        "_unread_bytes", "arrival_reading_s", "is_half_closed", "page", "since_s", "step", "transport",
    )  # fmt: skip

    def __init__(self, connections: Connections, accept_reading_s: float | None = None) -> None:
        self._server = connections.server
        self._all = connections
        self._loop = asyncio.get_running_loop()
        self._parser = Parser(connections.limits.header_bytes_max, connections.limits.headers_max)
        self._requests: deque[tuple[Request, float]] = deque()
        """Requests that have arrived and have not been started, each with its `arrival_reading_s`."""
        self.arrival_reading_s = 0.0
        """The reading of `Pauses` from before the current request arrived."""
        self._backlog = Backlog(connections.pauses, held_s=accept_reading_s)
        self._answering: asyncio.Future[Any] | None = None
        self._is_kept = True
        """Whether the connection continues after the current answer."""
        self._unread_bytes = 0
        """Size of the answer that the client had not read when the node last checked."""
        self._timer: asyncio.TimerHandle | None = None
        self.step: Step = "opened"
        self.since_s = self._moved_s = self._loop.time()
        """Second of the loop at which the step began, and at which the client last made progress in it."""
        self.is_half_closed = False
        self.transport: asyncio.Transport
        self.page: Page | None = None
        """The page that is being answered."""

    # --- time limits --------------------------------------------------------------------------------

    def enter(self, step: Step) -> None:
        """Begin a step, and the time that the client has for it."""
        self.step = step
        self.since_s = self._moved_s = self._loop.time()
        due_s = self._due_s()
        if due_s < inf and (self._timer is None or due_s < self._timer.when()):
            self._set_timer(due_s)

    def _due_s(self) -> float:
        """Return the second of the loop at which the client's time is over."""
        whole_s, progress_s = self._all.times_s[self.step]
        return min(self.since_s + whole_s, self._moved_s + progress_s)

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(due_s, self._check_time)

    def _check_time(self) -> None:
        """Act if the client has taken too long. The timer may be early, because it does not move with each step."""
        self._timer = None
        if self.step == "answer" and self.transport.get_write_buffer_size() < self._unread_bytes:
            self._unread_bytes, self._moved_s = self.transport.get_write_buffer_size(), self._loop.time()
        due_s = self._due_s()
        if due_s <= self._loop.time():
            self._give_up()
        elif due_s < inf:
            self._set_timer(due_s)

    def _give_up(self) -> None:
        """End the step of a client that has taken too long."""
        match self.step:
            case "body":
                self._all.closed["slow-body"] += 1
                self._parser.request.fail(RefusedError(errors.TOO_SLOW, "the body took too long"))
            case "answer":
                self._all.closed["slow-reader"] += 1
                self.transport.abort()
            case "end":
                self.transport.abort()
            case "opened" | "headers":
                if self.step == "headers":
                    self.write(self._server.last_words(errors.TOO_SLOW, "the headers took too long"))
                self._all.end(self, "slow-headers")
            case "rest":
                self._all.end(self, "unfinished-body")
            case _:
                self._all.end(self, "idle")

    # --- what the transport reports -----------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first request."""
        self.transport = cast("asyncio.Transport", transport)
        # An answer counts as read when the kernel has all of it. Nothing is then left to flush when the connection
        # closes.
        self.transport.set_write_buffer_limits(high=0)
        # The first answer may come at once, and the step `idle` then begins without a new timer.
        self._set_timer(self.since_s + min(self._all.limits.header_s, self._all.limits.idle_s))
        self._backlog.attach(transport)
        self._all.admit(self)

    def connection_lost(self, exc: BaseException | None) -> None:
        """End all waits for the client."""
        self._all.forget(self)
        if self._timer is not None:
            self._timer.cancel()
        self._requests.clear()
        self._parser.stop()
        if self.page is not None:
            self.page.lose(exc)

    def data_received(self, data: bytes) -> None:
        """Answer new requests at once or later. Drop data that arrives while the connection lingers."""
        step = self.step
        is_new = step in {"idle", "opened"}
        if (is_new and self._backlog.held_s is None and self._server.answer_at_once(data, self)) or step == "end":
            return
        if step != "answer":
            self._moved_s = self._loop.time()
        found = self._parser.feed(data)
        if is_new and found:
            self._server.learn(data, found)
        self._requests += [(request, self._backlog.reading_s) for request in found]
        if is_new or step in {"headers", "rest"}:
            self._continue()
        else:
            self._regulate()

    def eof_received(self) -> bool:
        """Answer the requests that are complete. A client may end its direction after its last request.

        An endless answer ends now, after the data that is available. The client is usually gone, and the node would
        notice that only at the second write.
        """
        self.is_half_closed = True
        if self.page is not None:
            self.page.on_half_close()
        return self.step in {"node", "answer"} and self._parser.request.is_whole

    def pause_writing(self) -> None:
        """Pause the answer, because the client reads it more slowly than it is written."""
        self._unread_bytes = self.transport.get_write_buffer_size()
        self.enter("answer")
        if self.page is not None:
            self.page.handler.pause_writing()

    def resume_writing(self) -> None:
        """Continue, because the client has read all of the answer."""
        if self.step != "answer":
            return  # The connection is being closed.
        self.step = "node"
        if self.page is not None:
            self.page.handler.resume_writing()
        if self._answering is None:
            self._continue()

    # --- reading ------------------------------------------------------------------------------------

    def _regulate(self) -> None:
        """Read from the socket, or pause it while too much waits."""
        request = self._parser.request
        is_body_held = request.body_bytes > BODY_BUFFER_BYTES and not request.is_accepted
        is_full = self.step != "end" and (len(self._requests) >= REQUESTS_MAX or is_body_held)
        self._backlog.update(is_unfinished=is_full or self._parser.is_in_headers or not request.is_whole)
        if is_full:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    async def read_body(self, request: Request, check_length: Callable[[int], None]) -> bytes:
        """Return a whole body.

        `check_length` gets the number of bytes that have arrived, and may refuse the body. Raises `RefusedError`, also
        for a slow or malformed body, and ConnectionError.
        """
        request.is_accepted = True
        self._regulate()
        self.enter("body")
        counted_bytes = 0
        try:
            while True:
                self._all.bodies_bytes += request.body_bytes - counted_bytes
                counted_bytes = request.body_bytes
                check_length(counted_bytes)
                if self._all.bodies_bytes > self._all.limits.bodies_bytes_max:
                    raise RefusedError(errors.TOO_MANY_BODIES, "too much is being received; try again")
                if request.is_whole:
                    return request.take_body()
                await request.more()
        finally:
            self._all.bodies_bytes -= counted_bytes
            self.step = "node"

    # --- answering ----------------------------------------------------------------------------------

    def answer_now(self, head: bytes, body: bytes) -> None:
        """Write the answer to a request that has just arrived, and wait for the next one."""
        self.step, self.since_s = "idle", self._loop.time()
        if len(body) > JOINED_BODY_BYTES_MAX:
            self.transport.writelines((head, body))
        else:
            self.transport.write(head + body)

    def answer_later(self, outcome: asyncio.Future[Any], make: Callable[[Any], Answer]) -> None:
        """Answer a request when its outcome is known. `make` returns the answer for an outcome."""
        self.step = "node"
        self._answering = outcome
        outcome.add_done_callback(partial(self._take_outcome, make))

    def _take_outcome(self, make: Callable[[Any], Answer], done: asyncio.Future[Any]) -> None:
        if not done.cancelled():
            self._finish(make(done.result()))

    async def _answer(self, request: Request) -> None:
        """Answer a request that needs more than one step."""
        try:
            answer = await self._server.answer(request, self)
        except BaseException:
            self.transport.abort()
            raise
        request.drop_body()
        self._finish(answer)

    def _finish(self, answer: Answer) -> None:
        """Write an answer, and continue when the client has read it."""
        self._answering = None
        self._is_kept = answer.is_kept
        self.write(answer.head, answer.body)
        if self.step != "node":
            return  # The client has to read the answer first.
        if self.transport.get_write_buffer_size():
            self.pause_writing()  # The transport has called this already, for an unread `100 Continue`.
        else:
            self._continue()

    def _continue(self) -> None:
        """Begin the next request if it has arrived. Otherwise wait for the client."""
        if self.transport.is_closing():
            return
        if not self._is_kept or self.is_last:
            self._linger()
        elif self._requests:
            self.step = "node"
            request, self.arrival_reading_s = self._requests.popleft()
            self._answering = self._loop.create_task(self._answer(request))
        else:
            parser = self._parser
            step: Step = "headers" if parser.is_in_headers else "idle" if parser.request.is_whole else "rest"
            if step == "headers" and self.step == "opened":
                self.step = step  # Its time began with the connection.
            elif step != self.step:
                self.enter(step)
        self._regulate()

    def write(self, head: bytes, body: bytes = b"") -> None:
        """Pass data to the transport, unless the client is gone."""
        if self.transport.is_closing():
            return
        if len(body) <= JOINED_BODY_BYTES_MAX:
            self.transport.write(head + body)
        else:
            self.transport.writelines((head, body))

    # --- the end ------------------------------------------------------------------------------------

    @property
    def is_last(self) -> bool:
        """Whether no other request can follow the current one."""
        return (self.is_half_closed or self._parser.is_over or self._all.is_stopping) and not self._requests

    def drop_backlog(self) -> None:
        """Make the current request the last one, if the socket has not been empty since it arrived.

        In such a pipeline, the requests that waited through a pause cannot be told from new ones.
        """
        if self._backlog.held_s == self.arrival_reading_s:
            self._requests.clear()
            self._parser.stop()

    def _linger(self) -> None:
        """End this direction. Drop data until the client has closed the connection, or the time is over."""
        if self.is_half_closed:
            self.transport.close()
            return
        self._all.let_go(self)
        with contextlib.suppress(OSError, RuntimeError):  # The client may be gone.
            self.transport.write_eof()

    def cancel(self) -> asyncio.Future[Any] | None:
        """Stop answering and close at once. Return the work that still has to end."""
        if self._answering is not None:
            self._answering.cancel()
        self.transport.abort()
        return self._answering


class Page(asyncio.Transport):
    """The client's connection, as the server of the pages sees it during one request.

    The node stands before that server like a proxy. It passes on a request with HTTP/1.0, so the answer ends when the
    connection ends. The node itself keeps the connection to the client. One set of limits therefore guards all
    connections, and the server of the pages is an ordinary one.
    """

    def __init__(self, connection: Connection, handler: Any, target: Target, header: bytes) -> None:
        """Create the page. `handler` is the protocol of the other server."""
        super().__init__()
        self.target = target
        self.connection = connection
        self.handler = handler
        self.header = header
        """The `Connection` header for the client. It replaces that of the other server, which concerns only the
        connection between the node and that server."""
        self.on_half_close: Callable[[], object] = lambda: None
        """Called when the client has ended its direction. An endless answer ends then."""
        self._is_begun = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def answer(self, head: bytes) -> None:
        """Let the other server answer a request without a body."""
        self.connection.page = self
        try:
            self.handler.connection_made(self)
            self.handler.data_received(head)
            await self._ended
        finally:
            self.connection.page = None
            self.lose(None)

    def lose(self, exc: BaseException | None) -> None:
        """Report to the other server that its connection has ended."""
        self.close()
        self.handler.connection_lost(exc)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Pass on a piece of the answer."""
        data = bytes(data)
        if not self._is_begun:
            self._is_begun = True
            line, _, rest = data.partition(b"\r\n")
            data = b"HTTP/1.1%b\r\n%b%b" % (line[len("HTTP/1.0") :], self.header, rest)
        self.connection.write(data)

    def close(self) -> None:
        """Treat the answer as complete."""
        if not self._ended.done():
            self._ended.set_result(None)

    abort = close

    def is_closing(self) -> bool:
        """Return whether the answer is complete, or the client is gone."""
        return self._ended.done()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return no information about the socket, because it does not belong to the other server."""
        del name
        return default

    def pause_reading(self) -> None:
        """Do nothing, because no more data will arrive."""

    resume_reading = pause_reading


class Server(Protocol):
    """Answers the requests of all connections."""

    def answer_at_once(self, data: bytes, connection: Connection) -> bool:
        """Answer data that is exactly one plain request, now or later. Return False for other data."""
        ...

    def learn(self, data: bytes, requests: Sequence[Request]) -> None:
        """Learn from the requests that the parser found in some data."""
        ...

    def answer(self, request: Request, connection: Connection) -> Awaitable[Answer]:
        """Answer any request. The answer is empty if the client is gone."""
        ...

    def last_words(self, problem: Problem, detail: str) -> bytes:
        """Return the last answer to a client whose connection ends because of an error."""
        ...
