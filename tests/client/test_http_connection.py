"""The HTTP connection of `Client`: responses as nodes and proxies frame them, cut into pieces at every place."""

import http.client
import io
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zephyr.client._io.http import HEAD_BYTES_MAX, JOINED_BYTES_MAX, LINE_BYTES_MAX, Connection, ProtocolError

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
# The response, and whether the connection can carry another request.
COMPLETE = {
    "length": (OK + b'Content-Length: 5\r\nETag:  "a:b"\t\r\n\r\na\r\n\r\n', True),
    "empty": (OK + b"content-length: 0\r\n\r\n", True),
    "no content": (b"HTTP/1.1 204 No Content\r\n\r\n", True),
    "not modified": (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n", True),
    "no reason": (b"HTTP/1.1 404\r\nContent-Length: 1\r\n\r\na", True),
    "chunks": (CHUNKED + b"2\r\nab\r\nA;name=1\r\n0123\r\n6789\r\n0\r\n\r\n", True),
    "trailer": (CHUNKED + b"1\r\na\r\n0\r\nExpires: never\r\n\r\n", True),
    "interim": (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 1\r\n\r\na", True),
    "bare line feeds": (b"HTTP/1.1 200 OK\nContent-Length: 1\n\na", True),
    "closes": (OK + b"Connection: Close\r\nContent-Length: 1\r\n\r\na", False),
    "old": (b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\na", False),
    "old, kept alive": (b"HTTP/1.0 200 OK\r\nConnection: Keep-Alive\r\nContent-Length: 1\r\n\r\na", True),
}
UNTIL_CLOSED = (OK + b"\r\nall the rest", False)


def receiving(*pieces):
    """Return a connection that gets these pieces, and then the end of the stream."""
    pieces = filter(None, pieces)
    return Connection(SimpleNamespace(recv=lambda _: next(pieces, b"")))


def read(*pieces, method="GET"):
    connection = receiving(*pieces)
    return (*connection.read_head(method), connection.read_body(), connection.is_reusable())


def read_by_standard_library(data):
    response = http.client.HTTPResponse(SimpleNamespace(makefile=lambda _: io.BytesIO(data)))
    response.begin()
    return response.status, {name.lower(): text.strip() for name, text in response.getheaders()}, response.read()


@pytest.mark.parametrize(("data", "is_reusable"), [*COMPLETE.values(), UNTIL_CLOSED], ids=[*COMPLETE, "until closed"])
def test_a_response_reads_as_in_the_standard_library_wherever_it_is_cut(data, is_reusable):
    expected = (*read_by_standard_library(data), is_reusable)
    assert read(*(bytes([byte]) for byte in data)) == expected
    for cut in range(len(data)):
        assert read(data[:cut], data[cut:]) == expected


@pytest.mark.parametrize("name", COMPLETE)
def test_a_response_that_ends_early_is_an_error_and_never_a_shorter_value(name):
    data, _ = COMPLETE[name]
    for length in range(len(data)):
        with pytest.raises(ProtocolError, match="was closed"):
            read(data[:length])


def test_a_repeated_header_is_one_list_and_a_length_may_be_repeated_but_not_contradicted():
    head = (
        OK + b"Cache-Control: private\r\nContent-Length: 1\r\ncache-control: max-age=5\r\nContent-Length: %b\r\n\r\na"
    )
    _, headers, body, _ = read(head % b"1")
    assert (headers["cache-control"], body) == ("private, max-age=5", b"a")
    for other in (b"0", b"11"):
        with pytest.raises(ProtocolError, match="length"):
            read(head % other)


def test_the_response_to_head_has_no_body_and_surplus_bytes_end_the_connection():
    assert read(OK + b"Content-Length: 5\r\n\r\n", method="HEAD")[2:] == (b"", True)
    assert read(OK + b"Content-Length: 1\r\n\r\naHTTP")[2:] == (b"a", False)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"-ERR unknown command\r\n", "not HTTP, but begins with b'-ERR"),
        (b"HTTP/2 200\r\n\r\n", "not HTTP/1.1"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", "not HTTP/1.1"),
        (b"HTTP/1.1 103 Early Hints\r\n\r\n" * 100, "only interim"),
        (OK + b"a: b\r\n" * HEAD_BYTES_MAX, "bytes of headers"),
        *((OK + b"Content-Length: %b\r\n\r\n" % text, "length") for text in (b"-1", b"1, 2", b"", b"9" * 5000)),
        (OK + b"Transfer-Encoding: gzip\r\n\r\n", "transfer coding"),
        *(
            (CHUNKED + text, "malformed chunk")
            for text in (b"-1\r\n", b"\r\n", b"1\r\nab\r\n", b"0\r\n" + b"a\r\n" * 999)
        ),
    ],
    ids=lambda value: repr(value[-24:]),
)
def test_a_malformed_response_is_explained(data, message):
    with pytest.raises(ProtocolError, match=message):
        read(data)


@given(
    st.sampled_from([data for data, _ in COMPLETE.values()]),
    st.integers(0, 90),
    st.integers(0, 3),
    st.binary(max_size=4),
)
def test_a_damaged_response_raises_nothing_but_oserror(data, at, removed, inserted):
    try:
        status, *_ = read(data[:at] + inserted + data[at + removed :])
    except ProtocolError:
        return
    assert 200 <= status <= 999


def test_a_line_of_a_stream_arrives_before_the_next_chunk_and_has_a_bound():
    connection = receiving(CHUNKED + b"3\r\na\nb\r\n", b"2\r\nc\n\r\n", b"fffffff\r\n" + bytes(LINE_BYTES_MAX + 1))
    connection.read_head("GET")
    lines = connection.read_lines()
    assert [next(lines), next(lines)] == [b"a\n", b"bc\n"]
    with pytest.raises(ProtocolError, match="a line has more"):
        next(lines)


@pytest.mark.parametrize(
    ("method", "headers", "body", "rest"),
    [
        ("GET", {"A": "é"}, None, b"A: \xc3\xa9\r\n\r\n"),
        ("POST", {}, None, b"Content-Length: 0\r\n\r\n"),
        ("PUT", {"content-length": "1"}, b"a", b"content-length: 1\r\n\r\na"),
        ("PUT", {}, bytes(JOINED_BYTES_MAX + 1), b"Content-Length: 65537\r\n\r\n" + bytes(65537)),
    ],
    ids=["no body", "empty", "own length", "large"],
)
def test_a_request_states_the_length_of_its_body_once(method, headers, body, rest):
    sent = []
    Connection(SimpleNamespace(sendall=sent.append)).send(method, "/kv/k", headers, body)
    assert b"".join(sent) == b"%b /kv/k HTTP/1.1\r\n%b" % (method.encode(), rest)
