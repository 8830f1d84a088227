"""How nodes exchange the ring's record."""

import pytest

from zephyr.membership.exchange import CALL_TIMEOUT_S, CALLS_MAX, Exchange
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import NO_RING, Instant
from zephyr.protocol.peer import Operation, Status
from zephyr.ring.record import ClusterShape, Place, first_record

NOW = Instant(1.0, 1000)
RING = first_record(1000, [Place("n1", 1.0, "", 0)], ClusterShape(3, 64), "n1", "begin")
NEXT = RING.next("n1", "a change")


def test_a_peer_is_asked_once_it_is_connected_and_its_record_is_taken():
    exchange = Exchange()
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
    exchange = Exchange()
    exchange.ask("n2")
    assert exchange.poll({"n2": False}, NOW) == []
    assert not exchange.is_asking
    exchange.ask("n3")
    [call] = exchange.poll({"n3": True}, NOW)
    exchange.on_answered(PeerAnswered(call.call_id))
    assert not exchange.is_asking


def test_a_peer_that_is_silent_is_given_up():
    exchange = Exchange()
    exchange.ask("n2")
    exchange.poll({"n2": True}, NOW)
    exchange.poll({"n2": True}, Instant(NOW.monotonic_s + CALL_TIMEOUT_S, 3000))
    assert not exchange.is_asking


def test_only_so_many_peers_are_asked_at_once():
    exchange, connected = Exchange(), {f"n{number}": True for number in range(CALLS_MAX + 3)}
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
    exchange = Exchange()
    exchange.ask("n2")
    [call] = exchange.poll({"n2": True}, NOW)
    assert exchange.on_answered(PeerAnswered(call.call_id, status, payload)) is None
    assert not exchange.is_asking


def test_a_record_that_nobody_asked_for_is_not_taken():
    assert Exchange().on_answered(PeerAnswered(99, Status.OK, (RING.text,))) is None


def test_a_caller_with_an_older_ring_receives_the_newer_record():
    exchange = Exchange()
    assert exchange.serve((), NO_RING, RING) == ((Status.OK, (RING.text,)), None)
    assert exchange.serve((), RING.version, RING) == ((Status.OK, ()), None)
    assert exchange.serve((), NEXT.version, RING) == ((Status.OK, ()), None)
    assert exchange.serve((), NO_RING, None) == ((Status.OK, ()), None)


def test_a_caller_that_made_a_record_sends_it():
    [call] = Exchange().tell(NEXT, ["n2"], NOW)
    assert call.arguments == (NEXT.text,)
    assert Exchange().serve(call.arguments, RING.version, RING) == ((Status.OK, ()), NEXT)
    assert Exchange().serve((b"garbage",), RING.version, RING)[0][0] == Status.BAD_REQUEST
