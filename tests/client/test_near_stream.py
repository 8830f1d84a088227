"""The near cache's stream: its parser, and its connection to scripted servers."""

import contextlib
import gc
import itertools
import socket
import ssl
import threading
from urllib.parse import parse_qsl

import aiohttp
import pytest

from tests.support.cli.scripted_node import StandIn, server_tls
from tests.support.waiting import WAIT_MAX_S, block_until
from zephyr.client import AsyncClient, Client
from zephyr.client._io.race import Leash
from zephyr.client._near.events import LINE_BYTES_MAX, Event, EventParser
from zephyr.client._near.stream import PREFIXES_MAX, QUERY_BYTES_MAX, NoStreamError, Stream, query_of
from zephyr.client.testing import redirect
from zephyr.local.etcd import free_port

VERSION = "0123456789abcdef" * 2
FIRST = b'data: {"sent_ms":0,"watermark_ms":0,"reset":true}\n\n'
CHANGE = b'data:{"sent_ms":310,"watermark_ms":305,"later":1,"changes":{"a%%3A+%%ff":"%b"}}\r\n\r\n' % VERSION.encode()
BODY = FIRST + b": comment\nretry: 5\n" + CHANGE
EVENTS = [Event(0, 0, True, {}), Event(0.31, 0.305, False, {b"a:+\xff": VERSION})]
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"


def chunked(*pieces):
    return b"".join(b"%X;a=b\r\n%b\r\n" % (len(piece), piece) for piece in pieces)


# --- the parser ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_chunked", [False, True])
def test_events_are_the_same_in_whatever_pieces_they_arrive(is_chunked):
    data = chunked(BODY[:7], BODY[7:90], BODY[90:]) if is_chunked else BODY
    for size in range(1, len(data) + 1):
        parser = EventParser(is_chunked=is_chunked)
        assert [event for at in range(0, len(data), size) for event in parser.feed(data[at : at + size])] == EVENTS


@pytest.mark.parametrize(
    "text",
    [
        *(b"", b"[]", b"{}", b"\xff", b"[" * 50_000),
        *(b'{"sent_ms":%b,"watermark_ms":%b}' % pair for pair in [(b"1", b"2"), (b"1", b"-1"), (b"NaN", b"0")]),
        b'{"sent_ms":1%b,"watermark_ms":0}' % (b"0" * 400),
        *(b'{"sent_ms":1,"watermark_ms":0,"changes":%b}' % item for item in (b"[]", b'{"a":1}', b'{"a":"0"}', b"null")),
    ],
    ids=lambda text: repr(text[-24:]),
)
def test_a_malformed_event_is_refused_and_not_skipped(text):
    with pytest.raises(ValueError, match="an event is malformed"):
        EventParser(is_chunked=False).feed(b"data: %b\n\n" % text)


@pytest.mark.parametrize(
    ("is_chunked", "data", "error"),
    [
        (False, bytes(LINE_BYTES_MAX + 1), ValueError),
        (True, b"1" * 300, ValueError),
        (True, b"-1\r\n", ValueError),
        (True, b"1\r\nab\r\n1\r\n", ValueError),
        (True, chunked(FIRST, b""), EOFError),
    ],
    ids=["line", "size", "sign", "overrun", "end"],
)
def test_the_parser_holds_no_endless_line_and_notices_the_end(is_chunked, data, error):
    with pytest.raises(error):
        EventParser(is_chunked=is_chunked).feed(data)


@pytest.mark.parametrize(
    "prefixes",
    [[b""], [b"a b+&=", b"a b+&=c", b"\xff"], [b"\xff" * 20_000], [b"shop.f%d(" % number for number in range(1000)]],
    ids=["all", "odd", "long", "many"],
)
def test_any_prefixes_fit_into_a_query_that_covers_them(prefixes):
    query = query_of(prefixes)
    asked = tuple(text.encode("latin-1") for _, text in parse_qsl(query, keep_blank_values=True, encoding="latin-1"))
    assert len(query) <= QUERY_BYTES_MAX
    assert len(asked) <= PREFIXES_MAX
    assert all(prefix.startswith(asked) for prefix in prefixes)
    assert min(map(len, asked)) >= min(6, *map(len, prefixes))


