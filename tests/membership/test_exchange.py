"""How nodes exchange the ring's record."""

import pytest

from zephyr.membership.exchange import CALL_TIMEOUT_S, CALLS_MAX, RingRecordExchange
from zephyr.protocol.calls import Calls
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import NO_RING, Instant
from zephyr.protocol.operations.cluster import RingText
from zephyr.protocol.peer import Operation, Status
from zephyr.ring.record import Place, ReplicationConfig, first_record

NOW = Instant(1.0, 1000)
RING = first_record(1000, [Place("n1", 1.0, "", 0)], ReplicationConfig(3, 64), "n1", "begin")
NEXT = RING.next("n1", "a change")


def new_exchange() -> RingRecordExchange:
    return RingRecordExchange(Calls(), lambda *_: None)


def test_a_peer_is_asked_once_it_is_connected_and_its_record_is_taken():
    exchange = new_exchange()
    exchange.ask("n2")
    exchange.ask("n2")
    assert exchange.is_asking
    [call] = exchange.poll({"n2": True}, NOW)
    assert (call.node_id, call.operation, call.arguments) == ("n2", Operation.RING, ())
    assert call.deadline_s == NOW.monotonic_s + CALL_TIMEOUT_S
    exchange.ask("n2")
    assert exchange.poll({"n2": True}, NOW) == [], "it is being asked"
    assert exchange.on_answered(PeerAnswered(call.call_id, Status.OK, (RING.text,))) == RING
    assert not exchange.is_asking


def test_a_peer_that_cannot_be_reached_is_not_waited_for():
    exchange = new_exchange()
    exchange.ask("n2")
    assert exchange.poll({"n2": False}, NOW) == []
    assert not exchange.is_asking
    exchange.ask("n3")
    [call] = exchange.poll({"n3": True}, NOW)
    exchange.on_answered(PeerAnswered(call.call_id))
    assert not exchange.is_asking


def test_a_peer_that_is_silent_is_given_up():
    exchange = new_exchange()
    exchange.ask("n2")
    exchange.poll({"n2": True}, NOW)
    exchange.poll({"n2": True}, Instant(NOW.monotonic_s + CALL_TIMEOUT_S, 3000))
    assert not exchange.is_asking


def test_only_so_many_peers_are_asked_at_once():
    exchange, connected = new_exchange(), {f"n{number}": True for number in range(CALLS_MAX + 3)}
    for node_id in connected:
        exchange.ask(node_id)
    calls = exchange.poll(connected, NOW)
    assert len(calls) == CALLS_MAX
    for call in calls:
        exchange.on_answered(PeerAnswered(call.call_id))
    assert len(exchange.poll(connected, NOW)) == 3


@pytest.mark.parametrize(
    ("status", "payload"),
    [(Status.OK, ()), (Status.OK, (b"{}",)), (Status.OK, ("text",)), (Status.OVERLOADED, (RING.text,))],
)
def test_an_answer_without_a_record_returns_none(status, payload):
    exchange = new_exchange()
    exchange.ask("n2")
    [call] = exchange.poll({"n2": True}, NOW)
    assert exchange.on_answered(PeerAnswered(call.call_id, status, payload)) is None
    assert not exchange.is_asking


def test_a_record_that_nobody_asked_for_is_not_taken():
    assert new_exchange().on_answered(PeerAnswered(99, Status.OK, (RING.text,))) is None


def test_a_caller_with_an_older_ring_receives_the_newer_record():
    exchange = new_exchange()
    assert exchange.serve(RingText(), NO_RING, RING) == (RingText(RING.text), None)
    assert exchange.serve(RingText(), RING.version, RING) == (RingText(), None)
    assert exchange.serve(RingText(), NEXT.version, RING) == (RingText(), None)
    assert exchange.serve(RingText(), NO_RING, None) == (RingText(), None)


def test_a_caller_that_made_a_record_sends_it():
    [call] = new_exchange().tell(NEXT, ["n2"], NOW)
    assert call.arguments == (NEXT.text,)
    assert new_exchange().serve(RingText.decode(call.arguments), RING.version, RING) == (RingText(), NEXT)
    assert new_exchange().serve(RingText(b"garbage"), RING.version, RING)[0][0] == Status.BAD_REQUEST
