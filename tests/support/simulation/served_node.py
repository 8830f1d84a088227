"""The real HTTP and Redis ports in front of one node of a simulated cluster, in virtual time.

Clients connect over loopback. Time passes only while no socket is ready, so a busy machine changes no result.
"""

import asyncio
import contextlib
import selectors
import sys
from dataclasses import replace
from functools import partial

from tests.support.api.http_server import PATIENT, an_api
from zephyr.api import client_socket
from zephyr.api.resp.server import RedisApi
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.config import parse_address
from zephyr.node.view import NodeView
from zephyr.protocol.events import CompleteQuery, CompleteRequest, SendPeer
from zephyr.protocol.model import Outcome
from zephyr.runtime.driver import NodeDriver
from zephyr.system.clock import monotonic_s

STEP_S = 0.005


class ServingSimulation(Simulation):
    """Hands the results of some requests to callbacks."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.callbacks = {}

    def _complete(self, simulated, effect):
        is_result = isinstance(effect, CompleteRequest | CompleteQuery)
        if is_result and (done := self.callbacks.pop((simulated.address, effect.request_id), None)):
            result = effect.outcome if isinstance(effect, CompleteRequest) else effect.result
            asyncio.get_running_loop().call_soon(done, effect.request_id, result)
            self.halt()
        else:
            super()._complete(simulated, effect)


class _Selector(selectors.DefaultSelector):
    def __init__(self, cluster):
        super().__init__()
        self._cluster = cluster

    def select(self, timeout=None):
        ready = super().select(0)
        if not ready and timeout != 0:
            self._cluster.wait(min(timeout or STEP_S, STEP_S))
        return ready


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self, cluster):
        self._cluster = cluster
        super().__init__(_Selector(cluster))

    def time(self):
        return self._cluster.now_s


class _Backend(NodeDriver):
    """Leaves the node's timers, turns and effects to the simulation."""

    def __init__(self, cluster, node_id):
        super().__init__()
        self._cluster, self._id = cluster, node_id
        sending = {SendPeer: partial(cluster._send, cluster.nodes[node_id])}
        self.attach(cluster.node(node_id), sending, flush_peers=int, drain_gossip=int)

    def submit(self, request, _now, done):
        ticket = self._cluster.submit(self._id, request)
        if isinstance(ticket, Outcome):
            return ticket
        self._cluster.callbacks[ticket] = done
        return ticket[1]

    def _end_turn_soon(self):
        self._cluster._end_turn_soon(self._cluster.nodes[self._id])


def run_served(cluster, node_id, monkeypatch, client):
    """Run `client(redis_port, http_port)` against a node of a `ServingSimulation`, and return its result."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("zephyr.api.", "zephyr.system.pauses")) and vars(module).get("monotonic_s") is monotonic_s:
            monkeypatch.setattr(module, "monotonic_s", lambda: cluster.now_s)
    # The kernel measures these in real time. On a busy machine, a connection would seem to have waited for seconds.
    monkeypatch.setattr(client_socket, "age_s", lambda _transport: 0.0)
    monkeypatch.setattr(client_socket, "unreachable_s", lambda _transport: 0.0)

    async def serve():
        node = cluster.node(node_id)
        settings = replace(node.settings, http="127.0.0.1:0", redis="127.0.0.1:0")
        http = an_api(settings, _Backend(cluster, node_id), PATIENT, partial(cluster.instant, node_id), node.ledger)
        redis = RedisApi(http.listener)
        await http.bind()
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(http.close)
            await redis.bind()
            redis.connect(NodeView(node), lambda *_: None)
            http.serve(NodeView(node))
            return await client(parse_address(redis.bound_address)[1], parse_address(http.bound_address)[1])

    with asyncio.Runner(loop_factory=partial(_Loop, cluster)) as runner:
        return runner.run(serve())
