"""A proposer keeps its vote, lets a witness come first, and confirms only what Paxos has chosen."""

import pytest

from tests.support.scripted_peers import FIRST_ID, LOST, SECOND_ID, ScriptedPeers, ballot_at, offer, write_at
from zephyr.chaos.explore.nodes import BEGIN_S, KEY, RING_VERSION, SLOT, News, Silence, instant
from zephyr.protocol.limits import PAYLOAD_BYTES_MAX
from zephyr.protocol.model import NO_RING, Failure, Outcome, UpdateRequest
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.single_keys import (
    FastAcceptRecord,
    FoundRecord,
    ReadRecord,
    RepairRecord,
    WriteRecord,
    Written,
)
from zephyr.protocol.operations.updates import AcceptWithReceipts, Fence, ForwardUpdates, Recalled
from zephyr.protocol.peer import Status
from zephyr.protocol.requests import Signal
from zephyr.replication.paxos.confirmation import BASES_MAX, ChosenBases
from zephyr.replication.paxos.forward_ids import (
    REPLIES_BYTES_MAX,
    REPLY_AT,
    REPLY_BYTES_MAX,
    receipts_of,
    split_receipts,
)
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO, pack_record, record_value

FENCED = Refusal(Status.FENCED, (FIRST_ID,))
UNKNOWN, UNMET = Failure.UNKNOWN.value, Failure.PRECONDITION.value
RIVAL, EARLIER = ballot_at(50), ballot_at(-50)


def proposing(*offers, node_id="n1", before=()):
    peers = ScriptedPeers(node_id)
    for request in before:
        peers.call(request)
    assert peers.call(offers[0] if len(offers) == 1 else ForwardUpdates(offers)) is None
    return peers


def promise(peers):
    """Let the peer that is asked have the node's own record."""
    [peer] = [peer for peer, call in peers.asked.items() if isinstance(call, ReadRecord)]
    peers.answer(peer, FoundRecord(peers.record[:VERSION_BYTES], True, VERSION_ZERO))


def store(peers, peer):
    peers.answer(peer, Written(True, True, peers.asked[peer].record[:VERSION_BYTES], instant(peers.now_s).unix_ms))


def newer(version):
    return Written(False, True, version, instant(BEGIN_S).unix_ms)


def failures(peers):
    return [outcome.failure for reply in peers.replies for outcome in getattr(reply, "outcomes", [reply])]


# --- abstention ---------------------------------------------------------------------------------------


def test_no_accept_is_sent_after_a_promise_to_a_higher_ballot():
    peers = proposing(offer(quorum="quorum"))
    peers.call(ReadRecord(KEY, RIVAL))
    promise(peers)
    assert not peers.asked


def test_a_proposer_promises_nothing_until_it_has_voted():
    peers = proposing(offer())
    fast = FastAcceptRecord(KEY, pack_record(RIVAL, b"7"), peers.record[:VERSION_BYTES], VERSION_ZERO)
    assert peers.call(ReadRecord(KEY, RIVAL)) == peers.call(fast) == Refusal(Status.ABSTAINS)
    assert peers.value == b"10"
    store(peers, "n2")
    assert record_value(peers.call(ReadRecord(KEY, RIVAL)).entry) == b"11"


def test_a_proposer_that_gives_up_promises_again():
    peers = proposing(offer())
    peers.wait(3)
    assert record_value(peers.call(ReadRecord(KEY, RIVAL)).entry) == b"10"


def test_abstention_keeps_the_promise_against_other_writes():
    peers = proposing(offer())
    assert not peers.call(WriteRecord(KEY, pack_record(EARLIER, b"7"))).applied


@pytest.mark.parametrize("has_new_ring", [False, True])
def test_the_kept_vote_counts_behind_a_newer_record_only_under_its_ring(has_new_ring):
    peers = proposing(offer())
    if has_new_ring:
        peers.feed(News("join"))
    peers.call(WriteRecord(KEY, pack_record(RIVAL, b"12")))
    store(peers, "n2")
    assert failures(peers) == ([] if has_new_ring else [""])


@pytest.mark.parametrize("refusal", [newer(RIVAL), FENCED, Refusal(Status.OTHER_RING, (RING_VERSION,))])
def test_after_one_refusal_the_other_peer_decides(refusal):
    peers = proposing(offer(quorum="quorum"))
    promise(peers)
    peers.answer("n2", refusal)
    assert ([*peers.asked], peers.value) == (["n3"], b"10")
    store(peers, "n3")
    assert failures(peers) == [""]


