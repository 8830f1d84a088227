"""Exit evidence: the signs that the process of a member has exited, and the members that report them."""

import pytest

from tests.support.gossip.one_member import EPOCH, GossipMember, member
from zephyr.gossip.exits import EXIT_REPORT_VALID_S, EXIT_REST_S
from zephyr.protocol.events import PeerConnected, PeerDisconnected, PeerRefused
from zephyr.protocol.gossip import Ack, Alive, Dead, Exit, Nack, Ping, Suspect


def ended(one: GossipMember, node_id: str = "a", epoch: int = EPOCH, *, refused: bool = True) -> list[object]:
    effects = one.event(PeerDisconnected(node_id, "the connection ended"))
    if refused:
        effects = effects + one.event(PeerRefused(node_id, epoch))
    return effects


def test_the_end_of_a_connection_alone_counts_for_nothing():
    one = GossipMember("a", "b", "c")
    assert one.said(ended(one, refused=False), Ping), "it is asked by UDP at once"
    one.until(0.3)
    assert one.state("a") == "alive"


def test_a_refused_connection_seen_by_two_while_udp_is_silent_makes_dead_soon():
    one = GossipMember("a", "b", "c")
    ended(one)
    assert one.state("a") == "alive", "UDP has a moment to answer"
    one.until(0.06)
    assert one.state("a") == "suspect"
    one.hear("b", Exit("a", EPOCH, "b"), news=True)
    one.until(0.06 + 0.26)
    assert one.state("a") == "dead"


def test_seen_by_one_of_several_it_shortens_nothing():
    one = GossipMember("a", "b", "c")
    ended(one)
    one.until(1.0)
    assert one.state("a") == "suspect"
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is None


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_member_that_may_still_reach_the_suspect_tells_it_of_the_suspicion(is_refused):
    one = GossipMember("a", "b", "c")
    if is_refused:
        ended(one)
    one.hear("b", Exit("a", EPOCH, "b"), news=True)
    effects = one.hear("b", Suspect("a", EPOCH, 0, "b"), news=True)
    assert [to for to, _ in one.said(effects, Suspect)] == ([] if is_refused else ["a:2"])


def test_of_two_members_one_reporter_is_all_there_is():
    one = GossipMember("a")
    ended(one)
    one.until(0.06 + 0.26)
    assert one.state("a") == "dead"


def test_a_refusing_port_while_udp_answers_kills_nobody():
    one = GossipMember("a", "b", "c")
    [(_, ping)] = one.said(ended(one), Ping)
    one.hear("a", Ack(ping.sequence, b"", 0))
    for number in range(3):
        one.until(one.now_s + 0.1)
        one.event(PeerRefused("a", EPOCH))
        assert one.now_s < EXIT_REST_S, number
    assert one.state("a") == "alive"


@pytest.mark.parametrize("sign", ["packet", "connection", "late answer"])
def test_any_heartbeat_withdraws_the_exit_evidence(sign):
    one = GossipMember("a", "b", "c")
    [(_, ping)] = one.said(ended(one), Ping)
    one.until(0.06)
    one.hear("b", Exit("a", EPOCH, "b"), news=True)
    if sign == "packet":
        one.hear("a", Nack(1))
    elif sign == "connection":
        one.event(PeerConnected(member("a")))
    else:
        one.hear("a", Ack(ping.sequence, b"", 0))
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is None
    one.until(0.5)
    assert one.state("a") == "suspect", "which it refutes as any other"


@pytest.mark.parametrize(
    ("sender", "message"),
    [
        ("x", Exit("a", EPOCH, "x")),
        ("x", Exit("a", EPOCH, "b")),
        ("b", Exit("a", EPOCH - 1, "b")),
        ("b", Exit("a", EPOCH, "x")),
    ],
)
def test_reporters_are_members_and_name_the_generation_they_saw(sender, message):
    one = GossipMember("a", "b", "c")
    ended(one)
    one.until(0.06)
    one.hear(sender, message)
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is None


def test_an_exit_report_comes_from_a_living_member_in_its_present_generation():
    for sender, epoch in (("c", EPOCH), ("b", EPOCH - 1)):
        one = GossipMember("a", "b", "c")
        one.hear("b", Dead("c", EPOCH, 0, "b"))
        ended(one)
        one.until(0.06)
        one.hear(sender, Exit("a", EPOCH, "b"), epoch=epoch)
        assert one.swim.table.members["a"].suspicion.exit_deadline_s is None


def test_an_old_observation_of_an_exit_does_not_count():
    one = GossipMember("a", "b", "c")
    one.hear("b", Exit("a", EPOCH, "b"), news=True)
    while one.now_s <= EXIT_REPORT_VALID_S:
        one.answer(*one.ping())
    began_s = one.now_s
    ended(one)
    one.until(began_s + 0.06)
    assert one.state("a") == "suspect"
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is None
    one.hear("c", Exit("a", EPOCH, "c"), news=True)
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is not None


