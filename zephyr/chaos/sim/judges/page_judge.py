"""Compares the first screen of `/debug` with what is true in a simulation, in situations that have lasted.

    reassuring     its outlook is `work`, or it is green, while ordinary requests at that node fail
    green          it is green, while the condition of an alert that pages holds at a node that has answered it
    symptom-first  a symptom leads, although it shows the cause too, or requests fail because an owner is not running
    forgotten      it does not count and name a member that has saved its state, and is expected back

The judge reads the page and sends its requests in a copy of the process, so the run goes on as it would without it. It
reads the page twice: as an idle node shows it, and after the node has counted the requests that have failed.
It also counts the needless warnings: the looks at which the outlook is not `work`, although all its requests succeed.
"""

import re
from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import partial
from math import inf
from typing import Final, NamedTuple

from zephyr.chaos.sim.judges.paging import paging
from zephyr.chaos.sim.world.admin import collected, scrape
from zephyr.chaos.sim.world.forks import in_copy
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.config import SLOTS
from zephyr.diagnosis.findings import diagnose
from zephyr.diagnosis.outlook import request_outlook
from zephyr.diagnosis.overview import overview
from zephyr.diagnosis.ranking import lead
from zephyr.diagnosis.requests import FAILURES
from zephyr.diagnosis.survey import Survey
from zephyr.documents.cluster import Finding, NodeEntry, RequestOutlook
from zephyr.documents.info import ErrorRow
from zephyr.documents.overview import Overview
from zephyr.protocol.model import Failure, NodeId, Outcome, ReadRequest, WriteRequest
from zephyr.ring.record import version_of
from zephyr.ring.slots import key_slot

TICK_S: Final = 0.5
LASTED_S: Final = 3.0
"""The page is read once in each situation that has lasted so long, each time at the next node."""
KEYS_TRIED: Final = 32
KEYS_MAX: Final = 6
"""Of so many keys, at most so many with different owners are read and written."""
POLL_S: Final = 0.02

SYMPTOMS: Final = frozenset({
    "requests-failing", "rebalancing", "views-disagree", "rings-differ", "not-ready", "too-few-nodes", "state-file",
})  # fmt: skip
CAUSES: Final = frozenset({
    "cut-off", "partition", "crash-loop", "node-exited", "node-silent", "node-stopped", "node-restarting",
    "members-awaited", "outvoted", "tcp-blocked",
})  # fmt: skip
_OF_ABSENCES: Final = (Failure.UNAVAILABLE, Failure.UNKNOWN)


class Screen(NamedTuple):
    """What one node's page says."""

    overview: Overview
    lead: Finding | None
    findings: list[Finding]
    requests: RequestOutlook

    def __str__(self) -> str:
        """Return the headline."""
        return f"{self.overview['status']}: {self.overview['summary']}"


def screen_of(node_id: NodeId, entries: Sequence[NodeEntry]) -> Screen:
    """Return the page for these documents. All slots count as complete, which can only make it greener."""
    survey = Survey(node_id, entries)
    diagnosis = diagnose(survey)
    summed_up = overview(survey, diagnosis, [*[0] * survey.replicas, SLOTS], needed=1)
    return Screen(summed_up, lead(survey, diagnosis.findings), diagnosis.findings, request_outlook(survey).requests)


