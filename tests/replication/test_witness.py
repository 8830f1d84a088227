"""A witness never says that an offer is fenced if it has accepted it, or could still accept it."""

from itertools import product

import pytest

from tests.support.scripted_peers import FIRST_ID, SECOND_ID, ScriptedPeers, ballot_at, offer, write_at
from zephyr.chaos.explore.cases import LARGE_STARTS
from zephyr.chaos.explore.nodes import BEGIN_S, KEY, RING_VERSION, SETTINGS, News, instant
from zephyr.protocol.model import NO_RING
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import ReadRecord, WriteRecord
from zephyr.protocol.operations.updates import AcceptWithReceipts, Fence
from zephyr.protocol.peer import Status
from zephyr.replication.paxos.forward_ids import ID_BYTES, SERIES_AT, ForwardIds
from zephyr.replication.paxos.queue import QUEUED_UPDATES_MAX
from zephyr.replication.paxos.receipts import FENCED, SERIES_MAX, ReceiptTable
from zephyr.resources.ledger import MemoryLedger
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO, pack_record

NOW, LATER = instant(BEGIN_S), instant(BEGIN_S + 60)
BALLOT = ballot_at(0)
RECORD = pack_record(BALLOT, b"11")
RECEIPT = FIRST_ID + b"\0\5reply"
ACCEPT = AcceptWithReceipts(KEY, RECORD, b"", b"", RECEIPT)
VOTE = (b"reply", BALLOT, RING_VERSION)


def fence(peers, forward_id=FIRST_ID):
    said = peers.call(Fence(forward_id))
    return "fenced" if said.is_fenced else (said.reply, said.ballot, said.voted_by) if said.ballot else "cannot tell"


def test_no_order_of_accepts_fences_and_forgetting_both_accepts_and_fences_an_offer():
    for steps in product(("accept", "fence", "forget"), repeat=3):
        peers, said = ScriptedPeers("n2"), []
        for step in steps:
            if step == "forget":
                peers.feed("forget")
            elif step == "fence":
                said.append(fence(peers))
            else:
                peers.call(ACCEPT)
        first = next((step for step in steps if step != "forget"), "")
        assert (peers.value == b"11", "fenced" in said) == (first == "accept", first == "fence"), steps


def test_one_fenced_offer_refuses_its_whole_batch_without_a_promise_or_a_receipt():
    peers = ScriptedPeers("n2")
    assert fence(peers, SECOND_ID) == "fenced"
    batch = AcceptWithReceipts(KEY, RECORD, peers.record[:VERSION_BYTES], VERSION_ZERO, RECEIPT + SECOND_ID + b"\0\0")
    assert peers.call(batch) == Refusal(Status.FENCED, (SECOND_ID,))
    assert peers.call(WriteRecord(KEY, pack_record(write_at(-1), b"7"))).applied
    assert fence(peers) == "fenced"


@pytest.mark.parametrize("given", ["eviction", News("flush", write_at(5)), News("removal"), News("join")], ids=str)
def test_a_receipt_outlives_its_record_and_its_ring(given):
    peers = ScriptedPeers("n2")
    peers.call(ACCEPT)
    peers.feed(given)
    assert fence(peers) == VOTE


@pytest.mark.parametrize("pause_s", [0, SETTINGS.request_timeout / 2], ids=["one bucket", "two buckets"])
def test_an_offer_that_is_accepted_again_has_its_latest_receipt(pause_s):
    peers, higher = ScriptedPeers("n2"), ballot_at(5)
    assert peers.call(ACCEPT).applied
    peers.wait(pause_s)
    assert peers.call(AcceptWithReceipts(KEY, pack_record(higher, b"12"), b"", b"", FIRST_ID + b"\0\5later")).applied
    assert fence(peers) == (b"later", higher, RING_VERSION)


def test_a_newer_plain_write_leaves_a_vote_and_a_newer_promise_nothing():
    for newer, said in (
        (WriteRecord(KEY, pack_record(write_at(5), b"7")), VOTE),
        (ReadRecord(KEY, ballot_at(5)), "fenced"),
    ):
        peers = ScriptedPeers("n2")
        peers.call(newer)
        assert not peers.call(ACCEPT).applied
        assert fence(peers) == said


def test_a_fast_accept_on_another_base_leaves_nothing():
    peers = ScriptedPeers("n2")
    assert peers.call(AcceptWithReceipts(KEY, RECORD, b"", VERSION_ZERO, RECEIPT)) == Refusal(Status.OTHER_BASE)
    assert (peers.value, fence(peers)) == (b"10", "fenced")


def test_a_head_without_its_body_leaves_a_receipt_that_is_no_vote():
    peers, head = ScriptedPeers("n2", "large, n2 missed two deltas"), LARGE_STARTS["large"][0].record
    assert peers.call(AcceptWithReceipts(KEY, BALLOT + head[VERSION_BYTES:], b"", b"", RECEIPT)) == Refusal(
        Status.NO_BODY
    )
    assert fence(peers) == (b"reply", BALLOT, NO_RING)


