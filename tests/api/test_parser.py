"""The HTTP parser alone: odd but legal requests, and input that must not cost more than its size."""

import tracemalloc

import pytest

from zephyr.api.http.parser import HttpParser, HttpRequest

UPGRADE = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"


def parsed(data: bytes) -> list[HttpRequest]:
    parser = HttpParser(32 << 10, 128)
    parser.feed(data)
    return list(parser.requests)


def put(headers: bytes, body: bytes = b"") -> bytes:
    return b"PUT /kv/a HTTP/1.1\r\nHost: h\r\n%b\r\n%b" % (headers, body)


@pytest.mark.parametrize(
    ("name", "value"),
    [("Transfer-Encoding", "chunked"), ("Content-Encoding", "gzip"), ("Expect", "100-continue"), ("Origin", "a\xa0")],
)
def test_blanks_around_a_header_value_are_not_part_of_it(name, value):
    (request,) = parsed(put(f"{name}: \t{value}  \r\n".encode("latin-1")))
    assert request.headers[name] == value


@pytest.mark.parametrize("offer", [b"", UPGRADE], ids=["plain", "upgrade"])
@pytest.mark.parametrize("body", [b"", b"abc"])
@pytest.mark.parametrize("form", [b"%d ", b"0%d", b"0" * 5000 + b"%d"], ids=["blank", "zero", "zeros"])
def test_every_spelling_of_a_length_is_the_same_number(form, body, offer):
    (request,) = parsed(put(offer + b"Content-Length: %b\r\n" % (form % len(body)), body))
    assert (request.is_whole, request.take_body()) == (True, body)
    assert request.length == len(body)


def test_http_1_0_with_a_transfer_coding_closes_its_connection():
    head = b"PUT /kv/a HTTP/1.0\r\nConnection: keep-alive\r\n"
    assert parsed(head + b"\r\n")[0].is_kept_alive
    assert not parsed(head + b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n")[0].is_kept_alive


def test_a_long_pipeline_may_offer_an_upgrade_in_each_request():
    requests = parsed(put(UPGRADE + b"Content-Length: 1\r\n", b"v") * 2000)
    assert [request.take_body() for request in requests] == [b"v"] * 2000


@pytest.mark.parametrize("coding", [b"gzip", b"chunked, gzip", b"\xff", b""])
def test_an_upgrade_offer_does_not_change_how_a_bad_transfer_coding_ends(coding):
    header = b"Transfer-Encoding: %b\r\n" % coding
    (plain,), (offered,) = parsed(put(header)), parsed(put(UPGRADE + header))
    assert (offered.is_whole, str(offered.error)) == (plain.is_whole, str(plain.error))


def test_a_body_in_tiny_chunks_takes_little_more_memory_than_its_bytes():
    data = put(b"Transfer-Encoding: chunked\r\n", b"2\r\nab\r\n" * 20_000 + b"0\r\n\r\n")
    tracemalloc.start()
    try:
        body = parsed(data)[0].take_body()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert body == b"ab" * 20_000
    assert peak_bytes < 10 * len(body)
