"""Names the peers that answer and refuse. To gossip they look dead or cut off, but the network is not at fault.

What a failed contact proves depends on who began it. Anyone can send packets to a node, but a node dials only its
members and its seeds.

    evidence                                                                finding
    a member's peer port refuses this node for its key, cluster or release  peer-refuses
    refused packets come from the address of a member that gossip misses    peer-refuses
    a seed hangs up, and refused packets come from its host                 peer-refuses
    a member runs, but its announced address leads elsewhere                wrong-address
    any other refused packets                                               stranger-refused, which is only a notice

A gossip port gives no reason, because it answers only those who have the key. So hanging up proves nothing by itself:
a proxy does the same when the node behind it is dead.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from zephyr.diagnosis.catalogue import FORGET_SEEDS, KEEP_APART, KINDS, Cause, admitting, finding
from zephyr.diagnosis.differences import kept_apart_by_etcd
from zephyr.diagnosis.seeds import REFUSED_BY_SEEDS, is_refused_by_seeds
from zephyr.diagnosis.survey import Survey, is_member, listed
from zephyr.diagnosis.vacancies import PRESENT_S, vacancies
from zephyr.documents.setup import FailedContact
from zephyr.protocol.model import NodeId

LASTING_S = 3.0
"""Shorter series of refusals are routine while nodes start, or while two clusters merge."""
FRESH_S = 10.0
"""A closed port counts only so long after the latest attempt, since a running member's may have opened meanwhile."""


class _Mismatch(NamedTuple):
    headline: str
    next_step: str


_KEYRING = _Mismatch("--gossip-keyring differs", admitting("give [it/them] the same --gossip-keyring", KEEP_APART))
_KEYRING_OR_NAME = _Mismatch(
    "--gossip-keyring or --cluster differs",
    admitting("give [it/them] the same --gossip-keyring and --cluster", f"{FORGET_SEEDS}, {KEEP_APART}"),
)
_REFUSALS: dict[str | None, tuple[_Mismatch, str]] = {
    "encrypted": (_KEYRING, "uses a key, and {observer} does not"),
    "plaintext": (_KEYRING, "uses no key, and {observer} requires one"),
    "authentication": (_KEYRING_OR_NAME, "does not use the same key as {observer}, or not for the same cluster"),
    "foreign-cluster": (
        _Mismatch("--cluster differs", admitting("give [it/them] the same --cluster", FORGET_SEEDS)),
        "has another cluster name than {observer}",
    ),
    "foreign-id": (
        _Mismatch(
            "--etcd or --join leads to another cluster",
            admitting("give [it/them] the same --etcd and --join", FORGET_SEEDS),
        ),
        "is not in the cluster of {observer}, but in one of the same name",
    ),
    "version": (
        _Mismatch("their releases are too far apart", admitting("run the same release on [it/them]", KEEP_APART)),
        "has no protocol version in common with {observer}",
    ),
}
"""By the cause of a contact: what to change, and what the observer knows of the other side."""
_MISDIRECTED = {"other-node": "another member answers", "other-program": "another program answers"}


class _Refusal(NamedTuple):
    observer: NodeId
    other: str
    """A member, or the address of a seed."""
    cause: str | None
    since_s: float
    is_incoming: bool


def of_refusals(survey: Survey) -> Iterator[Cause]:
    """Yield the causes that failed contacts show. Each explains why the members that it affects are out of reach."""
    explained = {"foreign-id"} if kept_apart_by_etcd(survey) else set()
    contacts = {
        observer: [
            contact
            for contact in info["setup"]["contacts"]
            if contact["lasted_s"] >= LASTING_S and contact["cause"] not in explained
        ]
        for observer, info in survey.infos.items()
    }
    yield from _of_wrong_addresses(survey, contacts)
    by_mismatch: defaultdict[_Mismatch, list[_Refusal]] = defaultdict(list)
    for observer, lasting in contacts.items():
        for refusal in (*_by_members(survey, observer, lasting), *_by_seeds(survey, observer, lasting)):
            by_mismatch[_mismatch(survey, refusal)].append(refusal)
    if _KEYRING in by_mismatch:  # One fault may look less certain from one side.
        by_mismatch[_KEYRING] += by_mismatch.pop(_KEYRING_OR_NAME, [])
    for mismatch, refusals in by_mismatch.items():
        yield _of_mismatch(survey, mismatch, refusals)
    if not by_mismatch:
        yield from _of_strangers(survey, contacts)


