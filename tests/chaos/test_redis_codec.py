"""The client codec against replies that are written out by hand."""

import asyncio
import io

import pytest

from zephyr.chaos.redis_codec import ErrorReply, ReplyTypes, decode_reply, encode_pipeline, read_frame, receive_frame

NESTED = b"*9\r\n+OK\r\n-ERR no\r\n$-1\r\n*-1\r\n_\r\n,1.5\r\n%1\r\n$0\r\n\r\n:-1\r\n~0\r\n>1\r\n$4\r\na\r\nb\r\n"


def test_commands_are_arrays_of_bulk_strings():
    assert encode_pipeline([[b"GET", b""], [b"\r\n"]]) == b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n*1\r\n$2\r\n\r\n\r\n"


def test_replies_become_the_chosen_types():
    plain = decode_reply(NESTED)
    assert plain == ["OK", "ERR no", None, None, None, b"1.5", {b"": -1}, [], [b"a\r\nb"]]
    assert (type(plain[0]), type(plain[1])) == (str, ErrorReply)
    exact = decode_reply(NESTED, ReplyTypes(map=list, set=tuple, keeps_lines=True))
    assert exact == ["+OK", "-ERR no", "$-1", "*-1", "_", ",1.5", [b"", -1], (), [b"a\r\nb"]]


async def test_a_frame_ends_where_the_next_reply_begins():
    reader = asyncio.StreamReader()
    reader.feed_data(NESTED * 2)
    assert await receive_frame(reader) == read_frame(io.BytesIO(NESTED * 2)) == NESTED


def test_a_reply_that_is_cut_off_or_of_no_known_type_is_an_error():
    for size in range(len(NESTED)):
        with pytest.raises(EOFError):
            decode_reply(NESTED[:size])
    with pytest.raises(ValueError, match="not a reply"):
        decode_reply(b"HTTP/1.1 400\r\n")
