"""`Client`: the operations on http.client."""

from __future__ import annotations

import contextlib
import functools
import os
import select
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from http.client import HTTPConnection, HTTPException, HTTPResponse
from ssl import SSLEOFError
from typing import Concatenate, NamedTuple, ParamSpec, Self, Unpack

from zephyr.client.errors import UnavailableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Pause, Probe, Resolve, Result, Send, Step, Steps
from zephyr.client.messages import Response
from zephyr.client.operations import Key, Operations, Options
from zephyr.client.urls import Url
from zephyr.system.clock import monotonic_s

IDLE_CONNECTIONS_MAX = 64
IDLE_MAX_S = 15.0
"""Well below a node's `--idle-timeout`, so that no request meets a connection that the node is closing."""
LINE_BYTES_MAX = 1 << 20
"""Longest line of an event stream, far longer than any event."""

Arguments = ParamSpec("Arguments")


def _blocking(
    operation: Callable[Concatenate[Operations, Arguments], Steps[Result]],
) -> Callable[Concatenate[Client, Arguments], Result]:
    @functools.wraps(operation)
    def method(self: Client, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        return self._run(operation(self._operations, *args, **kwargs))

    return method


class Client:
    """A client with pooled connections and failover. Threads may share it, and it survives a fork."""

    def __init__(self, urls: str | Iterable[str] | None = None, **options: Unpack[Options]) -> None:
        """`urls` defaults to `ZEPHYR_URL`. Connections are opened on demand."""
        self._operations = Operations(urls, **options)
        self._pool = _Pool()
        weakref.finalize(self, self._pool.close)

    get = _blocking(Operations.get)
    get_entry = _blocking(Operations.get_entry)
    set = _blocking(Operations.set)
    add = _blocking(Operations.add)
    delete = _blocking(Operations.delete)
    incr = _blocking(Operations.incr)
    expire = _blocking(Operations.expire)
    get_many = _blocking(Operations.get_many)
    set_many = _blocking(Operations.set_many)
    delete_many = _blocking(Operations.delete_many)
    scan_page = _blocking(Operations.scan_page)
    flush = _blocking(Operations.flush)
    request = _blocking(Operations.request)
    stream = _blocking(Operations.stream)

    def scan(self, prefix: Key = "") -> Iterator[bytes]:
        """Yield the keys with a prefix. A key can appear more than once."""
        cursor: str | None = ""
        while cursor is not None:
            keys, cursor = self.scan_page(prefix, cursor)
            yield from keys

    def close(self) -> None:
        """Close the pooled connections."""
        self._pool.close()

    def __enter__(self) -> Self:
        """Return the client, which is closed after the block."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Close the client."""
        self.close()

    def _run(self, steps: Steps[Result]) -> Result:
        outcome = None
        try:
            while True:
                outcome = self._perform(steps.send(outcome))
        except StopIteration as stop:
            result: Result = stop.value
            return result

    def _perform(self, step: Step) -> object:
        if isinstance(step, Pause):
            time.sleep(step.seconds)
            return None
        if isinstance(step, Probe):
            with contextlib.suppress(RuntimeError):  # No thread can start, as while the interpreter exits.
                threading.Thread(target=lambda: step.done(self._perform(step.send)), daemon=True).start()
            return None
        try:
            if isinstance(step, Resolve):
                return [found[4][0] for found in socket.getaddrinfo(step.url.host, None, type=socket.SOCK_STREAM)]
            connection = self._pool.take(step) or self._connect(step)
        except (OSError, UnicodeError) as error:
            return Failed(step.url, error)
        try:
            with contextlib.ExitStack() as on_failure:
                on_failure.callback(connection.close)
                response = self._exchange(connection, step)
                on_failure.pop_all()
        except (OSError, HTTPException) as error:
            return Failed(step.url, error, was_sent=True)
        return response

    def _connect(self, send: Send) -> HTTPConnection:
        connection = HTTPConnection(send.address, send.url.port, timeout=send.request.timeout_s * CONNECT_SHARE)
        connection.connect()
        if send.url.scheme == "https":  # HTTPSConnection would verify the address instead of the name.
            assert self._operations.tls is not None
            connection.sock = self._operations.tls.wrap_socket(connection.sock, server_hostname=send.url.host)
        return connection

    def _exchange(self, connection: HTTPConnection, send: Send) -> Response:
        url, request, sock = send.url, send.request, connection.sock
        sock.settimeout(request.timeout_s)
        encoded = {name: text.encode(errors="surrogateescape") for name, text in send.headers.items()}
        # A node may refuse a value before it has read all of it. Its response can still be read.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError, SSLEOFError):
            connection.request(request.method, url.prefix + request.target, request.body, encoded)
        raw = connection.getresponse()
        headers = {
            name.lower(): text.encode("latin-1").decode(errors="surrogateescape") for name, text in raw.getheaders()
        }
        if request.silence_max_s and raw.status == 200 and raw.headers.get_content_type() == "text/event-stream":
            sock.settimeout(request.silence_max_s)
            return Response(raw.status, headers, b"", str(url), _lines(connection, raw, send))
        with raw:
            body = raw.read()
        if connection.sock is not None:
            self._pool.give(send, connection)
        return Response(raw.status, headers, body, str(url))


def _lines(connection: HTTPConnection, response: HTTPResponse, send: Send) -> Iterator[bytes]:
    with contextlib.closing(connection), response:
        try:
            while (line := response.readline(LINE_BYTES_MAX)).endswith(b"\n"):
                yield line
        except TimeoutError:
            raise UnavailableError(f"{send.url}: has been silent for {send.request.silence_max_s:g} s") from None
        except (OSError, HTTPException) as error:
            raise UnavailableError(str(Failed(send.url, error))) from error


class _Idle(NamedTuple):
    node: tuple[Url, str]
    connection: HTTPConnection
    since_s: float


class _Pool:
    """Idle connections, the oldest first."""

    def __init__(self) -> None:
        self._idle: list[_Idle] = []
        self._locks = {os.getpid(): threading.Lock()}

    def take(self, send: Send) -> HTTPConnection | None:
        with self._own() as idle:
            for item in [item for item in reversed(idle) if item.node == (send.url, send.address)]:
                idle.remove(item)
                poll = select.poll()
                poll.register(item.connection.sock, select.POLLIN)
                if not poll.poll(0):  # An idle connection is readable only if the node has closed it.
                    return item.connection
                item.connection.close()
        return None

    def give(self, send: Send, connection: HTTPConnection) -> None:
        with self._own() as idle:
            idle.append(_Idle((send.url, send.address), connection, monotonic_s()))

    def close(self) -> None:
        with self._own() as idle:
            while idle:
                idle.pop().connection.close()

    @contextlib.contextmanager
    def _own(self) -> Iterator[list[_Idle]]:
        """Lock the list, and drop connections that are surplus, old or inherited. A fork may inherit a held lock."""
        pid, idle = os.getpid(), self._idle
        with self._locks.setdefault(pid, threading.Lock()):
            is_forked, oldest_s = len(self._locks) > 1, monotonic_s() - IDLE_MAX_S
            while idle and (is_forked or len(idle) > IDLE_CONNECTIONS_MAX or idle[0].since_s < oldest_s):
                idle.pop(0).connection.close()
            self._locks = {pid: self._locks[pid]}
            yield idle