def _since_s(contact: FailedContact) -> float:
    return contact["age_s"] + contact["lasted_s"]


# --- refusals ---------------------------------------------------------------------------------------------


def _by_members(survey: Survey, observer: NodeId, lasting: list[FailedContact]) -> Iterator[_Refusal]:
    vacant = vacancies(survey).open if lasting else {}
    for contact in lasting:
        member = contact["member"]
        if member is None or member not in survey.rows or contact["cause"] not in _REFUSALS:
            continue
        row = survey.rows[member]
        is_missed = is_member(row) or vacant.get(member, PRESENT_S) < PRESENT_S
        is_proof = row["gossip"]["state"] != "alive" if contact["is_incoming"] else contact["port"] == "peer"
        is_void = _is_misdirected(survey, observer, contact) or _has_exited_since(survey, observer, contact)
        if is_missed and is_proof and not is_void:
            yield _Refusal(observer, member, contact["cause"], _since_s(contact), contact["is_incoming"])


def _has_exited_since(survey: Survey, observer: NodeId, refused: FailedContact) -> bool:
    return any(
        later["member"] == refused["member"] and later["cause"] == "closed" and _since_s(later) < refused["age_s"]
        for later in survey.infos[observer]["setup"]["contacts"]
    )


def _by_seeds(survey: Survey, observer: NodeId, lasting: list[FailedContact]) -> Iterator[_Refusal]:
    incoming = {item["address"]: item for item in lasting if item["is_incoming"] and item["cause"] in _REFUSALS}
    for seed in survey.infos[observer]["setup"]["contacts"]:
        address, member = seed["address"], seed["member"]
        if seed["is_seed"] and seed["cause"] == "hung-up" and member not in survey.views:
            refused = incoming.get(address) or incoming.get(address.rpartition(":")[0].strip("[]"))
            if refused is not None:
                yield _Refusal(observer, member or address, refused["cause"], _since_s(refused), is_incoming=True)


def _mismatch(survey: Survey, refusal: _Refusal) -> _Mismatch:
    mismatch = _REFUSALS[refusal.cause][0]
    is_registered = refusal.other in survey.rows and survey.rows[refusal.other]["etcd"]["state"] == "registered"
    return _KEYRING if mismatch is _KEYRING_OR_NAME and is_registered else mismatch  # It has registered under our name.


def _of_mismatch(survey: Survey, mismatch: _Mismatch, refusals: list[_Refusal]) -> Cause:
    blamed = _odd_ones(survey, refusals)
    observers: defaultdict[tuple[str, str | None], set[NodeId]] = defaultdict(set)
    for refusal in refusals:
        observers[refusal.other, refusal.cause].add(refusal.observer)
    evidence = [
        f"{survey.name(other)} is reachable, but " + _REFUSALS[cause][1].format(observer=survey.name(min(ids)))
        for (other, cause), ids in observers.items()
    ]
    summary = f"{KINDS['peer-refuses'].summary}: {mismatch.headline}"
    if blamed == {survey.node_id} and is_refused_by_seeds(survey):
        summary = REFUSED_BY_SEEDS
        evidence.insert(0, f"The reason is that {mismatch.headline}")
    found = finding(
        survey, "peer-refuses", blamed, evidence, age_s=max(refusal.since_s for refusal in refusals),
        summary=summary, next_step=mismatch.next_step,
    )  # fmt: skip
    found["nodes"] = [node for node in found["nodes"] if node in survey.rows]
    if survey.node_id in blamed:
        found["severity"] = "critical"
    return Cause(found, {end for refusal in refusals for end in (refusal.observer, refusal.other)})


