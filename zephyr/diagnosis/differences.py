"""Names the settings that should be equal on all nodes, and are not.

A difference is only a notice, because each rolling change passes through one. The use of etcd is the exception: no
procedure changes it, and it keeps a node out of the ring. The differences that keep nodes from talking to each other
never show here, but in `zephyr.diagnosis.refusals`.

No node can detect these mistakes:

- Without `--join`, a node with another `--cluster` or `--etcd` looks like the first node of a new cluster.
- Once a node has found its cluster, a wrong seed at which nothing listens looks like a stopped node.
- A wrong HTTP or Redis address in `--advertise` is dialled only by clients, which may be on another network.
- Only the clients know whether they trust the authority of a `--tls-cert`, and which host names it needs.
- A wrong `--state-dir` that is writable looks like the empty folder of a new node.
- A wrong `--zone` looks intended, and a value that is wrong on all nodes makes no difference between them.
"""

from collections import defaultdict
from collections.abc import Iterator

from zephyr.config import Settings, flag, format_setting
from zephyr.diagnosis.catalogue import FORGET_SEEDS, KINDS, Cause, admitting, finding
from zephyr.diagnosis.survey import Survey, listed
from zephyr.documents.cluster import Finding
from zephyr.protocol.model import NodeId

_BY_NODE = "What a client gets depends on the node that it asks."
_TIMING = "The nodes judge a failure at different times, so healing may come early or late."
_RING = "The ring keeps its former value until all nodes have the new one."
_SCRIPTS = "Scripts on some keys run at another replica, and more of them end with an unknown outcome."

SHARED = {
    "replicas": _RING,
    "virtual_nodes": _RING,
    "read_quorum": _BY_NODE,
    "write_quorum": _BY_NODE,
    "value_max": "Some nodes refuse values that others accept.",
    "collection_max": "Some nodes refuse collections that others accept.",
    "keep_databases": "Some nodes evict entries that the others keep.",
    "tombstone_grace": "Some nodes forget deletions sooner than the others expect.",
    "etcd": "A node that differs from the ring's members gets no place in the ring.",
    "lease_ttl": _TIMING,
    "evict_after": _TIMING,
    "confirm_max": _TIMING,
    "restart_grace": _TIMING,
    "gossip_profile": _TIMING,
    "tokens": "Some nodes refuse clients that others accept.",
    "tls_cert": "Some nodes refuse clients that others accept.",
    "redis": _SCRIPTS,
    "redis_scripts": _SCRIPTS,
    "redis_slot_map": "Cluster clients get different maps from different nodes.",
    "redis_sentinel_names": "Sentinel's clients find their service at some nodes only.",
}
"""The settings that nodes compare, each with the effect of a difference."""
_ONLY_PRESENCE = {"etcd", "tls_cert", "redis"}
"""Their values are each node's own, but all nodes or none should have one."""
_EFFECTS = {flag(name): effect for name, effect in SHARED.items()}


def shared_values(settings: Settings, tokens_checksum: str) -> dict[str, str]:
    """Return what a node reports of `SHARED`. It leaves out the settings that have no effect on it."""
    values = {name: format_setting(settings, name) for name in SHARED}
    values |= {name: "set" if getattr(settings, name) else "none" for name in _ONLY_PRESENCE}
    values["tokens"] = f"a file with the checksum {tokens_checksum}"
    values["redis_sentinel_names"] = ",".join(sorted(settings.redis_sentinel_names)) or "none"
    has_effect = {
        "tokens": bool(settings.tokens),  # A node without any shows as `security-unfinished`.
        "lease_ttl": bool(settings.etcd),
        "redis_scripts": bool(settings.redis),
        "redis_slot_map": bool(settings.cluster_listener),
        "redis_sentinel_names": bool(settings.redis_sentinel_port),
    }
    return {flag(name): value for name, value in values.items() if has_effect.get(name, True)}


def of_differences(survey: Survey) -> Iterator[Cause]:
    """Yield one notice for all settings that differ. It blames no node, because the first may be the only right one."""
    differing: dict[str, str] = {}
    for setting in _EFFECTS:
        by_value: defaultdict[str, list[NodeId]] = defaultdict(list)
        for node_id, info in survey.infos.items():
            if value := info["setup"]["shared"].get(setting):  # It lacks the settings that have no effect there.
                by_value[value].append(node_id)
        if len(by_value) > 1:
            differing[setting] = "; ".join(f"{value} on {survey.names(ids)}" for value, ids in by_value.items())
    if "--etcd" in differing:
        found = _finding(survey, {"--etcd": differing.pop("--etcd")})
        found["severity"] = "warning"
        found["next_step"] = admitting("give all nodes the same --etcd", FORGET_SEEDS, "the node that differs is")
        outside = {member for member, row in survey.rows.items() if not row["in_ring"]}
        yield Cause(found, outside | kept_apart_by_etcd(survey))
    if differing:
        yield Cause(_finding(survey, differing))


def kept_apart_by_etcd(survey: Survey) -> set[NodeId]:
    """Return the nodes that refuse each other's rings while only some use etcd, where they have founded their own."""
    setups = {node: info["setup"] for node, info in survey.infos.items()}
    if len({setup["shared"].get("--etcd") for setup in setups.values()} - {None}) < 2:
        return set()
    refused = ((node, contact) for node, setup in setups.items() for contact in setup["contacts"])
    return {end for node, it in refused if it["cause"] == "foreign-id" for end in (node, it["member"] or node)}


def _finding(survey: Survey, differing: dict[str, str]) -> Finding:
    summary = KINDS["settings-differ"].summary.replace("settings", f"values of {listed(differing)}")
    evidence = (f"{setting} is {values}" for setting, values in differing.items())
    impact = " ".join(dict.fromkeys(_EFFECTS[setting] for setting in differing))
    return finding(survey, "settings-differ", (), evidence, summary=summary, impact=impact)
