"""The codes of all findings, each with its usual wording. Codes are an interface, and their texts are not.

`make reference` writes the runbook's table from this catalogue.
"""

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from zephyr.diagnosis.survey import Survey
from zephyr.diagnosis.traits import Trait
from zephyr.documents.cluster import Finding, Severity
from zephyr.etcd.reasons import OTHER
from zephyr.protocol.model import NodeId

EVIDENCE_MAX = 6
_BY_NUMBER = re.compile(r"\[(\w+)/(\w+)\]")
_PORTS = "by default UDP and TCP 7946, and TCP 7846"
_MORE_MEMORY = (
    "First see which prefixes fill the memory, and how much of them has no TTL, at `/debug#prefixes`. "
    "If all of that is needed, raise --memory, or add nodes."
)
_BY_REASON = OTHER.step
"""The step of a finding about etcd is that of its reason, in `zephyr.etcd.reasons`."""


def admitting(step: str, otherwise: str, subject: str = "{nodes} [is/are]") -> str:
    """Return a step that lets a node in, with both readings. A node of another cluster looks just like a new member."""
    return f"If {subject} meant to share data with the other nodes, {step}. If not, {otherwise}."


KEEP_APART = "copy no keyring, and give another --cluster to the one of the two whose data can be lost"
FORGET_SEEDS = "remove each cluster's addresses from the --join of the other"


class Kind(NamedTuple):
    """What findings of one code have in common. In a text, `{nodes}` names the members, and `[is/are]` agrees."""

    severity: Severity
    summary: str
    impact: str
    """What holds beside any other fault. So it never says that requests work: `zephyr.diagnosis.outlook` does."""
    next_step: str
    alert: str = ""
    """The alert whose entry in the runbook it shares. Without one, the entry is named after the code."""
    blocked: str = ""
    """The impact while this fault keeps the cluster from healing. Empty if it cannot."""
    traits: Trait = Trait.NONE
    explained_by: tuple[Trait | str, ...] = ()
    """Of a symptom: the traits and codes of the faults that explain it on every member."""
    note: str = ""
    """What the row of a blamed member says, where the code itself does not read well."""


_UNREACHED = Trait.OUT_OF_REACH | Trait.CAN_FAIL_REQUESTS
_KEPT_APART = _UNREACHED | Trait.TELLS_WHAT_FAILS | Trait.NOTICED | Trait.EXPLAINS_OUTVOTED
_STOPPED = Trait.STOPPED | Trait.CAN_FAIL_REQUESTS
_SIDE_EFFECT = Trait.OF_A_MEMBER | Trait.BLAMELESS
_ABSENT = (Trait.OUT_OF_REACH, Trait.STOPPED)

