"""Which addresses of etcd a node uses, and which cluster it accepts there."""

import pytest

from zephyr.config import Settings
from zephyr.etcd.choice import KnownRing
from zephyr.etcd.endpoints import IDENTITY_CHECKS_BEFORE_CHANGE, LEARNED_MAX, NAMELESS, Endpoints

OURS, OTHER = 0xA1, 0xB2
A, B, C, D = "a:2379", "b:2379", "c:2379", "d:2379"
DEAD = {A: f"{A}: connection refused", B: f"{B}: connection refused"}


def following(*urls, etcd=(A, B), **settings):
    endpoints = Endpoints(Settings(id="n1", etcd=etcd, **settings), 0)
    if endpoints.undecided:
        endpoints.decide(dict.fromkeys(etcd, OURS), {}, KnownRing(), 0.0)
    assert endpoints.admit(etcd[0], OURS) == ""
    endpoints.learn(OURS, urls or [f"http://{address}" for address in (A, C, D)])
    return endpoints


def surveyed(endpoints, found):
    for _ in range(IDENTITY_CHECKS_BEFORE_CHANGE):
        endpoints.on_identities_checked(found)
    return endpoints


def test_a_learned_address_is_used_only_after_a_survey_has_found_the_cluster_there():
    endpoints = following()
    assert endpoints.usable == (A, B)
    assert surveyed(endpoints, {A: DEAD[A], B: OURS, C: "timed out", D: OURS}).usable == (B, D, A)


def test_learned_addresses_are_left_alone_while_the_configured_ones_work():
    endpoints = following()
    assert not endpoints.needs_spares({A: OURS, B: OURS})
    assert endpoints.needs_spares({A: OURS, B: OTHER})
    endpoints.after_failure(A)  # A member without a leader tells its id, and serves nothing.
    assert endpoints.needs_spares({A: OURS, B: OURS})


def test_each_address_gets_a_turn_and_after_a_success_the_configured_ones_are_first_again():
    endpoints, turns = surveyed(following(), dict.fromkeys((A, B, C, D), OURS)), [A]
    for _ in range(4):
        turns.append(endpoints.after_failure(turns[-1]))
    assert turns == [A, B, C, D, A]
    endpoints.on_success()
    assert endpoints.after_failure(C) == A


@pytest.mark.parametrize("member", [B, C])
def test_another_cluster_is_refused_while_a_member_of_the_known_one_answers(member):
    endpoints = surveyed(following(), DEAD | {A: OTHER, member: OURS})
    assert endpoints.admit(A, OTHER) == f"{A}: another etcd cluster answers (b2, not a1)"
    assert endpoints.usable[0] == member


def test_another_cluster_is_accepted_at_a_configured_address_once_the_known_one_stays_silent():
    endpoints = following()
    for found in ({A: OTHER}, {A: OTHER, C: OURS}, {A: OTHER}):
        endpoints.on_identities_checked(DEAD | found)
        assert endpoints.admit(A, OTHER)
    endpoints.on_identities_checked(DEAD | {A: OTHER, C: OTHER})
    assert endpoints.admit(A, OTHER) == ""
    assert (endpoints.learned, endpoints.usable) == ((), (A, B))


@pytest.mark.parametrize("member", [B, C])
@pytest.mark.parametrize(("was_beside", "final_id"), [(True, OURS), (False, OTHER)], ids=["stranger", "successor"])
def test_a_node_returns_to_its_cluster_from_one_that_had_run_beside_it(member, was_beside, final_id):
    endpoints = surveyed(following(), DEAD | {A: OTHER if was_beside else OURS, C: OURS})
    assert surveyed(endpoints, DEAD | {A: OTHER}).cluster_id == OTHER
    endpoints.learn(OTHER, ["http://e:2379"])
    answers = DEAD | {A: OTHER, member: OURS}
    asked = (*endpoints.configured, *endpoints.candidates)
    surveyed(endpoints, {address: answers.get(address, "timed out") for address in asked})
    assert (endpoints.cluster_id, endpoints.usable[0]) == (final_id, member if was_beside else A)


@pytest.mark.parametrize("cluster_id", [OTHER, NAMELESS])
def test_another_cluster_is_never_accepted_at_a_learned_address(cluster_id):
    endpoints = surveyed(following(), DEAD | {C: cluster_id})
    assert endpoints.admit(C, cluster_id)
    endpoints.learn(cluster_id, ["http://e:2379"])
    assert (endpoints.cluster_id, endpoints.usable, endpoints.learned) == (OURS, (A, B), (C, D))


def test_a_proxy_that_names_no_cluster_is_accepted_at_a_configured_address():
    endpoints = surveyed(following(), {A: NAMELESS, B: NAMELESS})
    assert (endpoints.admit(A, NAMELESS), endpoints.notices(), endpoints.cluster_id) == ("", [], OURS)


def test_with_following_off_only_configured_addresses_count_whoever_answers_there():
    endpoints = surveyed(following(etcd_follow="off"), {A: OTHER, B: DEAD[B]})
    assert (endpoints.learned, endpoints.admit(A, OTHER)) == ((), "")
    assert endpoints.notices() == [
        f"--etcd names {B}: connection refused; if that lasts, correct --etcd before a restart"
    ]


@pytest.mark.parametrize("follow", ["on", "off"])
def test_addresses_that_disagree_are_reported_until_they_agree(follow):
    endpoints = surveyed(following(etcd_follow=follow), {A: OURS, B: OTHER})
    [problem] = endpoints.disagreements()
    assert (B in problem, endpoints.notices()) == (True, [])
    assert surveyed(endpoints, {A: OURS, B: OURS}).disagreements() == []


PASSWORD = {"etcd_user": "root", "etcd_password": "secret"}
TUNNEL = {"etcd": ("127.0.0.1:1",)}


@pytest.mark.parametrize(
    ("url", "settings", "learned"),
    [
        ("https://c:2379", {"etcd_https": True}, (C,)),
        ("http://c:2379", {"etcd_https": True}, ()),
        ("https://c:2379", {}, ()),
        ("http://[fd00::1]:2379", {}, ("[fd00::1]:2379",)),
        ("http://c:2379", PASSWORD, (C,)),
        ("http://c:2379", TUNNEL, (C,)),
        ("http://c:2379", TUNNEL | PASSWORD, ()),
        ("http://localhost:2379", TUNNEL, ()),
        ("http://localhost:1", TUNNEL | PASSWORD, ("localhost:1",)),
        ("http://localhost:2379", {}, ()),
        ("http://0.0.0.0:2379", {}, ()),
        *((url, {}, ()) for url in ("", "unix://c:2379", "http://c", "http://c:x", "http://[c:1", "http://c d:1")),
    ],
)
def test_an_advertised_url_is_learned_only_if_it_is_valid_here_and_as_well_protected(url, settings, learned):
    assert following(url, **settings).learned == learned


def test_local_addresses_are_learned_once_a_member_has_advertised_a_configured_one():
    endpoints = following("http://127.0.0.1:1", **TUNNEL)
    endpoints.learn(OURS, ["http://127.0.0.1:2"])
    assert endpoints.learned == ("127.0.0.1:2",)


def test_the_learned_addresses_have_a_bound():
    assert len(following(*(f"http://c:{port}" for port in range(1, 1000))).learned) == LEARNED_MAX
