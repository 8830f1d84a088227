"""Gossip's streams on loopback, between nodes and with programs that misbehave."""

import asyncio
import errno
import random
import socket
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.gossip.loopback_nodes import (
    ACK,
    PING,
    Listener,
    Names,
    Node,
    connect_raw,
    dripping,
    framed,
    large_sync,
    never,
    padding,
    pair,
    polled,
    rest,
    running,
)
from tests.support.waiting import WAIT_MAX_S
from zephyr.config import parse_address
from zephyr.gossip import streams
from zephyr.gossip.codec import encode_message
from zephyr.gossip.endpoint import GossipHost
from zephyr.gossip.envelope import STREAM_BYTES_MAX, Envelope
from zephyr.protocol.events import (
    Event,
    OpenStream,
    ReplyStream,
    StreamFailed,
    StreamReplied,
)


@pytest.mark.smoke
async def test_a_stream_carries_a_request_and_its_reply():
    async with pair() as (one, two):
        two.answer = lambda _event: (encode_message(large_sync()),)
        one.ask(two.address, large_sync(2), stream_id=77)
        await polled(lambda: one.events)
        (asked,), (answered,) = two.events, one.events
        assert asked.packet.sender == "n1"
        assert asked.packet.messages == (large_sync(2),)
        assert isinstance(answered, StreamReplied)
        assert answered.stream_id == 77
        assert answered.packet.sender == "n2"
        assert answered.packet.messages == (large_sync(),)
        assert one.counters.messages == {("sync", "sent"): 1, ("sync", "received"): 1}
        assert one.counters.packets == {("tcp", "sent"): 1, ("tcp", "received"): 1}
        assert one.counters.streams == {"opened": 1, "answered": 1}
        assert two.counters.streams == {"served": 1}
        await polled(lambda: not one.transport._endpoint.tasks and not two.transport._endpoint.tasks)


async def test_a_reply_may_come_later_and_once():
    async with pair() as (one, two):
        one.ask(two.address, PING)
        await polled(lambda: two.events)
        reply = ReplyStream(two.events[0].stream_id, (encode_message(ACK),))
        two.transport.execute(reply)
        two.transport.execute(reply)
        await polled(lambda: one.events)
        assert one.events[0].packet.messages == (ACK,)
        await polled(lambda: not two.transport._server._served)
        two.transport.execute(reply)
        assert two.counters.packets["tcp", "sent"] == 1


async def test_a_port_where_nobody_listens_refuses():
    node = Node("n1")
    async with running(node):
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port = free.getsockname()[1]
            node.ask(f"127.0.0.1:{port}", PING)
            assert await node.failure() == f"127.0.0.1:{port} refused the connection"


async def test_a_peer_that_accepts_and_never_answers_is_silent():
    node = Node("n1")
    async with Listener(never) as other, running(node):
        node.ask(other.address, PING, timeout_s=0.05)
        assert await node.failure() == f"{other.address} is silent: no answer within 0.05 s"
        assert node.counters.streams["late"] == 1


async def test_a_peer_that_answers_one_byte_at_a_time_is_silent_too():
    node = Node("n1")
    async with Listener(dripping) as other, running(node):
        node.ask(other.address, PING, timeout_s=0.05)
        assert await node.failure() == f"{other.address} is silent: no answer within 0.05 s"


async def test_a_peer_that_closes_without_an_answer_has_its_own_error():
    async def close(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(4)

    node = Node("n1")
    async with Listener(close) as other, running(node):
        node.ask(other.address, PING)
        assert await node.failure() == f"{other.address} closed the connection without a reply"


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        (framed(b"garbage that is no packet at all"), "malformed"),
        (framed(b""), "truncated"),
        (b"\0\0\1\0abc", "truncated"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "oversized"),
        (framed(b"twice") * 2, "malformed"),
    ],
)
async def test_an_answer_that_is_none_is_not_authentic(answer, cause):
    async def garble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(4)
        writer.write(answer)

    node = Node("n1")
    async with Listener(garble) as other, running(node):
        node.ask(other.address, PING)
        reason = await node.failure()
        assert reason.startswith(f"the reply of {other.address} is not authentic: {cause}")
        assert node.counters.drops == {cause: 1}