def test_a_slow_member_might_still_be_a_reporter_so_one_alone_shortens_nothing():
    one = GossipMember("a", "b")
    one.hear("b", Suspect("b", EPOCH, 0, "a"))
    ended(one)
    one.until(0.5)
    assert one.state("a") == "suspect"
    assert one.swim.table.members["a"].suspicion.exit_deadline_s is None


def test_when_all_others_exited_at_once_no_reporter_is_waited_for():
    one = GossipMember("a", "b")
    ended(one)
    ended(one, "b")
    one.until(0.06)
    one.event(PeerRefused("a", EPOCH))  # It is dialled again and again.
    one.event(PeerRefused("b", EPOCH))
    one.until(0.06 + 0.26)
    assert (one.state("a"), one.state("b")) == ("dead", "dead")


def test_evidence_of_an_earlier_generation_counts_for_nothing():
    one = GossipMember("a")
    ended(one, epoch=EPOCH - 1)
    one.until(0.5)
    assert one.state("a") == "alive"


def test_a_slow_reporter_waits_longer():
    one = GossipMember("a")
    one.swim._health.score = 3
    ended(one)
    one.until(0.15)
    assert one.state("a") == "alive"


def test_a_live_node_refutes_the_claim_that_it_exited():
    one = GossipMember("a", "b")
    one.hear("a", Exit("me", EPOCH, "a"))
    assert one.swim.incarnation == 1


# --- certain exits ------------------------------------------------------------------------------------


def closed(one: GossipMember, epoch: int = EPOCH) -> list[object]:
    return ended(one, refused=False) + one.event(PeerRefused("a", epoch, has_closed=True))


def test_what_a_firewall_can_cause_makes_a_member_dead_and_is_no_certain_exit():
    one = GossipMember("a", "b", "c")
    ended(one)
    reports = {message for _, message in one.said(one.until(0.06), Exit)}
    one.hear("b", Exit("a", EPOCH, "b"), news=True)
    one.until(0.5)
    status = one.swim.status("a")
    assert reports == {Exit("a", EPOCH, "me", has_closed=False)}
    assert (status.state, status.has_exited, status.has_ended) == ("dead", False, False)


@pytest.mark.parametrize("is_reported_before", [False, True])
def test_a_close_and_a_refusal_are_a_certain_exit_and_the_others_are_told(is_reported_before):
    one = GossipMember("a", "b", "c")
    if is_reported_before:
        ended(one)
        one.until(0.06)
    effects = closed(one) + one.until(0.12)
    assert one.swim.status("a").has_exited
    assert ("b:2", Exit("a", EPOCH, "me", has_closed=True)) in one.said(effects, Exit)


@pytest.mark.parametrize("is_dead", [False, True])
def test_one_report_of_a_close_is_enough(is_dead):
    one = GossipMember("a", "b", "c")
    if is_dead:
        one.hear("b", Dead("a", EPOCH, 0, "b"))
    one.hear("b", Exit("a", EPOCH, "b", has_closed=True), news=True)
    assert one.swim.status("a").has_exited


def test_a_certain_exit_survives_what_the_member_sent_before_it():
    one = GossipMember("a")
    address, ping = one.ping()
    one.until(one.now_s + 0.01)
    closed(one)
    one.hear("a", Nack(1))
    one.answer(address, ping)
    assert one.swim.status("a").has_exited


def test_an_ack_to_a_later_ping_withdraws_a_certain_exit():
    one = GossipMember("a", "b")
    [(address, ping)] = one.said(one.hear("b", Exit("a", EPOCH, "b", has_closed=True), news=True), Ping)
    changes = one.swim.table.change_count
    one.answer(address, ping)
    assert not one.swim.status("a").has_exited
    assert one.swim.table.change_count > changes, "membership must look again"


def test_a_close_says_nothing_about_another_generation():
    one = GossipMember("a", "b")
    closed(one, EPOCH - 1)
    one.hear("b", Exit("a", EPOCH - 1, "b", has_closed=True), news=True)
    assert not one.swim.status("a").has_exited
    closed(one)
    one.hear("a", Alive(member("a", EPOCH + 1), 0), epoch=EPOCH + 1)
    assert not one.swim.status("a").has_exited


def test_a_large_cluster_passes_a_close_on_and_not_again_once_it_is_disproved(monkeypatch):
    monkeypatch.setattr("zephyr.gossip.exits.FULL_MESH_MEMBERS_MAX", 2)
    one, spread = GossipMember("a", "b", "c"), []
    one.hear("b", Dead("c", EPOCH, 0, "b"))  # So the report does not also count as that of a second observer.
    monkeypatch.setattr(type(one.swim._outbox), "spread", lambda _self, key, *_: spread.append(key))
    for _ in range(3):
        one.until(one.now_s + 0.01)
        [(address, ping)] = one.said(one.hear("b", Exit("a", EPOCH, "c", has_closed=True), news=True), Ping)
        one.answer(address, ping)
    assert spread == ["exit a c"]