# --- the socket ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_poll", [True, False])
def test_reading_never_waits_and_notices_the_end(has_poll, monkeypatch):
    if not has_poll:
        monkeypatch.delattr("select.poll")
    ours, theirs = socket.socketpair()
    with theirs, contextlib.closing(Stream(ours, FIRST, 0, is_chunked=False)) as stream:
        assert [stream.read(), stream.read()] == [EVENTS[:1], []]
        theirs.sendall(CHANGE)
        assert stream.read() == EVENTS[1:]
        theirs.sendall(CHANGE)
        theirs.close()
        with pytest.raises(EOFError):
            stream.read()


def test_a_long_backlog_is_not_read(monkeypatch):
    monkeypatch.setattr("zephyr.client._near.stream.BACKLOG_BYTES_MAX", 1000)
    ours, theirs = socket.socketpair()
    with theirs, contextlib.closing(Stream(ours, b"", 0, is_chunked=False)) as stream:
        theirs.sendall(CHANGE * 20)
        with pytest.raises(EOFError):
            stream.read()


class Streamer:
    """Sends the same bytes to each connection, and leaves it open."""

    def __init__(self, response=HEAD + FIRST, tls=None):
        self.response, self.tls, self.requests, self.connections = response, tls, [], []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.listener.getsockname()[1]}"
        self.thread = threading.Thread(target=self.serve)
        self.thread.start()

    def serve(self):
        with contextlib.suppress(OSError):
            while connection := self.listener.accept()[0]:
                with contextlib.suppress(OSError):
                    connection.settimeout(WAIT_MAX_S)
                    connection = self.tls.wrap_socket(connection, server_side=True) if self.tls else connection
                    self.connections.append(connection)
                    self.requests.append(connection.recv(65536).decode())
                    connection.sendall(self.response)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.thread.join()
        for sock in (self.listener, *self.connections):
            sock.close()


@pytest.fixture
def streamer():
    with contextlib.ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(contextlib.closing(Streamer(*arguments, **options)))


def dial(client):
    """Open a client's stream, close it, and return its first events."""
    stream, events = client._operations.near_cache()._dial([b"a:"], Leash())
    stream.close()
    return events


def test_the_request_has_the_clients_path_token_and_database_and_takes_no_proxy(streamer, monkeypatch):
    server = streamer(HEAD.replace(b"\r\n\r\n", b"\r\nTransfer-Encoding: chunked\r\n\r\n") + chunked(BODY))
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    assert dial(Client(f"{server.url}/cache", token="secret", database=3)) == EVENTS  # noqa: S106
    assert server.requests[0].startswith("GET /cache/changes?prefix=a%3A&database=3 HTTP/1.1\r\n")
    assert "\r\nAuthorization: Bearer secret\r\n" in server.requests[0]


