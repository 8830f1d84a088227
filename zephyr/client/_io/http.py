"""The HTTP/1.1 connection of `Client` (docs/internals/decisions/client.md#http-connection).

It carries one request at a time, to a node or to a proxy in front of one. Every failure is an OSError, after which the
connection must be closed.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import select
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from ssl import SSLContext, SSLEOFError
from typing import Any, Protocol, TypeVar

from zephyr.system.clock import monotonic_s

HEAD_BYTES_MAX = 64 << 10
LINE_BYTES_MAX = 1 << 20
"""Longest line of an event stream, far longer than any event."""
INTERIM_RESPONSES_MAX = 16
TRAILERS_MAX = 100
RECEIVE_BYTES = 64 << 10
JOINED_BYTES_MAX = 64 << 10
"""A body up to this size is sent in one piece with its head. A larger one is not worth copying."""

_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([1-9]\d\d)(?: |\r?$)", re.ASCII)
_HEAD_END = re.compile(rb"\n\r?\n")
_LINE_END = re.compile(rb"\n")
_LENGTH = re.compile(r"(\d{1,18})(?:[ \t]*,[ \t]*\1)*", re.ASCII)
"""A length may be repeated, but not contradicted."""
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,15})[ \t]*(?:;.*)?\r?")
_NO_LINGER = struct.pack("HH" if os.name == "nt" else "ii", 1, 0)
_FRAMING = {"content-length", "transfer-encoding"}

Result = TypeVar("Result")


class ProtocolError(OSError):
    """The response is not HTTP, or it is incomplete."""


class Watch(Protocol):
    """Interrupts the waits of a connection."""

    slice_s: float

    def check(self) -> None:
        """Act on a silence of `slice_s`. An exception ends the wait."""


class Connection:
    """A blocking HTTP/1.1 connection. Call `send`, then `read_head`, and then `read_body` or `read_lines`."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._poll: select.poll | None = None
        self._timeout_s = 0.0
        self._watch: Watch | None = None
        self._buffer = b""
        self._body: Iterator[bytes] = iter(())
        self._stays_open = False

    @classmethod
    def open(
        cls, address: str, port: int, timeout_s: float, tls: SSLContext | None, name: str, *, watch: Watch | None = None
    ) -> Connection:
        """Connect to an address. With TLS, the server must have a certificate for `name`."""
        family, kind, protocol, _, target = socket.getaddrinfo(address, port, type=socket.SOCK_STREAM)[0]
        connection = cls(sock := socket.socket(family, kind, protocol))
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            sock.settimeout(0)
            with contextlib.suppress(BlockingIOError):
                sock.connect(target)
            connection.set_timeout(timeout_s, watch)
            connection._within_timeout(_await_connection, sock)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                connection._sock = secure = tls.wrap_socket(sock, server_hostname=name, do_handshake_on_connect=False)
                connection._within_timeout(lambda _: secure.do_handshake(), None)
            on_failure.pop_all()
        return connection

    def set_timeout(self, timeout_s: float, watch: Watch | None = None) -> None:
        """Limit each wait for the other side."""
        self._timeout_s, self._watch = timeout_s, watch
        slice_s = timeout_s if watch is None or watch.slice_s > timeout_s else watch.slice_s
        if slice_s != self._sock.gettimeout():  # Setting it takes a system call.
            self._sock.settimeout(slice_s)

    def _within_timeout(self, wait: Callable[[Any], Result], argument: object) -> Result:
        """Repeat an operation that times out after each slice, until the whole timeout has passed."""
        deadline_s = 0.0
        while True:
            try:
                return wait(argument)
            except TimeoutError as error:
                deadline_s = deadline_s or monotonic_s() + self._timeout_s - (self._sock.gettimeout() or 0)
                if self._watch is None or error.errno or monotonic_s() >= deadline_s:
                    raise
            self._watch.check()
            self.set_timeout(self._timeout_s, self._watch)

    def send(self, method: str, target: str, headers: Mapping[str, str], body: bytes | None) -> None:
        """Send a request, whose parts the caller has checked."""
        lines = [f"{method} {target} HTTP/1.1", *[f"{name}: {text}" for name, text in headers.items()]]
        if (body is not None or method in ("PUT", "POST", "PATCH")) and _FRAMING.isdisjoint(map(str.lower, headers)):
            lines.append(f"Content-Length: {len(body or b'')}")
        head = ("\r\n".join(lines) + "\r\n\r\n").encode(errors="surrogateescape")
        try:
            if body and len(body) > JOINED_BYTES_MAX:
                self._send_all(head)
                self._send_all(body)
            else:
                self._send_all(head + (body or b""))
        except (ConnectionError, SSLEOFError):
            pass  # A node may refuse a value before it has read all of it. Its response can still be read.

    def _send_all(self, data: bytes) -> None:
        if self._watch is None:
            self._sock.sendall(data)
            return
        rest = memoryview(data)
        while rest:  # After a timeout, `sendall` does not tell how much it has sent.
            rest = rest[self._within_timeout(self._sock.send, rest) :]

    def read_head(self, method: str) -> tuple[int, dict[str, str]]:
        """Return the status and headers of the final response, with names in lower case."""
        for _ in range(INTERIM_RESPONSES_MAX):
            self._buffer = self._buffer or self._receive("before a response came")
            if not b"HTTP/".startswith(self._buffer[:5]):  # Another protocol may never send an empty line.
                raise ProtocolError(f"the response is not HTTP, but begins with {self._buffer[:40]!r}")
            first, *lines = self._take_until(_HEAD_END).decode(errors="surrogateescape").split("\n")
            if not (found := _STATUS_LINE.match(first)):
                raise ProtocolError(f"the response is not HTTP/1.1, but begins with {first[:40]!r}")
            if (status := int(found[2])) >= 200:
                break
        else:
            raise ProtocolError("the server sends only interim responses")
        headers = dict(map(_field, lines))
        if len(headers) < len(lines):
            headers = {}
            for name, text in map(_field, lines):
                headers[name] = f"{headers[name]}, {text}" if name in headers else text
        options = headers.get("connection", "").lower()
        self._stays_open = "close" not in options if found[1] == "1" else "keep-alive" in options
        self._body = iter(()) if method == "HEAD" or status in (204, 304) else self._framed(headers)
        return status, headers

    def read_body(self) -> bytes:
        """Return the whole body."""
        return b"".join(self._body)

    def read_lines(self) -> Iterator[bytes]:
        """Yield each whole line of the body as soon as it has arrived."""
        rest = b""
        for piece in self._body:
            *lines, rest = (rest + piece).split(b"\n")
            yield from (line + b"\n" for line in lines)
            if len(rest) > LINE_BYTES_MAX:
                raise ProtocolError(f"a line has more than {LINE_BYTES_MAX} bytes")

    def detach(self) -> tuple[socket.socket, bytes]:
        """Hand the socket over after `read_head`, with what has arrived of the body."""
        return self._sock, self._buffer

    def is_reusable(self) -> bool:
        """Tell whether the response that was just read lets another request follow."""
        return self._stays_open and not self._buffer

    def rest(self) -> None:
        """Drop the watch, which would keep the client of this idle connection alive."""
        self._watch = None

    def has_ended(self) -> bool:
        """Tell whether the server has closed this idle connection, which is all that makes it readable."""
        if not hasattr(select, "poll"):  # Windows. Elsewhere, `select` refuses descriptors from 1,024 on.
            return bool(select.select([self._sock], [], [], 0)[0])
        if self._poll is None:
            self._poll = select.poll()
            self._poll.register(self._sock, select.POLLIN)
        return bool(self._poll.poll(0))

    def close(self) -> None:
        """Close the socket."""
        self._sock.close()

    def reset(self) -> None:
        """Close the socket, and discard what it has not delivered."""
        reset_on_close(self._sock)
        self.close()

    # --- the three ways in which a body ends (RFC 9112, 6.3) -------------------------------------------

    def _framed(self, headers: Mapping[str, str]) -> Iterator[bytes]:
        coding, length = headers.get("transfer-encoding"), headers.get("content-length")
        if coding is not None:
            if coding.lower() != "chunked":
                raise ProtocolError(f"the response has the unknown transfer coding {coding[:40]!r}")
            return self._chunks()
        if length is None:
            self._stays_open = False
            return self._until_closed()
        if length == str(len(self._buffer)):
            body, self._buffer = self._buffer, b""
            return iter((body,))
        if not (found := _LENGTH.fullmatch(length)):
            raise ProtocolError(f"the response has the length {length[:40]!r}")
        return self._exactly(int(found[1]))

    def _exactly(self, size_bytes: int) -> Iterator[bytes]:
        while size_bytes:
            data = self._buffer or self._receive()
            piece, self._buffer = data[:size_bytes], data[size_bytes:]
            size_bytes -= len(piece)
            yield piece

    def _chunks(self) -> Iterator[bytes]:
        while found := _CHUNK_SIZE.fullmatch(self._take_until(_LINE_END)):
            if not (size_bytes := int(found[1], 16)):
                if any(self._take_until(_LINE_END) in (b"", b"\r") for _ in range(TRAILERS_MAX)):
                    return
                break
            yield from self._exactly(size_bytes)
            if self._take_until(_LINE_END) not in (b"", b"\r"):
                break
        raise ProtocolError("the response has a malformed chunk")

    def _until_closed(self) -> Iterator[bytes]:
        piece, self._buffer = self._buffer, b""
        yield piece
        while piece := self._within_timeout(self._sock.recv, RECEIVE_BYTES):
            yield piece

    def _take_until(self, end: re.Pattern[bytes]) -> bytes:
        while not (found := end.search(self._buffer, 0, HEAD_BYTES_MAX)):
            if len(self._buffer) >= HEAD_BYTES_MAX:
                raise ProtocolError(f"the response has more than {HEAD_BYTES_MAX} bytes of headers")
            self._buffer += self._receive()
        taken, self._buffer = self._buffer[: found.start()], self._buffer[found.end() :]
        return taken

    def _receive(self, when: str = "in the middle of the response") -> bytes:
        if not (data := self._within_timeout(self._sock.recv, RECEIVE_BYTES)):
            raise ProtocolError(f"the connection was closed {when}")
        return data


def reset_on_close(sock: socket.socket) -> None:
    """After an orderly close, the kernel keeps sending for minutes. A write could then land on top of later ones."""
    with contextlib.suppress(OSError, ValueError):  # It is closed already.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


@functools.lru_cache(maxsize=64)  # Most lines are those of the last response.
def _field(line: str) -> tuple[str, str]:
    name, _colon, text = line.partition(":")
    return name.lower(), text.strip(" \t\r")


def _await_connection(sock: socket.socket) -> None:
    """Wait for the socket's timeout until it has connected. Unlike `connect`, this can be repeated."""
    timeout_s = sock.gettimeout() or 0
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(sock, select.POLLOUT)
        has_ended = bool(poll.poll(max(1, timeout_s * 1000)))
    else:
        has_ended = any(select.select([], [sock], [sock], timeout_s))
    if not has_ended:
        raise TimeoutError("timed out")
    if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(code, os.strerror(code))