def test_a_new_process_neither_fences_nor_accepts_an_offer_from_before_its_start():
    peers = ScriptedPeers("n2", restarted_s=BEGIN_S)
    peers.wait(60)
    assert fence(peers) == "cannot tell"
    assert peers.call(ACCEPT) == Refusal(Status.FENCED, (FIRST_ID,))
    assert fence(peers, ForwardIds("n4").next(instant(BEGIN_S, 2))) == "fenced"


def test_a_clock_that_was_far_ahead_at_the_start_refuses_no_offer_once_it_is_right():
    witness = ScriptedPeers("n2", clock_offset_ms=3_600_000).node.updates.witness
    assert witness.serve_fence(Fence(FIRST_ID), RING_VERSION, NOW).is_fenced


def test_malformed_requests_change_nothing():
    peers = ScriptedPeers("n2")
    packed = [RECEIPT[:cut] for cut in range(1, len(RECEIPT))] + [RECEIPT + b"x", RECEIPT * (QUEUED_UPDATES_MAX + 1)]
    requests = [AcceptWithReceipts(KEY, RECORD, b"", b"", receipts) for receipts in packed]
    requests += [AcceptWithReceipts(KEY, b"x", b"", mark, RECEIPT) for mark in (b"", b"x")]
    requests += [kind(bytes(size)) for kind in (Fence, offer) for size in (1, ID_BYTES - 1, ID_BYTES + 1)]
    for request in requests:
        reply = peers.call(request)
        assert isinstance(reply, Refusal), request
        assert reply.status == Status.BAD_REQUEST
    assert (peers.value, fence(peers)) == (b"10", "fenced")


# --- ids, bounds and horizons -------------------------------------------------------------------------


def new_table():
    account = MemoryLedger(SETTINGS).accounts["receipts"]
    return ReceiptTable(account, SETTINGS.request_timeout), account


def test_ids_rise_within_a_series_and_each_node_and_process_has_its_own():
    assert FIRST_ID < SECOND_ID
    assert FIRST_ID[SERIES_AT:] == SECOND_ID[SERIES_AT:]
    assert len({FIRST_ID, ForwardIds("n5").next(NOW), ForwardIds("n4").next(instant(BEGIN_S + 1, -1000))}) == 3


def test_after_a_clock_is_set_back_ids_have_its_time_and_a_new_horizon():
    ids, (table, _) = ForwardIds("n4"), new_table()
    before = ids.next(NOW)
    table.fence(ids.next(LATER), NOW)
    table.poll(LATER)
    after = ids.next(NOW)
    assert after[:SERIES_AT] == before[:SERIES_AT], "a restarted witness would take a later time for its own"
    assert table.may_be_fenced(before)
    assert not table.may_be_fenced(after)
    assert not table.may_be_forgotten(after)


def test_a_horizon_never_goes_back_and_forgotten_receipts_refuse_nothing():
    table, _ = new_table()
    table.fence(ForwardIds("n5").next(LATER), NOW)
    for forward_id in (SECOND_ID, FIRST_ID):
        table.add(forward_id, b"receipt", NOW)
    table.poll(LATER)
    assert table.may_be_forgotten(SECOND_ID)
    assert not table.may_be_fenced(FIRST_ID)


def test_a_lower_fence_hides_no_higher_one():
    table, _ = new_table()
    table.fence(SECOND_ID, NOW)
    table.fence(FIRST_ID, NOW)
    assert table.may_be_fenced(SECOND_ID)


def test_too_many_series_share_the_horizon_of_the_oldest():
    table, _ = new_table()
    ids = [ForwardIds("n4").next(instant(BEGIN_S, at)) for at in range(SERIES_MAX + 5)]
    for forward_id in ids:
        table.fence(forward_id, NOW)
    table.poll(LATER)
    assert all(table.may_be_fenced(forward_id) and table.may_be_forgotten(forward_id) for forward_id in ids)
    assert [table.may_be_fenced(ForwardIds("n5").next(instant(BEGIN_S, at))) for at in (3, 5)] == [True, False]


@pytest.mark.parametrize("name", ["responses", "work", "peers"])
def test_other_buffers_that_overdraw_the_total_displace_no_receipt_and_no_fence(name):
    ledger, ids = MemoryLedger(SETTINGS), ForwardIds("n4")
    table = ReceiptTable(ledger.accounts["receipts"], SETTINGS.request_timeout)
    before, fenced, during = [ids.next(NOW) for _ in range(3)]
    table.add(before, b"first", NOW)
    ledger.accounts[name].add(2 * ledger.total.bytes_max)
    table.fence(fenced, NOW)
    table.add(during, b"second", NOW)
    assert [table.get(forward_id) for forward_id in (before, fenced, during)] == [b"first", FENCED, b"second"]


def test_the_oldest_receipts_give_way_and_all_memory_returns():
    ids, (table, account) = ForwardIds("n4"), new_table()
    kept, entry = [ids.next(NOW) for _ in range(100)], bytes(account.bytes_max // 50)
    for forward_id in kept:
        table.add(forward_id, entry, NOW)
        assert 0 < account.used_bytes <= account.bytes_max
    table.poll(instant(BEGIN_S + SETTINGS.request_timeout))
    assert all(table.get(forward_id) for forward_id in kept[-40:])
    assert all(table.may_be_forgotten(forward_id) == (table.get(forward_id) is None) for forward_id in kept)
    table.poll(LATER)
    assert account.used_bytes == 0
