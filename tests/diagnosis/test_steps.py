"""A next step does no harm if the diagnosis is wrong. No node can tell a new member from one of another cluster."""

import pytest

from tests.support.api.surveys import Documents
from zephyr.diagnosis.findings import diagnose
from zephyr.diagnosis.refusals import _REFUSALS
from zephyr.documents.setup import no_setup
from zephyr.etcd.reasons import SILENT_ADDRESS_ADVICE


def contact(cause, **fields):
    return {"address": "10.0.0.5:7846", "port": "peer", "cause": cause, "age_s": 1, "lasted_s": 20, **fields}


def refusing(cause):
    """n5 is registered in etcd, and its peer port refuses all others."""
    documents = Documents().lose("n5").remove("n5", has_lease=True)
    documents.rows["n5"].update(gossip={"state": "unknown"}, verdict="etcd-only")
    for info in documents.infos.values():
        info["setup"] = no_setup() | {"contacts": [contact(cause, member="n5")]}
    return documents


def with_setup(size, **setup):
    documents = Documents(size)
    documents.infos["n1"]["setup"] = no_setup() | setup
    return documents


def with_and_without_etcd():
    documents = with_setup(3, shared={"--etcd": "set"})
    documents.infos["n2"]["setup"] = no_setup() | {"shared": {"--etcd": "none"}}
    return documents


def with_refused_clients():
    documents = Documents(3)
    documents.infos["n1"]["troubles"] = [{"reason": "wrong-token", "command": "GET", "recent": 99, "count": 99}]
    return documents


SITUATIONS = [
    *(("peer-refuses", refusing(cause)) for cause in _REFUSALS),
    ("stranger-refused", with_setup(3, contacts=[contact("authentication", is_incoming=True)])),
    ("seeds-unanswered", with_setup(1, unanswered_seeds=["a"], contacts=[contact("hung-up", is_seed=True)])),
    ("settings-differ", with_and_without_etcd()),
    ("requests-refused", with_refused_clients()),
]


@pytest.mark.parametrize(("code", "documents"), SITUATIONS)
def test_a_step_that_lets_someone_in_gives_both_readings(code, documents):
    [step] = [found["next_step"] for found in documents.diagnosis().findings if found["code"] == code]
    belongs, _, does_not = step.partition(" If not,")
    assert belongs.startswith("If ")
    assert does_not
    assert "the same" not in does_not


def test_a_cluster_that_only_a_keyring_keeps_out_is_offered_another_name():
    assert "another --cluster" in refusing("authentication").diagnosis().findings[0]["next_step"]


@pytest.mark.parametrize(("cause", "has_advice"), [("authentication", False), ("own", True)])
def test_a_symptom_has_advice_only_while_no_finding_explains_it(cause, has_advice):
    survey = refusing(cause).survey()
    survey.rows["n5"]["peer"] = "10.0.0.5:7846"  # Only a node's own document has it.
    [symptom] = [text for text in diagnose(survey).problems if "at the address that it announces" in text]
    assert ("--advertise" in symptom) == has_advice


@pytest.mark.parametrize("state", ["connected", "unreachable"])
def test_an_address_of_etcd_is_not_blamed_while_all_of_etcd_fails(state):
    documents, text = Documents(3), f"--etcd names a:1: timed out{SILENT_ADDRESS_ADVICE}"
    for node in documents.ids:
        documents.views[node]["etcd"] = {"state": state, "since_s": 20}
        documents.infos[node] |= {"notices": [text], "notice_codes": [{"text": text, "code": "etcd-address-silent"}]}
    [note] = documents.diagnosis().notices
    assert ("correct --etcd" in note) == (state == "connected")


def test_a_mode_that_is_left_to_change_does_not_get_the_advice_for_keyrings():
    documents = Documents(3)
    documents.infos["n1"]["security"] = {"notices": ["plaintext is still accepted: --tls-mode is optional"]}
    [found] = documents.diagnosis().findings
    assert "--gossip-keyring" not in found["next_step"]
    documents.infos["n1"]["security"]["tokens"] = 2
    assert "--tokens" in documents.diagnosis().findings[0]["next_step"]


@pytest.mark.parametrize("cause", _REFUSALS)
def test_the_headline_of_a_lone_node_stays_when_it_learns_why_its_seeds_refuse_it(cause):
    contacts = [contact("hung-up", is_seed=True)]
    documents = with_setup(1, unanswered_seeds=["a"], contacts=contacts)
    [before] = documents.diagnosis().findings
    contacts.append(contact(cause, is_incoming=True))
    [after] = documents.diagnosis().findings
    assert (before["code"], after["code"], after["summary"]) == ("seeds-unanswered", "peer-refuses", before["summary"])
    assert _REFUSALS[cause][0].headline in after["evidence"][0]


def test_a_node_that_uses_etcd_unlike_the_others_stays_the_headline_when_they_refuse_its_ring():
    documents = with_and_without_etcd()
    for node in documents.ids:
        documents.views[node]["upgrade"] = {"cluster_id": node}
    documents.infos["n1"]["setup"]["contacts"] = [contact("foreign-id", member="n2")]
    documents.sees("n1", "n2", disconnected_s=30).sees("n2", "n1", disconnected_s=30)
    assert documents.found() == ["settings-differ"]


def step_without_etcd(reason, revision):
    documents = Documents(3)
    documents.views["n2"]["etcd"] = {"state": "unreachable", "since_s": 60, "revision": revision, "reason": reason}
    for other in ("n1", "n3"):
        documents.views[other]["etcd"].update(since_s=60)
    return next(found["next_step"] for found in documents.diagnosis().findings if found["code"] == "node-without-etcd")


@pytest.mark.parametrize("reason", ["timed out", "Connection refused", "Socket closed"])
def test_nobody_is_told_to_start_an_etcd_that_other_nodes_reach(reason):
    assert step_without_etcd(reason, 5).startswith("Other nodes reach etcd, so check --etcd on n2 ")


@pytest.mark.parametrize(
    "reason", ["permission denied", "user name is empty", "authentication failed", "Unwrap failed"]
)
def test_a_step_that_lets_a_new_node_into_etcd_gives_both_readings(reason):
    assert step_without_etcd(reason, 0).endswith("If not, correct --etcd or --cluster.")
