"""Derives the cluster's health from the status of all nodes, for `/cluster/health` and `zephyr health --cluster`.

A problem makes the cluster unhealthy, and a notice does not. This module decides which states are which, and describes
each in one sentence. It reads the entries of `/debug/cluster`, in which any value from a peer may be null. A live node
that does not respond is a problem itself, because the data that it must still copy is unknown. The module is pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeAlias

from zephyr.api.admin.zones import overloaded
from zephyr.documents.redaction import without_clients_text
from zephyr.etcd.lease import REASON_AT_START
from zephyr.protocol.model import VERDICT_AGREED, VERDICT_RESTARTING, NodeId
from zephyr.ring.ring import RingMember
from zephyr.telemetry.error_stats import RECENT_S

NO_ETCD = "unconfirmed"
"""The `verdict` on every live member while a node cannot reach etcd. One sentence about etcd replaces them all."""
MANY_ERRORS = 30
"""This many recent errors in the cluster raise a notice. Libraries cause a few, when they probe for commands."""
ERRORS_NAMED_MAX = 3
MEMBERS_NAMED_MAX = 5

NodeEntry: TypeAlias = Mapping[str, Any]
"""One node's entry in `/debug/cluster`."""


def health_page(
    node_id: NodeId, nodes: Sequence[NodeEntry], not_asked: Sequence[NodeId], *, sees_keys: bool = False
) -> dict[str, Any]:
    """Return the cluster's health as seen by `node_id`. The entries of other nodes may omit undisputed members."""
    own = next(node for node in nodes if node["id"] == node_id)
    ring = own["views"]["ring"]
    answered = [node for node in nodes if node["answered"]]
    copying = {node["id"]: pending for node in answered if (pending := _info(node).get("slots_pending"))}
    problems = [*_of_the_ring(own, answered), *_of_members(own, answered), *_of_nodes(own, nodes)]
    if _is_starting(own) and not _restarting(own):  # Gossip and etcd have reported nothing yet.
        others = [node for node in nodes if node is not own]
        problems = [f"{node_id} is starting, and has no ring yet", *_of_nodes(own, others)]
    problems += _of_addresses(own, answered)
    problems += _merged({node["id"]: _info(node) for node in answered}, "problems")
    problems += _problems_of_state_files(answered)
    return {
        "node": node_id,
        "healthy": not problems,
        "problems": problems,
        "notices": [
            *(report["summary"] for report in own["views"]["data_loss"]["reports"]),
            *_notices(own),
            *_merged({node["id"]: _info(node) for node in answered}),
            *_of_keyrings(answered),
            *_of_client_security(answered),
            *_of_memory(answered),
            *_of_zones(own),
            *_notices_of_state_files(answered),
            *_of_errors(answered, sees_keys=sees_keys),
        ],
        "ring": {"epoch": ring["epoch"], "digest": ring["digest"], "owners": len(ring["owners"])},
        "data_loss": own["views"]["data_loss"],
        "copies_missing": sum(copying.values()),
        "copies_left_out": sum(_info(node).get("copies_left_out") or 0 for node in answered),
        "copying": copying,
        "drained": ring["drained"],
        "restarting": _restarting(own),
        "answered": [node["id"] for node in answered],
        "silent": [node["id"] for node in nodes if not node["answered"]],
        "not_asked": list(not_asked),
    }


def disputed_members(node: NodeEntry) -> dict[NodeId, str]:
    """Return the members on which gossip and etcd disagree in a node's view, each with the reason."""
    is_cut = node["views"]["etcd"]["state"] == "unreachable" or _is_starting(node)
    return {
        row["id"]: row["reason"] or "reason unknown"
        for row in node["views"]["members"]
        if row["verdict"] != VERDICT_AGREED and not (is_cut and row["verdict"] == NO_ETCD)
    }


def _is_starting(node: NodeEntry) -> bool:
    """Return whether a node has no ring, although nothing has gone wrong with etcd so far."""
    return _ring(node)[0] == "0" and (node["views"]["etcd"]["reason"] or "") in ("", REASON_AT_START)


def _restarting(node: NodeEntry) -> list[NodeId]:
    return [row["id"] for row in node["views"]["members"] if row["verdict"] == VERDICT_RESTARTING]


def _of_zones(own: NodeEntry) -> Iterable[str]:
    """Yield the zones whose members hold far more keys than their weights ask for. The placement is intended."""
    rows = [row for row in own["views"]["members"] if row["in_ring"]]
    members = tuple(RingMember(row["id"], row.get("weight", 1.0), row.get("zone", "")) for row in rows)
    for zone, ids, share, even_share in overloaded(members, _info(own).get("replicas") or 1):
        yield (
            f"{f'zone {zone}' if zone else 'the group without a --zone'} is too small: {_some(ids)} "
            f"{'holds' if len(ids) == 1 else 'hold'} up to about {share:.0%} of the keys instead of {even_share:.0%}, "
            "and may evict early; give the zones equal weight, or give these nodes more --memory"
        )