def _odd_ones(survey: Survey, refusals: list[_Refusal]) -> set[str]:
    """Return the smaller side. Of two equal ones, it is the one that does not have the ring."""
    there = {refusal.other for refusal in refusals} - survey.views.keys()
    if there:
        here = set(survey.views)
        is_alone = survey.node_id in survey.infos and survey.infos[survey.node_id]["setup"]["unanswered_seeds"]
        has_ring = survey.node_id in survey.own["ring"]["owners"] and not is_alone
        return there if (len(here), has_ring) >= (len(there), True) else here
    # All have answered, so only one direction is refused, as after a step of a rotation that came too early.
    senders = {refusal.other if refusal.is_incoming else refusal.observer for refusal in refusals}
    receivers = {refusal.observer if refusal.is_incoming else refusal.other for refusal in refusals}
    return min(senders, receivers, key=len)


# --- addresses --------------------------------------------------------------------------------------------


def _is_misdirected(survey: Survey, observer: NodeId, contact: FailedContact) -> bool:
    """Return whether a member is known to run and to fit, so that something else has answered at its address."""
    member = contact["member"] or ""
    if contact["is_incoming"] or member not in survey.infos:
        return False
    if contact["cause"] in _MISDIRECTED:
        return True
    keys, own_keys = (survey.infos[node]["keyring"]["fingerprints"] for node in (member, observer))
    cluster_id, own_cluster_id = (survey.views[node]["upgrade"]["cluster_id"] for node in (member, observer))
    has_same_cluster = cluster_id == own_cluster_id or contact["cause"] != "foreign-id"
    return contact["cause"] in _REFUSALS and keys == own_keys and has_same_cluster


def _of_wrong_addresses(survey: Survey, contacts: dict[NodeId, list[FailedContact]]) -> Iterator[Cause]:
    evidence: defaultdict[NodeId, set[str]] = defaultdict(set)
    observers: defaultdict[NodeId, set[NodeId]] = defaultdict(set)
    for observer, lasting in contacts.items():
        cut = {item["member"] for item in survey.infos[observer]["setup"]["contacts"] if item["port"] == "peer"}
        for contact in lasting:
            member = contact["member"] or ""
            if contact["is_incoming"] or member not in survey.infos or not _is_of_this_process(survey, contact):
                continue
            if _is_misdirected(survey, observer, contact):
                found = _MISDIRECTED.get(contact["cause"], _MISDIRECTED["other-program"])
            elif contact["port"] == "gossip" and contact["cause"] == "closed" and member not in cut:
                found = "nothing listens"
            else:
                continue
            announced = f"{survey.name(member)} announces {contact['address']} as its {contact['port']} port"
            evidence[member].add(f"{announced}, but {found} there")
            observers[member].add(observer)
    if wrong := {member for member, ids in observers.items() if 2 * len(ids) >= len(contacts) - 1}:
        texts = sorted(text for member in wrong for text in evidence[member])
        yield Cause(finding(survey, "wrong-address", wrong, texts), wrong.union(*(observers[item] for item in wrong)))


def _is_of_this_process(survey: Survey, contact: FailedContact) -> bool:
    """Return whether a failure is fresh, and has gone on after the member's start."""
    age_s = contact["age_s"]
    return age_s < FRESH_S and age_s + LASTING_S < survey.infos[contact["member"] or ""]["uptime_s"]


# --- strangers --------------------------------------------------------------------------------------------


def _of_strangers(survey: Survey, contacts: dict[NodeId, list[FailedContact]]) -> Iterator[Cause]:
    """Yield a notice, since one of the senders may be a new node that its operator is looking for."""
    senders: defaultdict[_Mismatch, set[str]] = defaultdict(set)
    for lasting in contacts.values():
        for contact in lasting:
            if contact["is_incoming"] and contact["cause"] in _REFUSALS and contact["address"]:
                senders[_REFUSALS[contact["cause"]][0]].add(contact["address"])
    if senders:
        evidence = [f"From {listed(addresses)}: {mismatch.headline}" for mismatch, addresses in senders.items()]
        summary = f"{KINDS['stranger-refused'].summary}: {next(iter(senders)).headline}"
        yield Cause(finding(survey, "stranger-refused", (), evidence, summary=summary))
