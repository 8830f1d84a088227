"""The connection that carries `GET /changes`: opened by a thread that may wait, and then read without ever waiting.

It finds its node by itself, so that its failures change neither the routing of requests nor the circuit breakers.
"""

from __future__ import annotations

import contextlib
import inspect
import random
import select
import socket
import ssl
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

from zephyr.client._io.http import RECEIVE_BYTES, Connection, Watch
from zephyr.client._near.events import Event, EventParser
from zephyr.client._near.session import headers_of, refusal_reason_of, tls_of
from zephyr.client.credentials import Authorities, names_authorities, renewed, tls_context
from zephyr.client.failover import Failed, Send
from zephyr.client.messages import Request, Response
from zephyr.client.urls import REDIRECTS, Url
from zephyr.system.clock import monotonic_s

OPEN_TIMEOUT_S = 2.0
"""For connecting, for the head, and for the first event."""
NODES_TRIED_MAX = 8
BACKLOG_BYTES_MAX = 256 << 10
"""If more waits in the socket, a new stream is cheaper than reading it."""
REFUSAL_BYTES_MAX = 4096
PREFIXES_MAX = 256
PREFIX_BYTES_MAX = 256
QUERY_BYTES_MAX = 4000
"""Nodes accept longer prefixes and queries, but proxies may not."""
_RANDOM = random.SystemRandom()

Item = TypeVar("Item")


class NoStreamError(Exception):
    """No node has given a stream."""

    def __init__(self, reason: str, *, is_lasting: bool = False) -> None:
        """`is_lasting`: whether the cause is one of versions or settings."""
        super().__init__(reason)
        self.is_lasting = is_lasting


class Stream:
    """The body of one response. No method waits, or lets gevent switch."""

    def __init__(self, sock: socket.socket, received: bytes, asked_s: float, *, is_chunked: bool) -> None:
        self.close = weakref.finalize(self, sock.close)
        self.asked_s = asked_s
        self._sock, self._received = sock, received
        self._parser = EventParser(is_chunked=is_chunked)
        self._poll: select.poll | None = None
        sock.settimeout(0)

    def read(self) -> list[Event]:
        """Return the events that have arrived. Raises EOFError or OSError at the end, and ValueError for nonsense."""
        if self._poll is not None and not self._poll.poll(0):
            return []
        data, self._received = self._received, b""
        try:
            while piece := self._sock.recv(RECEIVE_BYTES):
                data += piece
                if len(data) > BACKLOG_BYTES_MAX:
                    break
        except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
            # From now on, TLS holds nothing back. A poll is cheaper than a `recv` that raises, but gevent's switches.
            if self._poll is None and inspect.isbuiltin(getattr(select, "poll", None)):
                self._poll = select.poll()
                self._poll.register(self._sock, select.POLLIN)
            return self._parser.feed(data)
        raise EOFError