async def test_an_answer_of_another_cluster_is_not_authentic():
    one, two = Node("n1"), Node("n2")
    stranger = Envelope("other", "n2", None, random.Random(1).randbytes)
    async with running(one, two):
        own = two.transport._endpoint.envelope
        two.transport._endpoint.envelope = SimpleNamespace(
            open_stream=own.open_stream, seal_stream=stranger.seal_stream
        )
        two.answer = lambda _event: (encode_message(ACK),)
        one.ask(two.address, PING)
        assert "is not authentic: foreign-cluster" in await one.failure()


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("nonsense", "nonsense cannot be reached: expected HOST:PORT"),
        ("nowhere:1", "nowhere:1 cannot be reached: no address of nowhere"),
    ],
)
async def test_an_address_that_leads_nowhere_is_a_failure(address, reason):
    node = Node("n1", resolver=Names())
    async with running(node):
        node.ask(address, PING)
        assert await node.failure() == reason


async def test_a_stream_tries_all_addresses_of_a_name():
    one, two = Node("n1", resolver=Names(there=["::1", "127.0.0.9", "127.0.0.1"])), Node("n2")
    two.answer = lambda _event: (encode_message(ACK),)
    async with running(one, two):
        one.ask(f"there:{parse_address(two.address)[1]}", PING)
        await polled(lambda: one.events)
        assert isinstance(one.events[0], StreamReplied)


