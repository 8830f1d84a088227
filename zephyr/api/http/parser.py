"""The HTTP parser: llhttp (httptools) parses the data, and this module limits the requests and stores their bodies.

A body waits in its `Request`. Until the node accepts it, the connection reads at most about `BODY_BUFFER_BYTES` of it.
"""

from __future__ import annotations

import asyncio
from typing import Any

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser

from zephyr.api import errors
from zephyr.api.errors import RefusedError
from zephyr.protocol.model import Trace

BODY_BUFFER_BYTES = 64 << 10
"""Limit of data that waits for a node to accept the body. Beyond it, the connection stops reading from the socket."""
PIECE_BYTES_MIN = 512
"""A shorter piece of a body is merged with the next one, because each piece costs over 100 bytes of memory."""
SINGLE_HEADERS = frozenset(("Content-Type", "Host"))
"""Headers that a request may have only once. llhttp itself checks the headers that determine the length of the body."""


class Request:
    """A request that is arriving or complete."""

    __slots__ = (
        "_is_dropped", "_pieces", "_waiter", "body_bytes", "error", "headers", "is_accepted",
        "is_http_1_1", "is_kept_alive", "is_whole", "method", "refusal", "target", "trace",
    )  # fmt: skip

    def __init__(self, refusal: RefusedError | None = None) -> None:
        """Create an empty request. `refusal` is the error if the data is no valid request."""
        self.refusal = refusal
        self.method = "GET"
        self.target = b""
        self.headers: dict[str, str] = {}
        """Header name, such as `Content-Type` -> value. Each character is one byte. Repeated headers are joined with
        commas."""
        self.trace: Trace | None = None
        """The calls to peers for this request. None if the request is not traced."""
        self.is_http_1_1 = True
        self.is_kept_alive = refusal is None
        """Whether the client wants to keep the connection after the answer."""
        self.is_whole = True
        """Whether no more of the body is expected. It changes at the end of the headers, and at the end of the body."""
        self.is_accepted = False
        """Whether the node wants the whole body, or drops it."""
        self.body_bytes = 0
        """Number of bytes of the body that have arrived."""
        self.error: Exception | None = None
        """The reason why the rest of the body will never arrive."""
        self._is_dropped = False
        self._pieces: list[bytes] = []
        self._waiter: asyncio.Future[None] | None = None

    def feed(self, data: bytes) -> None:
        """Add a piece of the body."""
        self.body_bytes += len(data)
        if not self._is_dropped:
            if self._pieces and len(self._pieces[-1]) < PIECE_BYTES_MIN:
                self._pieces[-1] += data
            else:
                self._pieces.append(data)
        self._wake()

    def finish(self) -> None:
        """Mark the body as complete."""
        self.is_whole = True
        self._wake()

    def fail(self, error: Exception) -> None:
        """Make the reader of the body fail with this error."""
        self.error = error
        self.drop_body()
        self._wake()

    def drop_body(self) -> None:
        """Forget the body, and drop the rest of it when it arrives."""
        self.is_accepted = self._is_dropped = True
        self._pieces.clear()

    def take_body(self) -> bytes:
        """Return the body that has arrived."""
        return self._pieces[0] if len(self._pieces) == 1 else b"".join(self._pieces)

    async def more(self) -> None:
        """Wait until more of the body arrives, or its end. Raises the error with which the body has failed."""
        if self.error is None:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        if self.error is not None:
            raise self.error

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class Parser:
    """The parser of one connection. llhttp calls its `on_` methods."""

    def __init__(self, header_bytes_max: int, headers_max: int) -> None:
        self.is_in_headers = False
        """Whether a part of a header block has arrived."""
        self.is_over = False
        """Whether the parser ignores all further data."""
        self._header_bytes_max = header_bytes_max
        self._headers_max = headers_max
        self._llhttp: Any = HttpRequestParser(self)
        self._found: list[Request] = []
        """Requests whose headers are complete, and that `feed` has not returned."""
        self.request = Request()
        """The last request that has begun."""
        self._header_count = 0
        self._header_bytes = 0
        """Size of the complete lines in the current header block."""
        self._silent_bytes = 0
        """Size of the current incomplete line. llhttp keeps this data without a report."""

    def feed(self, data: bytes) -> list[Request]:
        """Parse data, and return the requests whose headers are now complete.

        If the data breaks the protocol, the last request contains the refusal.
        """
        if not self.is_over:
            self._parse(data)
        found, self._found = self._found, []
        return found

    def _parse(self, data: bytes) -> None:
        self._silent_bytes += len(data)
        try:
            self._feed_llhttp(data)
            if self._silent_bytes > self._header_bytes_max:
                raise self._too_large()  # handled like an error of llhttp
        except HttpParserCallbackError as error:
            self._refuse(error.__context__)
        except (HttpParserError, RefusedError) as error:
            self._refuse(error)

    def _feed_llhttp(self, data: bytes | memoryview) -> None:
        while data and not self.is_over:
            try:
                self._llhttp.feed_data(data)
            except HttpParserUpgrade as offer:
                data = memoryview(data)[offer.args[0] :]
            else:
                return
            self._decline()

    def _decline(self) -> None:
        """Continue with HTTP/1 after the client offered another protocol. Java's client does this in each request.

        llhttp treats all further data as the other protocol's, even the body. The method therefore creates a new llhttp
        parser and gives it a header block with the length of the body. The new parser continues from there.
        """
        request, self._llhttp = self.request, HttpRequestParser(self)
        if request.method == "CONNECT":
            self.is_over = True  # The data that follows is not for this server.
            return
        if not request.is_whole:
            name = "Content-Length" if "Content-Length" in request.headers else "Transfer-Encoding"
            head = f"PUT / HTTP/1.1\r\nHost: h\r\n{name}: {request.headers[name]}\r\n\r\n"
            found, self._found = self._found, []
            try:
                self._llhttp.feed_data(head.encode("latin-1"))
                request.is_whole = self.request.is_whole
            finally:
                self._found, self.request = found, request

    def _refuse(self, error: BaseException | None) -> None:
        """Stop parsing after an error."""
        self.is_over = True
        if not self.request.is_whole:
            self.request.fail(RefusedError(errors.MALFORMED, "the body breaks its transfer coding"))
            return
        self.is_in_headers = False
        if not isinstance(error, RefusedError):
            error = RefusedError(errors.MALFORMED, str(error) or "it is no HTTP")
        self._found.append(Request(error))

    def _too_large(self) -> RefusedError:
        return RefusedError(errors.HEADERS_TOO_LARGE, f"the most is {self._header_bytes_max} bytes")

    # --- what llhttp reports ------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        """Start a new request."""
        self.is_in_headers = True
        self.request = Request()
        self._header_count = self._header_bytes = self._silent_bytes = 0

    def on_url(self, data: bytes) -> None:
        """Add a piece of the request target."""
        request = self.request
        request.target += data
        self._header_bytes = len(request.target)
        self._silent_bytes = 0
        if self._header_bytes > self._header_bytes_max:
            raise RefusedError(errors.KEY_TOO_LONG, "the request line is too long")

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        """Add a header. Ignore the trailers after a chunked body."""
        self._silent_bytes = 0
        if not self.is_in_headers:
            return
        self._header_count += 1
        self._header_bytes += len(raw_name) + len(raw_value) + len(": \r\n")
        if self._header_bytes > self._header_bytes_max or self._header_count > self._headers_max:
            raise self._too_large()
        headers, name = self.request.headers, raw_name.decode("latin-1").title()
        value = raw_value.rstrip(b" \t").decode("latin-1")  # llhttp strips only the blanks before a value.
        if name == "Content-Length":
            value = value.lstrip("0") or "0"  # llhttp accepts more leading zeros than `int` does.
        if name in headers:
            if name in SINGLE_HEADERS:
                raise RefusedError(errors.MALFORMED, f"{name} is given twice")
            value = f"{headers[name]}, {value}"
        headers[name] = value

    def on_headers_complete(self) -> None:
        """Check the headers, and pass the request on. Its body follows."""
        request, llhttp = self.request, self._llhttp
        version = llhttp.get_http_version()
        request.is_http_1_1 = version == "1.1"
        if version not in {"1.0", "1.1"} or (request.is_http_1_1 and "Host" not in request.headers):
            raise RefusedError(errors.MALFORMED, "it is no HTTP/1.1: the Host is missing, or the version is another")
        request.method = llhttp.get_method().decode()
        # A proxy that speaks HTTP/1.0 may disagree about where a chunked body ends (RFC 9112, section 6.1).
        is_framing_clear = request.is_http_1_1 or "Transfer-Encoding" not in request.headers
        request.is_kept_alive = is_framing_clear and llhttp.should_keep_alive()
        request.is_whole = self.is_in_headers = False
        self._found.append(request)

    def on_body(self, data: bytes) -> None:
        """Add a piece of the body."""
        self._silent_bytes = 0
        self.request.feed(data)

    def on_message_complete(self) -> None:
        """Mark the body as complete, unless llhttp has skipped it (`_decline`)."""
        self._silent_bytes = 0
        headers = self.request.headers
        is_skipped = self._llhttp.should_upgrade() and self.request.method != "CONNECT"
        if is_skipped and (headers.get("Content-Length", "0") != "0" or "Transfer-Encoding" in headers):
            return
        self.request.finish()

    def stop(self) -> None:
        """Stop parsing, because the client is gone.

        llhttp refers to this object, and this object to llhttp. The method breaks that cycle, which would keep the body
        in memory.
        """
        self.is_over = True
        self._llhttp = None
        if not self.request.is_whole:
            self.request.fail(ConnectionResetError())
