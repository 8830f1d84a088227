"""A simulated cluster whose stores are small enough to fill."""

import itertools

from tests.support.simulation.simulated_cluster import IDS, Cluster
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import CLUSTER_VERSION_MAX, ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

VALUE = incompressible(4000)
ROOM = 170
"""Number of values that fit into one node."""


class FullCluster(Cluster):
    def __init__(self, ids=IDS, version=CLUSTER_VERSION_MAX, **changes):
        super().__init__(memory=1 << 20, virtual_nodes=128, shutdown_delay=0.1, **changes)
        self.simulation.version_max = version
        self._numbers = itertools.count()
        self.meanwhile = lambda: None
        for node_id in ids:
            self.simulation.start(node_id)
        self.settle()

    def first(self):
        """Return the node that gets all requests."""
        return next(node_id for node_id in sorted(self.simulation.nodes) if not self.node(node_id).readiness())

    def write(self, count):
        keys = [b"key-%d" % next(self._numbers) for _ in range(count)]
        for key in keys:
            self.simulation.submit(self.first(), WriteRequest(key, VALUE))
            self.wait(0.002)
        self.wait(0.02)
        return keys

    def read(self, keys):
        node_id = self.first()
        for key in keys:
            self.simulation.submit(node_id, ReadRequest(key))
        self.wait(0.3)

    def until(self, condition):
        for _ in range(120):
            self.meanwhile()
            self.wait(0.5)
            if condition():
                return
        raise AssertionError(self.rings())

    def settle(self):
        def is_settled(node):
            has_all = list(node.view.owners) == sorted(self.simulation.nodes)
            return has_all and node.record.step == "settled" and not node.readiness()

        self.until(lambda: all(is_settled(item.node) for item in self.simulation.nodes.values()))

    def kill(self, node_id):
        self.simulation.crash(node_id)
        self.settle()

    def roll(self):
        for node_id, leaving in list(self.simulation.nodes.items()):
            self.simulation.leave(node_id)
            self.until(lambda leaving=leaving: leaving.stopped)
            self.simulation.crash(node_id)
            self.simulation.start(node_id)
            self.settle()

    def copies(self, keys):
        """Return the numbers of copies that occur among these keys."""
        ring = self.node(self.first()).ring
        return {
            sum(self.node(owner).store.stored(key_slot(key), key) is not None for owner in ring.owners(key_slot(key)))
            for key in keys
        }

    def total(self, figure):
        return sum(figure(item.node) for item in self.simulation.nodes.values())