# Among findings of one severity, this is the order: causes come before consequences.
KINDS = {
    "peer-refuses": Kind(
        "warning", "{nodes} [is/are] refused by the other nodes",
        "Requests through {nodes} fail, or use data that the other nodes never see. The network is not at fault.",
        admitting("give [it/them] the same settings", KEEP_APART),
        traits=_KEPT_APART, note="refused"),
    "wrong-address": Kind(
        "warning", "The other nodes do not find {nodes} at the address of [its/their] --advertise",
        "Requests through {nodes} may fail, and [its/their] copies may miss writes.",
        "Correct the --advertise of {nodes}, or open and forward that port.",
        traits=_KEPT_APART),
    "seeds-unanswered": Kind(
        "warning", "{nodes} is alone: no seed in --join has ever answered",
        "If its cluster is running, this node serves other data, so keep clients away from it.",
        "Check that --join names the gossip port (by default 7946) of a running node of its own cluster, and not the "
        "HTTP or peer port.",
        traits=Trait.TELLS_WHAT_FAILS | Trait.NOTICED),
    "cut-off": Kind(
        "critical", "Network partition: {nodes} [is/are] cut off from the other nodes",
        "Send clients to the other nodes.",
        f"Repair the network of {{nodes}} ({_PORTS}). Leave the other nodes running: they hold the data.",
        "ZephyrPartition",
        traits=_KEPT_APART, note="cut off"),
    "outvoted": Kind(
        "critical", "This node is outvoted: {nodes} [is/are] down, or beyond a network partition",
        "The cluster does not heal by itself, and flushes fail.",
        "Check whether {nodes} [is/are] really down. If so, start [it/them], or run `zephyr evict --silent`. If not, "
        "repair the network: evicting nodes that run makes two sides, which do not see each other's writes.",
        "ZephyrOutvoted",
        traits=_UNREACHED | Trait.TELLS_WHAT_FAILS),
    "members-awaited": Kind(
        "warning", "Waiting for {nodes}, which may have saved data",
        "Some keys may have fewer copies.",
        "Start {nodes}. To go on without [its/their] data instead, check that [it/they] [is/are] really down, and run "
        "`zephyr evict --silent`.",
        traits=_UNREACHED | Trait.EXPLAINS_OUTVOTED, note="awaited"),
    "partition": Kind(
        "warning", "Network partition: {nodes} [is/are] running, but unreachable",
        "Requests through {nodes} fail.",
        f"Repair the network between the two sides ({_PORTS}). The nodes then rejoin by themselves.",
        "ZephyrPartition",
        traits=_UNREACHED | Trait.TELLS_WHAT_FAILS | Trait.NEEDS_HEALING | Trait.NOTICED, note="running, unreachable"),
    "crash-loop": Kind(
        "warning", "{nodes} [keeps/keep] crashing",
        "Each crash drops the node's connections and its data.",
        "Read the log of {nodes} before each start. Exit code 137 usually means a lack of memory.",
        "ZephyrNodeRestarts",
        traits=_UNREACHED | Trait.NEEDS_HEALING | Trait.NOTICED, note="keeps crashing"),
    "node-exited": Kind(
        "warning", "{nodes} crashed or [was/were] killed",
        "Some keys have fewer copies.",
        "Find the reason in the log of {nodes}, and start [it/them] again.",
        traits=_UNREACHED | Trait.NEEDS_HEALING, note="exited"),
    "node-silent": Kind(
        "warning", "{nodes} stopped responding: dead, paused or unreachable",
        "Some keys have fewer copies.",
        "Check whether {nodes} [is/are] paused, powered off or disconnected. Resume or replace [it/them].",
        traits=_UNREACHED | Trait.NEEDS_HEALING | Trait.NOTICED, note="unresponsive"),
    "node-stopped": Kind(
        "warning", "{nodes} [was/were] stopped, and [has/have] not come back",
        "Some keys have fewer copies.",
        "Start {nodes} again. If a node is gone for good, add another, or run `zephyr evict {id}`.",
        traits=_STOPPED, note="stopped"),
    "nodes-down": Kind(
        "info", "Healed, but {nodes} [is/are] down",
        "The running nodes have taken over, but the cache has less memory and CPU than before.",
        "Start or replace {nodes}."),
    "tcp-blocked": Kind(
        "warning", "TCP between {nodes} and the other nodes is blocked",
        "Requests through {nodes} may fail, and [its/their] copies miss writes.",
        "Open the peer port of {nodes} (by default TCP 7846) in both directions, or correct --advertise.",
        blocked="Some keys have fewer copies, which cannot be restored without those connections.",
        traits=Trait.NETWORK | Trait.CAN_FAIL_REQUESTS | Trait.TELLS_WHAT_FAILS | Trait.NOTICED, note="TCP blocked"),
    "broken-link": Kind(
        "warning", "A network link is broken between {nodes}",
        "Requests through these nodes may be slow or fail.",
        f"Check the routes and firewalls between {{nodes}} ({_PORTS}).",
        traits=Trait.NETWORK | Trait.CAN_FAIL_REQUESTS | Trait.TELLS_WHAT_FAILS | Trait.NOTICED),
    "udp-blocked": Kind(
        "warning", "UDP between {nodes} and the other nodes is blocked",
        "Gossip falls back to TCP, and notices changes later.",
        "Open the gossip port of {nodes} (by default UDP 7946) in both directions.",
        traits=Trait.NETWORK | Trait.NOTICED, note="UDP blocked"),
    "unreliable-node": Kind(
        "warning", "{nodes} [is/are] losing packets",
        "Some requests are slow, and a few may time out.",
        "Check the network interface and links of {nodes}. Until then, `zephyr drain {id}` moves its keys away, if "
        "enough other nodes have room for them.",
        "ZephyrMemberFlaps",
        traits=Trait.NETWORK | Trait.CAN_FAIL_REQUESTS | Trait.TELLS_WHAT_FAILS | Trait.NOTICED,
        note="lossy or stalling"),
    "etcd-unavailable": Kind(
        "warning", "etcd is down or unreachable",
        "Flushes fail, no new node can join, and dead nodes are not replaced.",
        _BY_REASON, "ZephyrEtcdAway",
        blocked="Some keys have fewer copies. Without etcd, no node can take over a dead one's keys, "
        "and flushes fail.",
        traits=Trait.ETCD),
    "node-without-etcd": Kind(
        "warning", "{nodes} cannot reach etcd, although other nodes can",
        "Without etcd, a node serves only while it reaches most other nodes.",
        _BY_REASON, "ZephyrEtcdAway",
        traits=Trait.ETCD, note="cannot reach etcd"),
    "etcd-unusable": Kind(
        "warning", "etcd answers, but {nodes} cannot use it as configured",
        "Nodes may be unable to join or leave.",
        _BY_REASON, "ZephyrEtcdReadOnly",
        blocked="Some keys have fewer copies. Until etcd is usable, no node can take over a dead one's keys.",
        traits=Trait.ETCD),
    "etcd-address-silent": Kind(
        "info", "An address in the --etcd of {nodes} does not answer",
        "A node that restarts knows only those addresses.",
        "Start that member of etcd, or correct --etcd.", "ZephyrEtcdAway",
        traits=Trait.BLAMELESS, explained_by=("etcd-unavailable", "node-without-etcd", "cut-off")),
    "wrong-clock": Kind(
        "warning", "The [clock/clocks] of {nodes} [is/are] wrong",
        "Writes through a node fail while its clock is over 250 ms off.",
        "Repair the time service of {nodes}. If that sets the clock back, restart the node.", "ZephyrClockSkew",
        traits=Trait.CAN_FAIL_REQUESTS | Trait.TELLS_WHAT_FAILS | Trait.NOTICED, explained_by=("wrong-clock",)),
    "node-restarting": Kind(
        "warning", "{nodes} [is/are] restarting",
        "Each key needs a majority of its replicas, and some have fewer copies for now.",
        "Start {nodes} again. If a node is gone for good, run `zephyr evict {id}`.", "ZephyrMemberAway",
        traits=_STOPPED | Trait.BLAMELESS, note="stopped"),
    "requests-failing": Kind(
        "critical", "Valid requests are failing",
        "Applications get errors.", "Run `zephyr top --show errors`.", "ZephyrErrors", traits=Trait.TELLS_WHAT_FAILS),
    "value-too-large": Kind(
        "warning", "Writes are refused because their values exceed --value-max",
        "Many clients hide this error, and go on reading the old value.",
        "Find the client with `zephyr top --show errors`. Store smaller values, or raise --value-max.",
        traits=Trait.TELLS_WHAT_FAILS | Trait.NOTICED),
    "requests-refused": Kind(
        "warning", "Many requests were refused or failed in the last minute",
        "Applications get errors, which their libraries may hide.",
        "Run `zephyr top --show errors`.", "ZephyrRequestsRefused", traits=Trait.TELLS_WHAT_FAILS),
    "settings-differ": Kind(
        "info", "The nodes have different settings", "What a client gets may depend on the node that it asks.",
        "During a rolling change, go on with it. Otherwise give all nodes the same value.",
        traits=Trait.NOTICED),
    "too-few-nodes": Kind(
        "warning", "The cluster has fewer nodes than --replicas",
        "Each key lacks a copy.", "Start more nodes. Lower --replicas only if fewer copies are enough.",
        "ZephyrTooFewNodes",
        traits=Trait.BLAMELESS, explained_by=(Trait.OUT_OF_REACH, "node-stopped")),
    "views-disagree": Kind(
        "warning", "The cluster does not agree on the state of {nodes}",
        "Some requests may be slow.",
        "Wait half a minute: this is normal while nodes join or leave. Then run `zephyr views`.",
        "ZephyrViewsDisagree",
        traits=_SIDE_EFFECT),
    "no-status": Kind(
        "warning", "{nodes} did not report in time",
        "If a node is overloaded or failing, some requests are slow.",
        "Look again in half a minute. If this stays, check the CPU load of the nodes.", "ZephyrLoopLags",
        traits=_SIDE_EFFECT),
    "rings-differ": Kind(
        "warning", "The nodes use different rings",
        "Requests through a node with an older ring may be slow.",
        "Wait a few seconds. If this stays, check the connections to etcd and to peers.", "ZephyrRingsDiffer",
        traits=_SIDE_EFFECT, explained_by=_ABSENT),
    "not-ready": Kind(
        "warning", "{nodes} [is/are] not ready",
        "Load balancers send no requests there.", "Run `zephyr health --ready` on {nodes} for the reason.",
        traits=_SIDE_EFFECT, explained_by=_ABSENT),
    "rebalancing": Kind(
        "warning", "{nodes} [is/are] still copying data",
        "Some keys may have fewer copies.",
        "Wait before you stop another node.", "ZephyrCopiesMissing",
        traits=_SIDE_EFFECT, explained_by=_ABSENT),
    "cannot-save": Kind(
        "warning", "The state [folder/folders] of {nodes} cannot store [its/their] data",
        "Stopping one node is safe, since it hands its data off. Stopping all nodes may lose keys.",
        "Free up disk space for the --state-dir of {nodes}. If there is enough, check that the folder is writable."),
    "state-file": Kind(
        "info", "The saved data of {nodes} needs attention",
        "Keys that no other node holds may be missing.",
        "Check the disk and the folder of --state-dir on {nodes}. [Its/Their] log has the details."),
    "node-too-small": Kind(
        "warning", "{nodes} [has/have] too little memory",
        "Many keys of {nodes} have fewer copies, so they survive fewer failures.",
        "Restart {nodes} with as much --memory as the other nodes have, if the machine has that much, or else with a "
        "lower --weight. Stop only one node at a time.",
        traits=Trait.NOTICED, note="too little memory"),
    "thrashing": Kind(
        "warning", "The cache has too little memory: entries are evicted before they are read",
        "Many reads miss.", _MORE_MEMORY, "ZephyrMemoryFarTooSmall",
        traits=Trait.NOTICED, note="evicts early"),
    "kept-databases-large": Kind(
        "warning", "The kept databases take over half of the memory of {nodes}",
        "Other entries are evicted sooner. Beyond three quarters of the memory, kept entries are evicted too.",
        _MORE_MEMORY, "ZephyrKeptDatabasesLarge"),
    "memory-short": Kind(
        "warning", "{nodes} [is/are] near the memory limit of the container or machine",
        "Entries are evicted early, and the process may be killed.",
        "Lower --memory, or raise the limit.", "ZephyrMemoryLimitNear"),
    "limit-near": Kind(
        "warning", "{nodes} [is/are] near a limit",
        "Requests or connections may soon be refused.",
        "Find what uses it before you raise it: `zephyr top --show slow` lists slow and large requests by client.",
        "ZephyrBoundNear",
        traits=Trait.TELLS_WHAT_FAILS),
    "token-file-invalid": Kind(
        "warning", "The token [file/files] of {nodes} [is/are] invalid",
        "Tokens without a valid line are refused, and a restart would fail.",
        "Correct the line that the evidence names, in the file of --tokens on {nodes}."),
    "certificate-expires": Kind(
        "warning", "A certificate of {nodes} expires soon",
        "Connections fail once it has expired.", "Replace its file.", "ZephyrCertificateExpires"),
    "copies-left-out": Kind(
        "info", "{nodes} had no memory for some copies",
        "Another failure may lose those keys.", _MORE_MEMORY, "ZephyrMemoryFarTooSmall",
        explained_by=("node-too-small",)),
    "many-handshakes": Kind(
        "info", "{nodes} [spends/spend] CPU time on a TLS handshake for most requests",
        "Each such request costs several times as much as one on an open connection.",
        "Let the client keep its connections open, with one pool or session for all its requests.",
        traits=Trait.NOTICED),
    "hot-key": Kind(
        "info", "One hot key keeps {nodes} busy", "More nodes help little, because a key keeps its few owners.",
        "Find the key with `zephyr top`. If it is mostly read, give its clients a near cache. Otherwise split it.",
        traits=Trait.NOTICED),
    "busy": Kind(
        "info", "{nodes} [is/are] responding slowly",
        "Some requests take longer.", "Run `zephyr top --show slow`, and check the CPU load.", "ZephyrSlow",
        traits=Trait.BLAMELESS, explained_by=(Trait.OUT_OF_REACH, Trait.NETWORK, "busy")),
    "member-flapped": Kind(
        "info", "{nodes} [was/were] often suspected or restarted",
        "Some requests may have been slow.", "Run `zephyr events --since 1h`.", "ZephyrMemberFlaps",
        traits=_SIDE_EFFECT),
    "setting-unusable": Kind(
        "info", "An address in a setting of {nodes} leads to the wrong place",
        "The node serves without that address for now.", "Correct the address, or start what should listen there.",
        traits=Trait.NOTICED),
    "setting-overridden": Kind(
        "info", "{nodes} [takes/take] fewer connections than --connections-max",
        "At the lower limit, idle connections are closed, and then new ones are refused.",
        "Raise the limit that the evidence names, or lower --connections-max.", "ZephyrBoundNear",
        traits=Trait.NOTICED),
    "stranger-refused": Kind(
        "info", "Packets from outside the cluster are refused", "The sender cannot join, or read any key.",
        admitting("give it their settings", FORGET_SEEDS, "the sender is")),
    "security-unfinished": Kind(
        "info", "A change of keys, tokens or certificates is unfinished",
        "The protection is not yet as intended.",
        "Repair any file that the evidence calls invalid. Then go on with the change, in the order of "
        "docs/security.md: a step that comes too early locks nodes or clients out."),
    "upgrade-unfinished": Kind(
        "info", "An upgrade is unfinished", "The features of the new release are not available yet.",
        "Once all nodes run the new release, and you will not roll back, run `zephyr upgrade finish`."),
    "zone-too-small": Kind(
        "info", "The zone of {nodes} is too small",
        "Entries may be evicted early.", "Give the zones equal weight, or give {nodes} more --memory."),
    "node-drained": Kind(
        "info", "{nodes} [is/are] drained", "The other nodes hold [its/their] keys.",
        "To give [it/them] keys again, run `zephyr drain {id} --undo`."),
    "database-flushed": Kind(
        "info", "A whole database was flushed in the last hour", "Its keys miss until they are written again.",
        "Nothing, if that was intended. Otherwise stop the client that has the token."),
    "other-state": Kind(
        "info", "{nodes} [has/have] founded an empty cluster beside the state of other nodes",
        "The keys in those files miss, and would be out of date if they were loaded later.",
        "To get them back, stop the cluster, and start it with its former --id and --processes. Otherwise delete the "
        "files."),
    "node-notice": Kind(
        "info", "{nodes} [has/have] a notice", "", "Run `zephyr doctor` on {nodes}."),
    "data-loss": Kind(
        "critical", "Data was lost",
        "Those keys are missing, or have an older value, until they are written again.",
        "Flush the prefixes in which an older value would do harm.", "ZephyrDataLost",
        traits=Trait.LOST_DATA),
    "started-empty": Kind(
        "info", "Started empty, after all nodes were stopped",
        "Keys from before the stop are missing until they are written again.",
        "To keep the data next time, give each node a --state-dir that outlasts the stop. "
        "With Compose, add deploy/keep-state.yml, and use `stop` instead of `down`.",
        traits=Trait.LOST_DATA),
}  # fmt: skip