def test_without_shuffle_the_first_url_that_answers_has_the_stream_and_requests_are_not_rerouted(streamer):
    servers = [streamer(b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n"), streamer(), streamer()]
    client = Client([f"127.0.0.1:{free_port()}", *(server.url for server in servers)], shuffle=False)
    for _ in range(5):
        dial(client)
    assert [len(server.requests) for server in servers] == [5, 5, 0]
    assert not any(address.has_failed for address in client._operations.nodes.table.view().addresses)


def test_with_shuffle_streams_spread_over_the_nodes(streamer):
    servers = [streamer(), streamer()]
    client = Client([server.url for server in servers])
    for _ in itertools.takewhile(lambda _: not all(server.requests for server in servers), range(64)):
        dial(client)
    assert all(server.requests for server in servers)


def test_a_redirect_moves_the_stream_of_a_client_without_urls(streamer, monkeypatch):
    own, other = streamer(), streamer()
    monkeypatch.setenv("ZEPHYR_URL", own.url)
    clients = Client(), Client(own.url, database=1)
    with redirect(other.url):
        list(map(dial, clients))
    assert [["database" in request for request in server.requests] for server in (own, other)] == [[True], [False]]


@pytest.mark.parametrize(
    ("status", "body", "reason", "is_lasting"),
    [
        (409, {"detail": "the quorums are weak"}, "the quorums are weak", True),
        (401, {"detail": "no token"}, "no token", True),
        (200, b"<html>", "no stream", True),
        (503, {"detail": "starting"}, "starting", False),
        (None, b"", "closed", False),
    ],
)
def test_a_refusal_is_explained(status, body, reason, is_lasting):
    with contextlib.closing(StandIn()) as node:
        node.will_answer(status, body)
        with pytest.raises(NoStreamError, match=f"^{node.url}: .*{reason}") as caught:
            dial(Client(node.url.replace("//", "//user:password@")))
    assert caught.value.is_lasting == is_lasting


def test_a_head_without_an_event_is_no_stream(streamer, monkeypatch):
    monkeypatch.setattr("zephyr.client._near.stream.monotonic_s", itertools.count().__next__)
    with pytest.raises(NoStreamError, match="buffering"):
        dial(Client(streamer(HEAD).url))


def test_a_token_is_sent_only_to_a_verified_server(streamer, tmp_path):
    tls, ca = server_tls(tmp_path, "other.test")
    server = streamer(tls=tls)
    with pytest.raises(NoStreamError, match="certificate"):
        dial(Client(server.url, ca=ca, token="secret"))  # noqa: S106
    assert server.requests == []


@pytest.mark.parametrize("response", [HEAD + FIRST, HEAD, b""], ids=["open", "no event", "no head"])
@pytest.mark.parametrize("end", ["close", "collection"])
def test_a_client_leaves_no_socket_and_no_thread(streamer, response, end):
    server = streamer(response)
    client = Client(server.url, near=[""])
    client._operations.near.find_key(b"k")
    block_until(lambda: server.requests)
    if end == "close":
        client.close()
    else:
        server.connections[0].sendall((HEAD + FIRST).removeprefix(response))
        del client
        gc.collect(0)
    with contextlib.suppress(ConnectionResetError):
        assert server.connections[0].recv(1) == b""
    block_until(lambda: all(thread.name != "zephyr-near" for thread in threading.enumerate()))


# --- an application's session -------------------------------------------------------------------------


@pytest.mark.parametrize("trust", ["context", "nobody", "ca"])
async def test_the_stream_has_the_tls_settings_and_headers_of_a_session(streamer, tmp_path, trust):
    tls, ca = server_tls(tmp_path)
    server = streamer(tls=tls)
    context = ssl.create_default_context(cafile=ca) if trust == "context" else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    connector = aiohttp.TCPConnector(ssl=trust != "nobody" and context)
    headers = {"authorization": "Bearer secret", "accept-encoding": "gzip"}
    async with aiohttp.ClientSession(connector=connector, headers=headers) as session:
        assert dial(AsyncClient(server.url, session=session, ca=ca if trust == "ca" else None)) == EVENTS[:1]
    assert "\r\nAuthorization: Bearer secret\r\n" in server.requests[0]
    assert "gzip" not in server.requests[0]


@pytest.mark.smoke
async def test_a_session_that_verifies_servers_makes_the_stream_do_so(streamer, tmp_path):
    server = streamer(tls=server_tls(tmp_path)[0])
    async with aiohttp.ClientSession() as session:
        with pytest.raises(NoStreamError, match="certificate"):
            dial(AsyncClient(server.url, session=session))


@pytest.mark.parametrize("way", ["proxy", "environment", "connector", "fingerprint"])
async def test_the_stream_takes_no_way_that_a_sessions_requests_avoid(streamer, monkeypatch, tmp_path, way):
    server, proxy = streamer(), f"http://127.0.0.1:{free_port()}"
    monkeypatch.setenv("http_proxy", proxy)
    monkeypatch.setenv("no_proxy", "other.test")
    options = {
        "proxy": lambda: {"proxy": proxy},
        "environment": lambda: {"trust_env": True},
        "connector": lambda: {"connector": aiohttp.UnixConnector(str(tmp_path / "socket"))},
        "fingerprint": lambda: {"connector": aiohttp.TCPConnector(ssl=aiohttp.Fingerprint(bytes(32)))},
    }[way]()
    async with aiohttp.ClientSession(**options) as session:
        client = AsyncClient(server.url, session=session)
        with pytest.raises(NoStreamError, match="the session"):
            dial(client)
        assert server.requests == []
        if way == "environment":
            monkeypatch.setenv("no_proxy", "127.0.0.1")
            assert dial(client) == EVENTS[:1]
