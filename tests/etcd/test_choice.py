"""Which etcd cluster a starting node joins: every combination of three addresses, in every order."""

import itertools

import pytest

from zephyr.config import Settings
from zephyr.etcd.choice import NAMELESS, SILENT_WAIT_S, KnownRing, StoredRing, choose
from zephyr.etcd.endpoints import IDENTITY_CHECKS_BEFORE_CHANGE, Endpoints

OURS, OTHER, THIRD, DEAD = 0xA1, 0xB2, 0xC3, "connection refused"
ADDRESSES = A, B, C = "a:2379", "b:2379", "c:2379"
OWN, FOREIGN, EMPTY, LOCKED = StoredRing("own"), StoredRing("foreign"), StoredRing(), StoredRing(failure="locked")
NOTHING, KNOWS, RESTORES = KnownRing(), KnownRing(frozenset({"own"})), KnownRing(frozenset({"own"}), can_restore=True)
CASES = list(
    itertools.product(
        itertools.product((OURS, OTHER, DEAD), repeat=3),
        itertools.product((OWN, FOREIGN, EMPTY, LOCKED), repeat=2),
        (NOTHING, KNOWS, RESTORES),
        (0.0, SILENT_WAIT_S),
    )
)


def chosen(answers, held, knowledge, waited_s, order=(0, 1, 2)):
    found = {ADDRESSES[index]: answers[index] for index in order}
    holdings = {address: held[answer == OTHER] for address, answer in found.items() if answer != DEAD}
    return choose(found, holdings, knowledge, waited_s)


def test_neither_the_order_of_the_answers_nor_that_of_the_addresses_decides():
    for answers, *rest in CASES:
        choice = chosen(answers, *rest)
        for order in itertools.permutations(range(3)):
            assert chosen(answers, *rest, order) == choice
            moved = chosen([answers[index] for index in order], *rest)
            assert moved == choice or (isinstance(moved, str) and isinstance(choice, str))


def test_of_two_clusters_a_node_joins_only_one_that_alone_can_have_its_ring():
    for answers, (ours, other), knowledge, waited_s in CASES:
        if {OURS, OTHER} <= {*answers}:
            is_clear = (ours == OWN != other) if knowledge.ids else (ours in (OWN, FOREIGN) and other == EMPTY)
            choice = chosen(answers, (ours, other), knowledge, waited_s)
            assert (choice == OURS) == is_clear
            assert choice in (OURS, OTHER) or "different etcd clusters" in choice


def test_beside_a_dead_address_a_node_that_knows_a_ring_gets_no_etcd_in_which_it_would_found_one():
    for answers, held, knowledge, waited_s in CASES:
        choice = chosen(answers, held, knowledge, waited_s)
        if DEAD in answers and knowledge == KNOWS and isinstance(choice, int):
            assert held[choice == OTHER].ring is not None


@pytest.mark.parametrize(
    ("answers", "holding", "knowledge", "at_first", "in_the_end"),
    [
        ((OURS, OURS, OURS), EMPTY, KNOWS, True, True),
        ((OURS, NAMELESS, OURS), EMPTY, NOTHING, True, True),
        ((OURS, OURS, DEAD), OWN, NOTHING, True, True),
        ((OURS, DEAD, DEAD), OWN, KNOWS, True, True),
        ((OURS, OURS, DEAD), EMPTY, RESTORES, True, True),
        ((OURS, OURS, DEAD), EMPTY, NOTHING, False, True),
        ((OURS, DEAD, DEAD), OWN, NOTHING, False, True),
        ((OURS, DEAD, DEAD), EMPTY, RESTORES, False, False),
        ((OURS, DEAD, DEAD), FOREIGN, KNOWS, False, False),
        ((DEAD, DEAD, DEAD), EMPTY, NOTHING, False, False),
    ],
)
def test_a_dead_address_delays_a_start_only_while_there_is_doubt(answers, holding, knowledge, at_first, in_the_end):
    choices = [chosen(answers, (holding, EMPTY), knowledge, waited_s) for waited_s in (0.0, SILENT_WAIT_S)]
    assert [choice == OURS for choice in choices] == [at_first, in_the_end]


def test_one_member_that_can_read_speaks_for_its_cluster():
    assert choose({A: OURS, B: OURS, C: OTHER}, {A: LOCKED, B: OWN, C: EMPTY}, NOTHING, 0.0) == OURS


def test_the_wait_begins_with_the_first_answer_and_no_connection_is_used_before_its_end():
    endpoints = Endpoints(Settings(id="n1", etcd=(A, B)), 0)
    endpoints.decide({A: DEAD, B: DEAD}, {}, NOTHING, 0.0)
    for now_s in (100.0, 100.0 + SILENT_WAIT_S):
        assert endpoints.admit(A, OURS)
        endpoints.decide({A: OURS, B: DEAD}, {A: EMPTY}, NOTHING, now_s)
    assert endpoints.admit(A, OURS) == ""


@pytest.mark.parametrize("first", range(3))
def test_a_successor_is_preferred_to_a_stranger_whichever_address_comes_first(first):
    endpoints = Endpoints(Settings(id="n1", etcd=ADDRESSES), first)
    found = {A: OURS, B: THIRD, C: OURS}
    endpoints.decide(found, {A: OWN, B: EMPTY, C: OWN}, NOTHING, 0.0)
    endpoints.on_identities_checked(found)
    for _ in range(IDENTITY_CHECKS_BEFORE_CHANGE):
        endpoints.on_identities_checked({A: OTHER, B: THIRD, C: DEAD})
    assert endpoints.cluster_id == OTHER
