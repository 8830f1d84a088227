"""Messages from peers whose fields have the right types, but values that cannot be true."""

import pytest

from tests.support.replication.replicas import (
    RING_ONE,
    StoreNode,
    acknowledged,
    at,
    build,
    completed,
    found,
    record_at,
    sends,
)
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.model import Failure, ReadRequest, UpdateRequest, WriteRequest
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.repair import RangePage
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.pages import SlotPart, pack_page
from zephyr.protocol.peer import Status
from zephyr.replication.repair.transfer import Transfer
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_ZERO, record_version
from zephyr.updates.codec import encode_update


def test_a_reply_with_a_truncated_mark_does_not_count():
    coordinator = build("n1", "n2")
    coordinator.replica.repair(b"key", record_at(0), at(0))
    [call] = sends(coordinator.begin(ReadRequest(b"key", "all"), at(1)).effects)
    outcome = completed(coordinator.replied(call.call_id, OK, found(None, mark=b"\xff"), at(1)))
    assert outcome.failure is Failure.UNAVAILABLE
    assert "malformed" in outcome.detail


def test_a_write_that_an_owner_refuses_for_no_newer_version_is_not_acknowledged():
    coordinator = build("n1", "n2")
    [call] = sends(coordinator.begin(WriteRequest(b"key", b"value", quorum="all"), at(1)).effects)
    refusal = acknowledged(applied=False, newest=record_version(call.arguments[1]))
    outcome = completed(coordinator.replied(call.call_id, OK, refusal, at(1)))
    assert outcome.failure is Failure.UNKNOWN
    assert "malformed" in outcome.detail


def test_a_forwarded_ttl_that_no_record_can_hold_is_refused():
    update = encode_update(UpdateRequest(b"key", "put", ttl_ms=1 << 48), 1)
    assert build("n1").serve(*call_of(update), RING_ONE, at(1)).status == Status.BAD_REQUEST


@pytest.mark.parametrize("version", [record_version(record_at(3600)), VERSION_ZERO], ids=["ahead", "zero"])
def test_a_full_node_keeps_no_ghost_of_a_listed_version_that_it_would_refuse(version):
    side, slot = StoreNode("n1", memory=1 << 20), key_slot(b"key")
    for number in range(300):
        side.put(b"%d" % number, bytes(4000))
    transfer = Transfer(side.transfers, lambda _: True, is_needed=version == VERSION_ZERO)
    transfer.slots[slot] = None
    transfer.request(b"")
    page = RangePage(pack_page([SlotPart(slot, {b"key": version})]), 1, RING_ONE)
    assert transfer.take(PeerAnswered(1, OK, page.encode()), at(1))
    assert side.store.ghost(slot, b"key") is None
    side.put(b"key", b"still writable", 2)