class PageJudge:
    """Follows a simulation from now on."""

    def __init__(self, simulation: Simulation) -> None:
        self.failure = ""
        """The first violation. It begins with the name of the rule."""
        self.look_count = 0
        self.needless_warning_count = 0
        self._simulation = simulation
        self._situation: Hashable = None
        self._due_s = inf
        self._away: dict[NodeId, tuple[float, set[str]]] = {}
        """Member that has saved -> since when, and the addresses of the processes that have kept its place."""
        self._was_owner = dict.fromkeys(simulation.nodes, True)
        """Whether a node had a place at the last tick at which it ran. It may take another's between two ticks."""
        self._is_copy = False
        simulation.at(simulation.now_s + TICK_S, self._tick)

    def _tick(self) -> None:
        simulation = self._simulation
        if self.failure or self._is_copy:
            return
        self._follow_stops()
        if (situation := self._describe()) != self._situation:
            self._situation, self._due_s = situation, simulation.now_s + LASTED_S
        elif simulation.now_s >= self._due_s and (hosts := self._running()):
            self._due_s = inf
            self.failure, is_needless = in_copy(partial(self._look, hosts[self.look_count % len(hosts)]))
            self.look_count += 1
            self.needless_warning_count += is_needless
        simulation.at(simulation.now_s + TICK_S, self._tick)

    def _running(self) -> list[str]:
        return sorted(filter(self._simulation.is_running, self._simulation.nodes))

    def _describe(self) -> Hashable:
        """Return the faults, and the state of each running process."""
        simulation = self._simulation
        processes = tuple(_state_of(simulation.nodes[host]) for host in self._running())
        faults: list[Iterable[Hashable]] = [simulation.cuts, simulation.udp_blocked]
        faults += simulation.tcp_stalled, simulation.cut_from_etcd
        clocks = tuple(simulation.clock_offsets_ms.items())
        return processes, simulation.etcd_up, simulation.loss, clocks, tuple(frozenset(hosts) for hosts in faults)

    def _follow_stops(self) -> None:
        """Note who has seen a member keep its place. A start of any node outside the ring may replace that member."""
        simulation = self._simulation
        for host in self._running():
            simulated = simulation.nodes[host]
            self._away.pop(host, None)
            is_owner = host in simulated.node.view.owners
            if not (is_owner and self._was_owner.get(host)):
                self._away.clear()
            self._was_owner[host] = is_owner
            for row in simulated.node.view.members:
                if row.is_restarting and row.member.id in simulation.files and not simulation.is_running(row.member.id):
                    self._away.setdefault(row.member.id, (simulation.now_s, set()))[1].add(simulated.address)

    # --- in the copy ------------------------------------------------------------------------------------

    def _look(self, host: str) -> tuple[str, bool]:
        """Return the first violation, and whether the page has warned needlessly."""
        self._is_copy = True
        simulation = self._simulation
        simulation.time_out_first_connections(host)
        self._situation = self._describe()
        began = f"at second {simulation.now_s:.1f}, {host} says"
        entries = collected(simulation, host)
        idle = screen_of(host, entries)
        answered = [entry["id"] for entry in entries if entry["answered"]]
        violations = [*self._of_alerts(idle, answered), *self._of_stops(idle, host, answered), *_of_order(idle)]
        absent = [owner for owner in simulation.node(host).view.owners if not simulation.is_running(owner)]
        if (failed := self._failed_request(host)) is not None:
            own = next(entry for entry in entries if entry["id"] == host)
            assert own["info"] is not None
            assert failed.failure is not None
            row: ErrorRow = {
                "protocol": "http", "command": "PUT", "client": "", "client_name": "", "reason": failed.failure.value,
                "summary": "", "count": 1, "recent": 1, "age_s": 0.0, "detail": "", "is_public": True,
            }  # fmt: skip
            own["info"]["troubles"] = [row]
            busy = screen_of(host, entries)
            violations += _of_order(busy, absent if failed.failure in _OF_ABSENCES else ())
            # Nothing tells an idle node in advance which request will lose a packet.
            for screen in (busy,) if simulation.loss else (idle, busy):
                violations += _of_assurances(screen, failed)
        is_needless = failed is None and idle.requests != "work" and self._describe() == self._situation
        return next((f"{rule}: {began} {detail}" for rule, detail in violations), ""), is_needless

    def _of_alerts(self, screen: Screen, answered: list[NodeId]) -> Iterator[tuple[str, str]]:
        if screen.overview["status"] == "healthy":
            for alert in paging([scrape(self._simulation, node_id) for node_id in answered]):
                yield "green", f"'{screen}', while {alert} holds"

    def _of_stops(self, screen: Screen, host: str, answered: list[NodeId]) -> Iterator[tuple[str, str]]:
        simulation = self._simulation
        record = simulation.node(host).record
        observers = {simulation.nodes[node_id].address for node_id in answered}
        counted = {row["id"] for row in screen.overview["members"]}
        said = " ".join(f"{it['summary']} {it['next_step']}" for it in screen.findings if it["present"])
        for member, (since_s, seen_by) in self._away.items():
            is_loadable = simulation.now_s + LASTED_S < since_s + simulation.settings.tombstone_grace
            is_wanted = record is not None and member not in record.admin_commands.drained
            is_named = re.search(rf"\b{member}\b|\d+ more\b", said)
            if is_loadable and is_wanted and seen_by & observers and not (member in counted and is_named):
                yield "forgotten", f"'{screen}', and does not count and name {member}"

    def _failed_request(self, host: str) -> Outcome | None:
        """Read and write some keys. Return the first failure, unless the situation has changed meanwhile."""
        simulation, ring = self._simulation, self._simulation.node(host).ring
        keys = [b"{page-judge/%d}" % number for number in range(KEYS_TRIED)]
        by_owners = {frozenset(ring.owners(key_slot(key))): key for key in keys}
        try:
            handles = [
                simulation.submit(host, request)
                for key in list(by_owners.values())[:KEYS_MAX]
                for request in (ReadRequest(key + b"/read"), WriteRequest(key, b"value"))
            ]
            while self._describe() == self._situation:
                outcomes = [simulation.outcome(handle) for handle in handles if simulation.has_ended(handle)]
                failed = next((it for it in outcomes if it.failure is not None and it.failure.value in FAILURES), None)
                if failed is not None or len(outcomes) == len(handles):
                    return failed
                simulation.wait(POLL_S)
        except AssertionError:  # A check of the scenario, which has gone on meanwhile. The original run reports it.
            pass
        return None


def _state_of(simulated: SimulatedNode) -> Hashable:
    """Return a process, its rings, the members that it has given up, and whether it stops."""
    node = simulated.node
    rings = node.view.version, version_of(node.reconciler.record)
    return simulated.address, rings, node.coordinator.routes.placements.unreachable, node.member.state


def _of_assurances(screen: Screen, failed: Outcome) -> Iterator[tuple[str, str]]:
    if screen.requests == "work" or screen.overview["status"] == "healthy":
        yield "reassuring", f"'{screen.requests}' under '{screen}', while a request fails: {failed.detail}"


def _of_order(screen: Screen, absent: Sequence[NodeId] = ()) -> Iterator[tuple[str, str]]:
    """`absent` are the owners that do not run while requests fail."""
    if screen.lead is not None and screen.lead["code"] in SYMPTOMS:
        shown = [found["summary"] for found in screen.findings if found["code"] in CAUSES and not found["past"]]
        for cause in (*shown, *(f"{owner} is not running" for owner in absent)):
            yield "symptom-first", f"'{screen}', although {cause}"