async def test_own_streams_are_bounded(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_OPEN_MAX", 2)
    async with pair() as (one, two):
        for number in range(3):
            one.ask(two.address, PING, stream_id=number)
        assert one.events == []
        await polled(lambda: one.events)
        assert one.events == [StreamFailed(2, "2 streams are open, which is the limit")]
        await polled(lambda: len(two.events) == 2)
        for event in two.events:
            two.transport.execute(ReplyStream(event.stream_id, (encode_message(ACK),)))
        await polled(lambda: len(one.events) == 3)
        assert {event.stream_id for event in one.events[1:]} == {0, 1}


async def test_the_end_of_a_stream_makes_room_for_the_next_before_it_is_dispatched(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_OPEN_MAX", 1)
    async with pair() as (one, two):
        two.answer = lambda _event: (encode_message(ACK),)

        def dispatch(event: Event) -> None:
            one.events.append(event)
            if len(one.events) < 5:
                one.ask(two.address, PING)

        one.transport._endpoint.host = GossipHost(dispatch, lambda: 1)
        one.ask(two.address, PING)
        await polled(lambda: len(one.events) == 5)
        assert all(isinstance(event, StreamReplied) for event in one.events)


async def test_a_request_that_is_too_long_is_a_failure_and_counted():
    async with pair() as (one, two):
        one.transport.execute(OpenStream(1, two.address, (padding(STREAM_BYTES_MAX),), WAIT_MAX_S))
        assert "longer than a stream may carry" in await one.failure()
        assert one.counters.send_errors == {"oversized": 1}


async def test_a_reply_that_is_too_long_is_counted_and_the_stream_closed():
    async with pair() as (one, two):
        two.answer = lambda _event: (padding(STREAM_BYTES_MAX),)
        one.ask(two.address, PING)
        assert await one.failure() == f"{two.address} closed the connection without a reply"
        assert two.counters.send_errors == {"oversized": 1}


@pytest.mark.parametrize(
    ("request_", "cause"),
    [
        (framed(b"garbage that is no packet at all"), "malformed"),
        (framed(b""), "truncated"),
        (b"\0\0\0\x09abc", "truncated"),
        (b"\0", "truncated"),
        ((STREAM_BYTES_MAX + 1).to_bytes(4, "big"), "oversized"),
        (b"GET / HTTP/1.1\r\n\r\n", "oversized"),
        (framed(b"twice") * 2, "malformed"),
    ],
)
async def test_a_client_without_an_authentic_frame_gets_no_reply(request_, cause):
    node = Node("n2")
    async with running(node):
        reader, writer = await connect_raw(node.address)
        writer.write(request_)
        writer.write_eof()
        assert await rest(reader) == b""
        writer.close()
        assert node.counters.drops == {cause: 1}
        assert node.events == []
        assert not node.counters.packets["tcp", "sent"]


async def test_a_connection_that_says_nothing_and_ends_is_no_bad_frame():
    node = Node("n2")
    async with running(node):
        reader, writer = await connect_raw(node.address)
        writer.close()
        assert await rest(reader) == b""
        await polled(lambda: node.transport._server._served_id and not node.transport._server._served)
        assert not node.counters.drops


async def test_a_request_that_drips_is_cut_in_time(monkeypatch):
    monkeypatch.setattr(streams, "REQUEST_TIMEOUT_S", 0.05)
    node = Node("n2")
    async with running(node):
        reader, writer = await connect_raw(node.address)
        drip = asyncio.create_task(dripping(reader, writer))
        assert await rest(reader) == b""
        drip.cancel()
        await asyncio.gather(drip, return_exceptions=True)
        writer.close()
        assert node.counters.streams["late"] == 1
        await polled(lambda: not node.transport._server._served)


async def test_a_request_without_a_reply_is_closed_in_time(monkeypatch):
    monkeypatch.setattr(streams, "REPLY_TIMEOUT_S", 0.05)
    async with pair() as (one, two):
        one.ask(two.address, PING)
        assert await one.failure() == f"{two.address} closed the connection without a reply"
        assert two.counters.streams == {"served": 1, "late": 1}


async def test_a_reply_that_is_not_read_is_cut_in_time(monkeypatch):
    monkeypatch.setattr(streams, "REPLY_TIMEOUT_S", 0.05)
    one, two = Node("n1"), Node("n2")
    two.answer = lambda _event: (padding(STREAM_BYTES_MAX - 1000),)
    async with running(one, two):
        with socket.socket() as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            two.transport._server._acceptor.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
            sock.connect(parse_address(two.address))
            sock.sendall(framed(one.envelope.seal_stream([encode_message(PING)], 1)))
            await polled(lambda: two.counters.streams["late"] and not two.transport._server._served)


async def test_when_too_many_streams_are_served_the_one_that_owes_its_request_longest_makes_room(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_SERVED_MAX", 2)
    async with pair() as (one, two):
        idle = [await connect_raw(two.address) for _ in range(2)]
        await polled(lambda: len(two.transport._server._served) == 2)
        two.answer = lambda _event: (encode_message(ACK),)
        one.ask(two.address, PING)
        await polled(lambda: one.events)
        assert isinstance(one.events[0], StreamReplied)
        assert await rest(idle[0][0]) == b""
        assert not idle[1][0].at_eof()
        assert two.counters.streams == {"refused": 1, "served": 1}
        for _reader, writer in idle:
            writer.close()


async def test_streams_that_wait_for_their_reply_make_room_for_nobody(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_SERVED_MAX", 2)
    async with pair() as (one, two):
        for number in range(2):
            one.ask(two.address, PING, stream_id=number)
        await polled(lambda: len(two.events) == 2)
        reader, writer = await connect_raw(two.address)
        assert await rest(reader) == b""
        writer.close()
        assert two.counters.streams == {"refused": 1, "served": 2}
        for event in two.events:
            two.transport.execute(ReplyStream(event.stream_id, (encode_message(ACK),)))
        await polled(lambda: len(one.events) == 2)
        assert all(isinstance(event, StreamReplied) for event in one.events)


async def test_a_flood_of_connections_is_bounded_at_every_moment(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_SERVED_MAX", 4)
    node = Node("n2")
    async with running(node):
        flood = [await connect_raw(node.address) for _ in range(40)]
        await polled(lambda: node.transport._server._served_id == 40)
        assert len(node.transport._server._served) == 4
        await polled(lambda: len(node.transport._endpoint.tasks) == 4)
        for _reader, writer in flood:
            writer.close()
        await polled(lambda: not node.transport._server._served)


async def test_without_file_descriptors_accepting_rests_and_goes_on(monkeypatch):
    class Exhausted:
        def __init__(self, listener: socket.socket) -> None:
            self.listener = listener
            self.errors = [errno.EMFILE, errno.ECONNABORTED]

        def accept(self) -> Any:
            if self.errors:
                raise OSError(self.errors.pop(), "no")
            return self.listener.accept()

        def __getattr__(self, name: str) -> Any:
            return getattr(self.listener, name)

    monkeypatch.setattr("zephyr.system.accept.ACCEPT_RETRY_S", 0.01)
    async with pair() as (one, two):
        exhausted = Exhausted(two.transport._server._acceptor.socket)
        two.transport._server._acceptor.socket = exhausted
        two.answer = lambda _event: (encode_message(ACK),)
        one.ask(two.address, PING)
        await polled(lambda: one.events)
        assert isinstance(one.events[0], StreamReplied)
        assert exhausted.errors == []