def test_a_proposal_that_no_peer_has_answered_ends_at_once_with_an_unknown_outcome():
    peers = proposing(offer(quorum="quorum"))
    promise(peers)
    peers.answer("n2", LOST)
    peers.answer("n3", LOST)
    assert (failures(peers), peers.value) == ([UNKNOWN], b"10")


# --- a witness comes first ----------------------------------------------------------------------------


@pytest.mark.parametrize("quorum", [None, "quorum"], ids=["fast", "two phases"])
def test_only_a_witness_of_all_offers_gets_the_record_until_it_has_their_receipts(quorum):
    peers = proposing(offer(quorum=quorum), offer(SECOND_ID, ("n3", "n5")))
    if quorum:
        promise(peers)
    assert ([*peers.asked], type(peers.asked["n3"]), peers.value) == (["n3"], AcceptWithReceipts, b"10")
    assert [receipt[: len(FIRST_ID)] for receipt in split_receipts(peers.asked["n3"].receipts)] == [FIRST_ID, SECOND_ID]
    store(peers, "n3")
    assert ([*peers.asked], peers.value, failures(peers)) == (["n2"], b"12", ["", ""])


@pytest.mark.parametrize("message", [offer(witnesses=("n5",), quorum="quorum"), offer(quorum="1")])
def test_an_offer_that_could_succeed_without_a_witness_is_declined(message):
    peers = proposing(message)
    promise(peers)
    assert (peers.asked, peers.value, failures(peers)) == ({}, b"10", [Failure.UNAVAILABLE.value])


def test_a_newer_plain_write_confirms_no_fast_accept():
    peers = proposing(offer())
    peers.answer("n2", newer(write_at(50)))
    peers.answer("n3", Refusal(Status.OTHER_BASE))
    assert (peers.value, peers.replies) == (b"10", [])


def test_the_rest_of_a_batch_is_evaluated_again_without_a_fenced_offer():
    peers = proposing(offer(), offer(SECOND_ID, step=2))
    peers.answer("n2", FENCED)
    peers.answer("n3", FENCED)
    promise(peers)
    store(peers, "n2")
    assert peers.value == b"12"
    assert [outcome.signal for outcome in peers.replies[0].outcomes] == [Signal.FENCED.value, Signal.NONE.value]


@pytest.mark.parametrize("payload", [(), (7,), (b"x",), (SECOND_ID,)])
def test_a_malformed_list_of_fenced_offers_costs_only_a_retry(payload):
    peers = proposing(offer())
    for peer in ("n2", "n3"):
        peers.answer(peer, Refusal(Status.FENCED, payload))
    promise(peers)
    store(peers, "n2")
    assert (peers.value, failures(peers)) == (b"11", [""])


def test_a_proposal_in_doubt_is_written_again_with_its_receipts_and_never_declined():
    peers = proposing(offer())
    peers.answer("n2", FENCED)
    peers.answer("n3", LOST)
    promise(peers)
    for peer in ("n2", "n3"):
        assert type(peers.asked[peer]) is AcceptWithReceipts
        peers.answer(peer, FENCED)
    assert (peers.value, failures(peers), peers.replies[0].signal) == (b"10", [UNKNOWN], Signal.NONE.value)


def failures_behind_a_plain_write(last_reply):
    peers = proposing(offer(quorum="quorum"), offer(SECOND_ID))
    promise(peers)
    peers.answer("n2", FENCED)
    peers.answer("n3", last_reply)
    peers.call(WriteRecord(KEY, pack_record(write_at(1), b"7")))
    while not peers.asked:
        peers.wait(0.001)
    promise(peers)
    peers.answer(*peers.asked, Recalled(VERSION_ZERO, b"", ()))
    return failures(peers)


@pytest.mark.smoke
def test_a_proposal_without_a_known_witness_does_not_succeed_behind_a_plain_write():
    found = failures_behind_a_plain_write(LOST)
    assert found == [UNKNOWN, UNKNOWN], "the second reply includes the first update, which may run again"


def test_a_proposal_succeeds_behind_a_plain_write_if_a_witness_lacked_only_the_body():
    assert failures_behind_a_plain_write(Refusal(Status.NO_BODY)) == ["", ""]


def test_a_reply_that_does_not_fit_leaves_a_receipt_with_only_its_id():
    update = ScriptedPeers("n1").node.updates.job(UpdateRequest(KEY, "increment"), SLOT, BEGIN_S)
    update.forward_id = FIRST_ID

    def sizes(count, reply_bytes, record_bytes=0):
        receipts = receipts_of([update] * count, [Outcome(record=bytes(reply_bytes))] * count, bytes(record_bytes))
        return [len(receipt) - REPLY_AT for receipt in split_receipts(receipts.packed)]

    assert sizes(1, REPLY_BYTES_MAX) == sizes(1, 1, PAYLOAD_BYTES_MAX) == [0]
    assert len(sizes(200, 1000)) == 200
    assert REPLIES_BYTES_MAX - 2000 < sum(sizes(200, 1000)) <= REPLIES_BYTES_MAX


