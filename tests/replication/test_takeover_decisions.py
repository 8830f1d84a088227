"""A coordinator offers an update again, or answers in its proposer's place, only with proof from the witnesses."""

from itertools import product
from typing import NamedTuple

import pytest

from tests.support.scripted_peers import LOST, ScriptedPeers, ballot_at
from zephyr.chaos.explore.cases import Operation
from zephyr.chaos.explore.nodes import KEY, NEXT_RING_VERSION, RING_VERSION, News, Silence, instant
from zephyr.protocol.model import NO_RING, Failure, Outcome, UpdateRequest
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.updates import Fence, FenceReply
from zephyr.protocol.requests import Signal
from zephyr.replication.jobs import refused
from zephyr.replication.paxos.forwarded_update import REFUSED_FORWARDS_MAX
from zephyr.store.record import pack_record
from zephyr.updates.codec import encode_outcome, pack_outcome

INCR = Operation(1, "n4", "incr", has_tag=False)
BALLOT = ballot_at(0)
ELEVEN = Outcome(record=pack_record(BALLOT, b"11"), version=BALLOT)
REPLY = pack_outcome(ELEVEN, 1000)
FENCED = FenceReply(is_fenced=True)
VOTE = FenceReply(REPLY, BALLOT, RING_VERSION)
SAYINGS = {
    "fenced": FENCED,
    "cannot tell": FenceReply(),
    "lost": LOST,
    "malformed": Refusal(OK, (7,)),
    "vote": VOTE,
    "later vote": FenceReply(REPLY, ballot_at(1), RING_VERSION),
    "no vote": FenceReply(REPLY, BALLOT, NO_RING),
    "vote by another ring": FenceReply(REPLY, BALLOT, NEXT_RING_VERSION),
}


class Increment(NamedTuple):
    quorum: str | None = None

    def request(self):
        return UpdateRequest(KEY, "increment", step=1, quorum=self.quorum)

    def call(self, outcome):
        return INCR.call(outcome)


def offering(*before, **changes):
    peers = ScriptedPeers("n4", **changes)
    for given in (*before, INCR):
        peers.feed(given)
    return peers


def taken_over(second, third):
    peers = offering()
    peers.feed(Silence("n4", "n1"))
    assert peers.asked["n2"] == peers.asked["n3"] == Fence(peers.asked["n1"].forward_id)
    peers.answer("n2", second)
    peers.answer("n3", third)
    return peers


def outcomes(peers):
    return [(call.outcome, *call.replies) for call in peers.ended]


@pytest.mark.smoke
def test_each_pair_of_testimonies_has_its_decision():
    for pair in product(SAYINGS, repeat=2):
        peers = taken_over(*[SAYINGS[name] for name in pair])
        sent = [(call.kind, call.sent_version) for peer, call in peers.asked.items() if peer != "n1"]
        ballots = [SAYINGS[name].ballot for name in pair if "vote" in name]
        if pair in (("vote", "vote"), ("later vote", "later vote")):
            expected = [("ok", 11)], []
        elif pair == ("fenced", "fenced"):
            expected = [], [("increment", b"")]
        else:
            expected = [], [("confirm", max(ballots))] if ballots else []
        assert (outcomes(peers), sent) == expected, pair


def test_votes_need_a_quorum_of_the_second_group_too():
    peers = offering(News("join"))
    assert peers.asked["n1"].witnesses == ("n2", "n3", "n4")
    peers.answer("n1", LOST)
    for witness in ("n2", "n3"):
        peers.answer(witness, SAYINGS["vote by another ring"])
    assert not peers.ended
    assert peers.asked["n2"].kind == "confirm"


@pytest.mark.parametrize("failure", [None, Failure.PRECONDITION, Failure.CONFLICT, Failure.OVERLOADED])
def test_a_single_receipt_counts_only_if_it_is_confirmed(failure):
    peers = taken_over(VOTE, FENCED)
    peers.answer("n2", encode_outcome(Outcome(failure, version=ballot_at(1))))
    peers.wait(3)
    assert outcomes(peers) == [("info",) if failure else ("ok", 11)]


@pytest.mark.parametrize("reply", [b"", b"\xc1", REPLY[:-1], pack_outcome(Outcome(record=b"x"), 1000)])
def test_a_missing_or_malformed_reply_in_a_receipt_leaves_the_outcome_unknown(reply):
    peers = offering()
    peers.answer("n1", LOST)
    for witness in ("n2", "n3"):
        peers.answer(witness, FenceReply(reply, BALLOT, RING_VERSION))
    assert (outcomes(peers), peers.asked) == ([("info",)], {})


def test_the_proposers_reply_counts_after_an_undecided_takeover():
    peers = taken_over(FENCED, LOST)
    peers.answer("n1", encode_outcome(ELEVEN))
    assert outcomes(peers) == [("ok", 11)]


def test_the_reply_to_a_withdrawn_offer_is_not_taken_for_that_of_the_next():
    peers = offering()
    first_id = peers.asked["n1"].forward_id
    peers.feed(Silence("n4", "n1"))
    peers.node.context.silence.note_reply("n1", instant(peers.now_s))
    peers.answer("n2", FENCED)
    peers.answer("n3", FENCED)
    assert peers.asked["n1"].forward_id > first_id
    peers.answer("n1", encode_outcome(refused("too many", Failure.OVERLOADED)), at=0)
    assert not peers.ended
    peers.answer("n1", encode_outcome(ELEVEN))
    assert outcomes(peers) == [("ok", 11)]


def test_the_fences_of_a_declined_offer_do_not_withdraw_the_next():
    peers = offering()
    peers.feed(Silence("n4", "n1"))
    peers.answer("n1", encode_outcome(refused("no quorum")))
    asked = {"n2": peers.asked["n2"]}
    peers.answer("n2", FENCED, at=0)
    peers.answer("n3", FENCED)
    assert peers.asked == asked


def test_a_lost_offer_without_testimony_ends_as_unknown():
    peers = offering()
    peers.answer("n1", LOST)
    peers.answer("n2", FENCED)
    peers.wait(3)
    assert outcomes(peers) == [("info",)]


def test_an_offer_to_a_dead_owner_is_taken_over():
    peers = offering()
    peers.node.routes.peers.of("n1").is_gone = True
    peers.wait(0.1)
    peers.answer("n2", VOTE)
    peers.answer("n3", VOTE)
    assert outcomes(peers) == [("ok", 11)]


def test_an_offer_that_horizons_refuse_gets_a_new_id_and_at_last_none():
    peers, ids = offering(), set()
    for _ in range(REFUSED_FORWARDS_MAX):
        ids.add(peers.asked["n1"].forward_id)
        peers.answer("n1", encode_outcome(refused("fenced", signal=Signal.FENCED)))
    assert (len(ids - {b""}), peers.asked["n1"].forward_id) == (REFUSED_FORWARDS_MAX, b"")
    peers.answer("n1", LOST)
    assert (outcomes(peers), peers.asked) == ([("info",)], {})


@pytest.mark.parametrize("quorum", ["1", "all"])
def test_without_majorities_or_a_spare_owner_there_is_no_id_and_no_quick_bypass(quorum):
    peers = ScriptedPeers("n4")
    peers.feed(Silence("n4", "n1"))
    peers.feed(Increment(quorum))
    assert {peer: call.forward_id for peer, call in peers.asked.items()} == {"n1": b""}


def test_a_silence_bypasses_an_owner_only_among_three():
    assert [*offering(Silence("n4", "n1")).asked] == ["n2"]
    assert [*offering(News("join"), Silence("n4", "n1")).asked] == ["n1"]