class Dialer(NamedTuple):
    """What a client knows of its cluster."""

    urls: Sequence[Url]
    is_redirectable: bool
    is_shuffled: bool
    credentials: Mapping[str, str]
    database: int
    tls: ssl.SSLContext | None
    ca: Authorities | None
    session: Any
    """The application's aiohttp session, or None."""

    def open(self, prefixes: Sequence[bytes], watch: Watch) -> tuple[Stream, list[Event]]:
        """Return the stream of the first node that gives one, and its first events. Raises NoStreamError."""
        target = f"/changes?{query_of(prefixes)}" + (f"&database={self.database}" if self.database else "")
        failures: list[NoStreamError] = []
        for url, address in islice(self._nodes(failures), NODES_TRIED_MAX):
            watch.check()
            try:
                return self._ask(url, address, target, watch)
            except NoStreamError as error:
                failures.append(NoStreamError(f"{url}: {error}", is_lasting=error.is_lasting))
            except (OSError, ValueError, EOFError) as error:
                failures.append(NoStreamError(str(Failed(url, error))))
        reasons = dict.fromkeys(map(str, failures[:NODES_TRIED_MAX]))
        raise NoStreamError("; ".join(reasons), is_lasting=all(failure.is_lasting for failure in failures))

    def _nodes(self, failures: list[NoStreamError]) -> Iterator[tuple[Url, str]]:
        redirects = REDIRECTS[-1:] if self.is_redirectable else []
        for url in self._ordered(redirects[0] if redirects else self.urls):
            try:
                found = socket.getaddrinfo(url.host, None, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError) as error:  # noqa: PERF203  # each name may fail
                failures.append(NoStreamError(str(Failed(url, error))))
            else:
                yield from ((url, address) for address in self._ordered(dict.fromkeys(str(row[4][0]) for row in found)))

    def _ordered(self, items: Iterable[Item]) -> list[Item]:
        listed = list(items)
        return _RANDOM.sample(listed, len(listed)) if self.is_shuffled else listed

    def _ask(self, url: Url, address: str, target: str, watch: Watch) -> tuple[Stream, list[Event]]:
        if self.session is not None and (refusal_reason := refusal_reason_of(self.session, url, address)):
            raise NoStreamError(refusal_reason, is_lasting=True)
        connection = Connection.open(address, url.port, OPEN_TIMEOUT_S, self._tls(url), url.host, watch=watch)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            headers, asked_s = self._headers(url, address), monotonic_s()
            connection.send("GET", url.prefix + target, headers, None)
            status, head = connection.read_head("GET")
            if status != 200 or not head.get("content-type", "").startswith("text/event-stream"):
                raise _refusal(connection, status, head, url)
            stream = Stream(*connection.detach(), asked_s, is_chunked="transfer-encoding" in head)
            events = _first_events(stream, watch)
            on_failure.pop_all()
        return stream, events

    def _tls(self, url: Url) -> ssl.SSLContext | None:
        if url.scheme != "https":
            return None
        has_say = self.session is not None and not names_authorities(self.ca)
        of_session = tls_of(self.session) if has_say else None
        return of_session or renewed(self.tls, self.ca) or tls_context(self.ca)

    def _headers(self, url: Url, address: str) -> dict[str, str]:
        request = Request("GET", "", None, {**self.credentials, "Accept": "text/event-stream"}, OPEN_TIMEOUT_S)
        usual = {} if self.session is None else headers_of(self.session)
        return {name.title(): text for name, text in (*usual.items(), *Send(url, address, request).headers.items())}


def _first_events(stream: Stream, watch: Watch) -> list[Event]:
    """Wait for an event, because only that shows that the node follows the prefixes."""
    deadline_s = monotonic_s() + OPEN_TIMEOUT_S
    while not (events := stream.read()):
        if monotonic_s() >= deadline_s:
            raise NoStreamError("no event arrives, so a proxy may be buffering the stream")
        time.sleep(watch.slice_s)
        watch.check()
    return events


def _refusal(connection: Connection, status: int, head: dict[str, str], url: Url) -> NoStreamError:
    length = head.get("content-length", "")
    is_short = length.isdecimal() and int(length) <= REFUSAL_BYTES_MAX and "transfer-encoding" not in head
    response = Response(status, head, connection.read_body() if is_short else b"", str(url))
    return NoStreamError(str(response.error() or "the response is no stream"), is_lasting=not response.is_transient)


def covering(prefixes: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the fewest of these prefixes that cover the same keys."""
    kept: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (kept and prefix.startswith(kept[-1])):
            kept.append(prefix)
    return tuple(kept)


def query_of(prefixes: Sequence[bytes]) -> str:
    """Return a query that covers these prefixes. If they do not fit, shorter ones stand for them."""
    length = PREFIX_BYTES_MAX
    while True:
        shortened = covering(prefix[:length] for prefix in prefixes)
        query = "&".join(f"prefix={quote(prefix, safe='')}" for prefix in shortened)
        if len(shortened) <= PREFIXES_MAX and len(query) <= QUERY_BYTES_MAX:
            return query
        length = length * 7 // 8