def _some(ids: Sequence[NodeId]) -> str:
    more = len(ids) - MEMBERS_NAMED_MAX
    return ", ".join(ids[:MEMBERS_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def _of_memory(answered: Iterable[NodeEntry]) -> Iterable[str]:
    for node in answered:
        if left_out := _info(node).get("copies_left_out"):
            yield f"{node['id']} had no memory for {left_out} copies in the last rebalancing"
        if withheld_mib := (_info(node).get("bytes_withheld") or 0) >> 20:
            yield f"{node['id']} is near its memory limit, and has shrunk its store by {withheld_mib} MiB"


def _problems_of_state_files(answered: Iterable[NodeEntry]) -> Iterable[str]:
    for node in answered:
        file = _info(node).get("state_file", {})
        yield from (f"{node['id']}: {problem}" for problem in file.get("problems", ()))
        if count := file.get("waiting_values"):
            absent = ", ".join(file["waiting_for"]) or "other owners"
            yield f"{node['id']} cannot serve {count} saved values without {absent}"


def _notices_of_state_files(answered: Iterable[NodeEntry]) -> Iterable[str]:
    """Yield the data lost at startup. These are only notices, because nothing can be done about them."""
    for node in answered:
        file = _info(node).get("state_file", {})
        yield from (f"{node['id']} lost data from its state file: {loss}" for loss in file.get("losses", ()))
        yield from (f"{node['id']}: {notice}" for notice in file.get("notices", ()))


def _of_errors(answered: Iterable[NodeEntry], *, sees_keys: bool) -> Iterable[str]:
    """Name the most frequent errors if there are many. This is only a notice: the application may be at fault."""
    counts: Counter[str] = Counter()
    for node in answered:
        info: Any = _info(node)
        for row in (info if sees_keys else without_clients_text(info)).get("troubles", ()):
            counts[f"{row['command']}, {row.get('summary') or row['reason']}"] += row["recent"] or 0
    if counts.total() >= MANY_ERRORS:
        named = "; ".join(f"{name}: {count}" for name, count in (+counts).most_common(ERRORS_NAMED_MAX))
        yield f"{counts.total()} requests were refused or failed in the last {RECENT_S} s ({named}); see zephyr top"


def _notices(own: NodeEntry) -> Iterable[str]:
    """Yield what an operator should know, although it does not make the cluster unhealthy."""
    upgrade = own["views"]["upgrade"]
    if upgrade["state"] not in ("finished", None) and own["views"]["ring"]["owners"]:
        yield upgrade["summary"]
    for name in own["views"]["ring"]["drained"]:  # A drain outlasts the member, whose id may be used again.
        yield f"{name} is drained, and owns nothing even after a restart; to end that, run zephyr drain {name} --undo"


def _of_keyrings(answered: Iterable[NodeEntry]) -> Iterable[str]:
    """Yield the remaining steps of enabling peer encryption or rotating a key. There are none without a keyring."""
    by_keys: dict[str, list[NodeId]] = {}
    by_reason: dict[str, list[NodeId]] = {}
    for node in answered:
        keyring = _info(node).get("keyring", {})
        if keyring.get("plaintext") is None:  # An older release.
            continue
        by_keys.setdefault(" ".join(keyring["fingerprints"]), []).append(node["id"])
        by_reason.setdefault(keyring["plaintext"], []).append(node["id"])
        if keyring["problem"]:
            yield f"{node['id']} keeps its previous keyring: {keyring['problem']}"
    if len(by_keys) > 1:
        yield "the keyrings differ: " + "; ".join(f"[{keys}] on {', '.join(ids)}" for keys, ids in by_keys.items())
    for reason, ids in by_reason.items():
        if reason and any(by_keys):
            yield f"plaintext is still accepted from peers on {', '.join(ids)}: {reason}"


def _of_client_security(answered: Iterable[NodeEntry]) -> Iterable[str]:
    """Yield unusable token or TLS files, and the remaining steps of securing the client ports."""
    states = {node["id"]: _info(node).get("security", {}) for node in answered}
    yield from _merged(states)
    unlocked = [node["id"] for node in answered if node["info"] and states[node["id"]].get("tokens") is None]
    if unlocked and any(state.get("tokens") is not None for state in states.values()):
        yield f"{', '.join(unlocked)}: no token is required, unlike on the other nodes"


def _merged(states: Mapping[NodeId, dict[str, Any]], field: str = "notices") -> Iterable[str]:
    """Yield each distinct sentence in a field, prefixed with the ids of all nodes that report it."""
    by_notice: dict[str, list[NodeId]] = {}
    for node_id, state in states.items():
        for notice in state.get(field, ()):
            by_notice.setdefault(notice, []).append(node_id)
    return (f"{', '.join(ids)}: {notice}" for notice, ids in by_notice.items())


def _info(node: NodeEntry) -> dict[str, Any]:
    return node["info"] or {}


def _of_the_ring(own: NodeEntry, answered: Iterable[NodeEntry]) -> Iterable[str]:
    mine = _ring(own)
    if mine[0] == "0":
        yield f"{own['id']} has no ring yet"
    for other in answered:
        theirs = _ring(other)
        if theirs != mine:
            yield f"{other['id']} has {_named(theirs, mine)}, {own['id']} has {_named(mine, theirs)}"


def _ring(node: NodeEntry) -> tuple[str, str]:
    """Return the number and the digest of a node's ring. The number is 0 without a ring."""
    ring = node["views"]["ring"]
    return ring["epoch"] or "0", ring["digest"] or ""


def _named(ring: tuple[str, str], other: tuple[str, str]) -> str:
    number, digest = ring
    if number == "0":
        return "no ring"
    return f"ring {number}" if number != other[0] else f"ring {number} ({digest})"


def _of_members(own: NodeEntry, answered: Iterable[NodeEntry]) -> Iterable[str]:
    """Yield one sentence for each member that any node disputes, preferring this node's own reason."""
    reported = disputed_members(own)
    yield from (f"{member}: {reason}" for member, reason in reported.items())
    for other in answered:
        for member, reason in disputed_members(other).items():
            if member not in reported:
                reported[member] = reason
                yield f"{member}, as {other['id']} sees it: {reason}"


def unreached_words(node_id: NodeId) -> str:
    """Return the phrase by which `zephyr doctor` recognises the problem of an unreachable advertised address."""
    return f" cannot reach {node_id} at the address that it announces"


def _of_addresses(own: NodeEntry, answered: Sequence[NodeEntry]) -> Iterable[str]:
    """Yield each member that runs, although most other members cannot connect to it."""
    running = {node["id"] for node in answered}
    cut_from: dict[NodeId, list[NodeId]] = {}
    for node in answered:
        disputed = disputed_members(node)
        for row in node["views"]["members"]:
            if row["id"] in disputed and _runs_out_of_reach(row, has_answered=row["id"] in running):
                cut_from.setdefault(row["id"], []).append(node["id"])
    for row in own["views"]["members"]:
        others = cut_from.get(row["id"], ())
        if 2 * len(others) > len(running - {row["id"]}) and row.get("peer"):
            yield (
                f"{_some(others)}{unreached_words(row['id'])}, {row['peer']}: "
                "correct its --advertise, or open that port"
            )


def _runs_out_of_reach(row: dict[str, Any], *, has_answered: bool) -> bool:
    """Return whether a member is unroutable although it seems to be running. A suspected owner may have died."""
    gossip = row["gossip"]["state"]
    is_alive = (
        gossip == "alive"
        or (gossip == "suspect" and (has_answered or not row["in_ring"]))
        or (gossip == "unknown" and row["etcd"]["state"] == "registered")
    )
    return is_alive and row["routable"] is False and row["verdict"] != VERDICT_RESTARTING


def _of_nodes(own: NodeEntry, nodes: Iterable[NodeEntry]) -> Iterable[str]:
    gone = {row["id"] for row in own["views"]["members"] if row["gossip"]["state"] in ("dead", "left")}
    gone.update(_restarting(own))
    for node in nodes:
        name, info = node["id"], _info(node)
        if not node["answered"]:
            if name not in gone:  # It is expected that a dead member does not answer.
                yield f"{name} did not respond: {node['reason']}"
            continue
        etcd, pending = node["views"]["etcd"], info.get("slots_pending")
        if etcd["state"] == "unreachable":
            yield f"{name} cannot reach etcd: {etcd['reason'] or 'reason unknown'}"
        elif etcd["state"] == "connected" and etcd["reason"]:  # etcd refuses writes, or has a newer release's record.
            yield f"{name}: {etcd['reason']}"
        if pending is None:
            yield f"{name} did not report its rebalancing progress"
        elif pending:
            left_s = info["copied_in_s"]
            left = "" if left_s is None else f", in about {max(1, round(left_s))} s"
            yield f"{name} still has {pending} slots to copy{left}"
        elif not info["ready"]:
            yield f"{name} is not ready"
