"""A client of nodes whose stores are small enough to fill."""

import itertools

from tests.support.simulation.cluster import IDS
from tests.support.simulation.membership import empty_cluster, rings
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.ring.slots import key_slot

VALUE = incompressible(4000)
ROOM = 170
"""Number of values that fit into one node."""


class FillingClient:
    """Writes and reads large values, in a cluster that it starts. It calls `meanwhile` during each ring change."""

    def __init__(self, ids=IDS, memory=1 << 20, **changes):
        self.cluster = empty_cluster(memory=memory, virtual_nodes=128, shutdown_delay=0.1, **changes)
        self._numbers = itertools.count()
        self.meanwhile = lambda: None
        self.cluster.start_nodes(*ids)
        self.settle()

    def first(self):
        """Return the node that gets all requests."""
        return next(node_id for node_id in sorted(self.cluster.nodes) if not self.cluster.node(node_id).readiness())

    def write(self, count):
        keys = [b"key-%d" % next(self._numbers) for _ in range(count)]
        for key in keys:
            self.cluster.submit(self.first(), WriteRequest(key, VALUE))
            self.cluster.wait(0.002)
        self.cluster.wait(0.02)
        return keys

    def read(self, keys):
        node_id = self.first()
        for key in keys:
            self.cluster.submit(node_id, ReadRequest(key))
        self.cluster.wait(0.3)

    def work_until(self, condition):
        for _ in range(120):
            self.meanwhile()
            self.cluster.wait(0.5)
            if condition():
                return
        raise AssertionError(rings(self.cluster))

    def settle(self):
        def is_settled(node):
            has_all = list(node.view.owners) == sorted(self.cluster.nodes)
            return has_all and node.record.step == "settled" and not node.readiness()

        self.work_until(lambda: all(is_settled(item.node) for item in self.cluster.nodes.values()))

    def kill(self, node_id):
        self.cluster.crash(node_id)
        self.settle()

    def roll(self):
        for node_id, leaving in list(self.cluster.nodes.items()):
            self.cluster.leave(node_id)
            self.work_until(lambda leaving=leaving: leaving.stopped)
            self.cluster.restart(node_id)
            self.settle()

    def copies(self, keys):
        """Return the numbers of copies that occur among these keys."""
        ring = self.cluster.node(self.first()).ring
        return {
            sum(
                self.cluster.node(owner).store.stored(key_slot(key), key) is not None
                for owner in ring.owners(key_slot(key))
            )
            for key in keys
        }

    def total(self, figure):
        return sum(figure(item.node) for item in self.cluster.nodes.values())
