"""The admin endpoints of simulated nodes, so that a test or a scenario reads what an operator would.

The product's own `AdminEndpoints` build the documents, choose the peers and check their responses. Only the way between
them is simulated. A look takes no virtual time, and does not change the run.
"""

import asyncio
import json
import random
from typing import Any, cast

from zephyr.api.access import AccessControl
from zephyr.api.admin.gather import StatusCollector
from zephyr.api.admin.pages import AdminEndpoints
from zephyr.api.admin.peer_pages import PeerPages
from zephyr.api.backend import Backend
from zephyr.api.http.limits import HttpLimits
from zephyr.api.http.responses import ResponseBuilder
from zephyr.chaos.sim.world.machines import retransmission_s
from zephyr.chaos.sim.world.network import Name
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.documents.cluster import NodeEntry
from zephyr.documents.info import SecurityInfo
from zephyr.documents.setup import SetupState, no_setup
from zephyr.errors import NoAnswerError
from zephyr.node.view import NodeView
from zephyr.protocol.calls import Later
from zephyr.protocol.model import Member
from zephyr.protocol.operations.cluster import PageText, ReadPage
from zephyr.protocol.operations.refusals import Refusal
from zephyr.telemetry.metrics import Metrics
from zephyr.telemetry.slow_log import SlowLog


def cluster_health(simulation: Simulation, host: Name) -> Any:
    """Return `/cluster/health` of a running node, as decoded JSON."""
    return asyncio.run(read_cluster_health(simulation, host))


async def read_cluster_health(simulation: Simulation, host: Name) -> Any:
    """Like `cluster_health`, inside an event loop."""
    return json.loads(json.dumps(await _asking(simulation, host).cluster_health(sees_keys=True)))


def debug_cluster(simulation: Simulation, host: Name) -> Any:
    """Return `/debug/cluster` of a running node, as decoded JSON."""
    return json.loads(asyncio.run(_asking(simulation, host).cluster_snapshot()).document)


def collected(simulation: Simulation, host: Name) -> list[NodeEntry]:
    """Return the documents on which a running node bases its diagnosis. They count as taking no time."""
    endpoints = _asking(simulation, host)
    entries, _ = asyncio.run(endpoints.collector.disagreements(endpoints.served_node().view, endpoints.own_entry))
    return [entry | {"took_ms": 0.0} for entry in entries]


def scrape(simulation: Simulation, host: Name) -> dict[str, float]:
    """Return those metrics of a running node that have no labels. It has none of a process."""
    samples = (sample for metric in _endpoints(simulation, host).metrics.collect() for sample in metric.samples)
    return {sample.name: sample.value for sample in samples if not sample.labels}


def _asking(simulation: Simulation, host: Name) -> AdminEndpoints:
    endpoints = _endpoints(simulation, host)
    endpoints.collector = StatusCollector(endpoints.settings.id, _SimulatedPeerPages(simulation, host))
    return endpoints


def _endpoints(simulation: Simulation, host: Name) -> AdminEndpoints:
    simulated = simulation.nodes[host]
    settings, view = simulated.node.settings, NodeView(simulated.node)
    metrics = Metrics(lambda: simulation.instant(host), simulated.node.ledger)
    metrics.node = view
    adapters = _Adapters(metrics)
    endpoints = AdminEndpoints(
        settings,
        backend=cast("Backend", None),  # Status documents change nothing.
        served_node=lambda: view,
        host=adapters,
        disk=adapters,
        answers=ResponseBuilder(settings),
        now=lambda: simulated.started,  # The endpoints count the uptime from their own creation.
        metrics=metrics,
        limits=HttpLimits(),
        access=AccessControl(is_locked=False),
        slow_log=SlowLog(settings),
    )
    endpoints.now = metrics.now
    return endpoints


class _SimulatedPeerPages(PeerPages):
    """Reads the documents of those peers that would answer in time, by the routes of `zephyr.peer.tcp`."""

    def __init__(self, simulation: Simulation, host: Name) -> None:
        self._simulation = simulation
        self._host = host
        self._rng = random.Random(f"{simulation.seed}/{host}/{simulation.now_s}")
        self._served: dict[Name, AdminEndpoints] = {}

    async def read(self, member: Member, path: str, timeout_s: float) -> PageText | Refusal:
        simulation = self._simulation
        route = self._route(member.id)
        if sum(map(self._round_trip_s, route, route[1:], strict=False)) >= timeout_s:
            raise TimeoutError
        if member.id not in self._served:
            self._served[member.id] = _endpoints(simulation, member.id)
        page = self._served[member.id].links.serve(ReadPage(path), b"", simulation.instant(member.id))
        assert not isinstance(page, Later)
        return page

    def _route(self, target: Name) -> list[Name]:
        """Return the hosts from this one to the target. A connection is used even if it is about to time out."""
        asking = self._simulation.nodes[self._host]
        if all(peer.id != target for peer in asking.peers):
            raise NoAnswerError(f"{target} is dead, has left, or is not known here yet")
        if self._are_linked(self._host, target):
            return [self._host, target]
        for helper in asking.connected:
            if self._are_linked(helper, target):
                return [self._host, helper, target]
        raise NoAnswerError(f"no member reaches {target}")

    def _are_linked(self, one: Name, other: Name) -> bool:
        nodes = self._simulation.nodes
        return any(a in nodes and b in nodes[a].connected for a, b in ((one, other), (other, one)))

    def _round_trip_s(self, sender: Name, receiver: Name) -> float:
        simulation = self._simulation
        target = simulation.nodes.get(receiver)
        if target is None or target.stopped or not simulation.is_open(sender, receiver):
            raise TimeoutError
        if sender in simulation.tcp_stalled or receiver in simulation.tcp_stalled:
            raise TimeoutError
        loss = simulation.loss_between(sender, receiver)
        late_s = sum(retransmission_s(lambda: self._rng.random() < loss) for _way in ("request", "reply"))
        return late_s + max(0.0, target.resumes_s - simulation.now_s)


class _Adapters:
    """The `ApiHost` and the `Disk` of a node without sockets or files."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    def are_peers_behind(self) -> bool:
        return False

    def redis_port(self) -> int | None:
        return None

    def security_status(self) -> SecurityInfo:
        return {
            "keyring": {"fingerprints": [], "plaintext": "", "problem": ""},
            "security": {"tokens": None, "tls": "off", "certificate_serial": None, "exposures": [], "notices": []},
        }

    def setup_status(self) -> SetupState:
        return no_setup()

    def notices(self) -> list[str]:
        return self._metrics.notices()

    def problems(self) -> list[str]:
        return []

    async def reserve(self, size_bytes: int) -> tuple[str, str]:
        raise NotImplementedError

    async def unreserve(self) -> None:
        raise NotImplementedError

    def status(self) -> tuple[list[str], list[str]]:
        return [], []