def has_trait(code: str, trait: Trait) -> bool:
    """Return whether the findings of a code have a trait, or one of several."""
    return bool(KINDS[code].traits & trait)


def explains(cause: str, symptom: str) -> bool:
    """Return whether a fault of one code explains the symptoms of another code on every member."""
    return any(has_trait(cause, it) if isinstance(it, Trait) else cause == it for it in KINDS[symptom].explained_by)


class Cause(NamedTuple):
    """A finding, and the members whose symptoms it explains."""

    finding: Finding
    affected: Collection[NodeId] = ()


def finding(
    survey: Survey, code: str, nodes: Iterable[NodeId], evidence: Iterable[str], *, age_s: float | None = None,
    summary: str = "", impact: str = "", next_step: str = "",
) -> Finding:  # fmt: skip
    """Return a current finding. The texts replace those of its kind."""
    kind, ids = KINDS[code], sorted(nodes)

    def worded(text: str) -> str:
        text = _BY_NUMBER.sub(r"\1" if len(ids) == 1 else r"\2", text)
        return text.replace("{id}", ids[0] if len(ids) == 1 else "ID").replace("{nodes}", survey.names(ids))

    sentences = [f"{text.removesuffix('.')}." for text in dict.fromkeys(evidence) if text]
    if len(sentences) > EVIDENCE_MAX:
        sentences[EVIDENCE_MAX - 1 :] = [f"And {len(sentences) - EVIDENCE_MAX + 1} more."]
    return {
        "code": code,
        "severity": kind.severity,
        "nodes": ids,
        "sides": [],
        "summary": worded(summary or kind.summary),
        "evidence": sentences,
        "impact": worded(impact or kind.impact),
        "next_step": worded(next_step or kind.next_step),
        "runbook": kind.alert.lower() or code,
        "since_unix_ms": survey.moment(age_s),
        "past": False,
        "present": False,
        "still_down": False,
        "blocks_healing": False,
        "returned": [],
        "may_take_writes": [],
    }