# --- offers that are passed on ------------------------------------------------------------------------


def test_an_owner_delegates_an_offer_with_its_id_and_leaves_the_takeover_to_the_coordinator():
    peers = proposing(offer(quorum="quorum"))
    assert peers.node.proposer.current[KEY].try_delegate(["n3"], instant(BEGIN_S))
    peers.feed(Silence("n1", "n3"))
    assert (peers.asked["n3"].forward_id, peers.asked["n3"].witnesses) == (FIRST_ID, ("n2", "n3"))
    peers.answer("n3", LOST)
    assert failures(peers) == [UNKNOWN]


def test_an_offer_that_its_delegate_declines_still_has_its_id():
    peers = proposing(offer(quorum="quorum"))
    assert peers.node.proposer.current[KEY].try_delegate(["n3"], instant(BEGIN_S))
    peers.feed("timer")
    peers.answer("n3", Refusal(Status.UNCONFIRMED))
    promise(peers)
    assert type(peers.asked["n3"]) is AcceptWithReceipts


def test_a_delegate_keeps_its_own_receipt_first_and_that_is_no_vote():
    peers = proposing(offer(), node_id="n2")
    promise(peers)
    said = peers.call(Fence(FIRST_ID))
    assert (said.ballot, said.voted_by) == (peers.asked["n3"].record[:VERSION_BYTES], NO_RING)
    peers.answer("n3", FENCED)
    assert [reply.signal for reply in peers.replies] == [Signal.FENCED.value]


def test_a_delegate_obeys_its_own_fence():
    peers = proposing(offer(), node_id="n2", before=[Fence(FIRST_ID)])
    promise(peers)
    assert (peers.asked, [reply.signal for reply in peers.replies]) == ({}, [Signal.FENCED.value])


def test_after_a_ring_change_an_offer_goes_back_to_its_coordinator():
    peers = proposing(offer(quorum="quorum"))
    peers.feed(News("reorder"))
    promise(peers)
    assert (peers.asked, [reply.signal for reply in peers.replies]) == ({}, [Signal.FENCED.value])


# --- confirmation -------------------------------------------------------------------------------------

FOUND = [RepairRecord(KEY, pack_record(EARLIER, b"11"))]


def confirmation(ballot=EARLIER, **fields):
    return offer(SECOND_ID, kind="confirm", sent_version=ballot, **fields)


def test_a_confirmation_reads_a_quorum_and_writes_what_it_finds():
    peers = proposing(confirmation(), before=FOUND)
    promise(peers)
    assert not peers.replies
    store(peers, "n2")
    assert (peers.value, failures(peers)) == (b"11", [""])
    assert peers.replies[0].version == peers.record[:VERSION_BYTES] > EARLIER


@pytest.mark.parametrize("offset_ms", [-51, -49])
def test_a_confirmation_fails_on_any_other_record(offset_ms):
    peers = proposing(confirmation(ballot_at(offset_ms)), before=FOUND)
    promise(peers)
    assert (peers.asked, failures(peers)) == ({}, [UNMET])


def test_a_confirmation_without_a_ballot_confirms_no_absent_key():
    assert ScriptedPeers("n1", "absent").call(confirmation(b"")).failure == UNMET


@pytest.mark.parametrize(
    ("has_succeeded", "quorum", "failure"), [(True, None, ""), (True, "all", UNMET), (False, None, UNMET)]
)
def test_a_round_confirms_its_base_if_it_has_succeeded_with_enough_copies(has_succeeded, quorum, failure):
    peers = proposing(offer(), before=FOUND)
    peers.answer("n2", FENCED)
    if has_succeeded:
        store(peers, "n3")
    else:
        peers.answer("n3", FENCED)
    peers.call(WriteRecord(KEY, pack_record(RIVAL, b"7")))
    peers.call(confirmation(quorum=quorum))
    promise(peers)
    assert failures(peers)[1:] == [failure]


def test_only_the_latest_bases_are_remembered():
    bases = ChosenBases("n1")
    for offset_ms in range(BASES_MAX + 1):
        bases.add(ballot_at(offset_ms), 2)
    assert [bases.outcome_of(ballot_at(at), 2).failure for at in (0, BASES_MAX)] == [Failure.PRECONDITION, None]
