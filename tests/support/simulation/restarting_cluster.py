"""A simulated cluster whose nodes save their state, and load it again."""

from dataclasses import replace

from zephyr.chaos.sim.faults import SETTINGS
from zephyr.chaos.sim.simulator import Simulation
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Outcome, ReadRequest, WriteRequest
from zephyr.store.record import record_value

KEY, OTHER = b"key", b"other"


class Restarts:
    """A cluster with state folders, whose nodes remember about 110 deletions. All have old values of two keys."""

    version_max = CLUSTER_VERSION_MAX

    def __init__(self, count=3, **settings):
        self.ids = [f"n{number}" for number in range(1, count + 1)]
        settings = {"state_dir": "state", "shutdown_delay": 0.5, "memory": 128 << 10, **settings}
        self.simulation = Simulation(1, settings=replace(SETTINGS, **settings))
        self.simulation.version_max = self.version_max
        self.simulation.tick_etcd(0.5, 600)
        self.start(*self.ids)
        for key in KEY, OTHER:
            self.write(key, b"old", quorum="all")

    def node(self, node_id):
        return self.simulation.nodes[node_id].node

    def wait(self, duration_s):
        self.simulation.run_until(self.simulation.now_s + duration_s)

    def until(self, is_done):
        give_up_s = self.simulation.now_s + 60
        while not is_done():
            assert self.simulation.now_s < give_up_s
            self.wait(0.05)

    def stop(self, *node_ids):
        for node_id in node_ids:
            self.simulation.leave(node_id)
        self.until(lambda: not any(map(self.simulation.is_running, node_ids)))
        for node_id in node_ids:
            assert node_id in self.simulation.files
            self.simulation.crash(node_id)

    def start(self, *node_ids):
        for node_id in node_ids:
            self.simulation.start(node_id)
        self.until(self.is_in_sync)
        self.wait(1)

    def is_in_sync(self):
        nodes = [simulated.node for simulated in self.simulation.nodes.values()]
        return len(nodes) == len(self.ids) and all(not node.readiness() and node.rebalancing.is_done for node in nodes)

    def ask(self, request, by="n1"):
        result = self.simulation.submit(by, request)
        if not isinstance(result, Outcome):
            self.until(lambda: result in self.simulation.outcomes)
            return self.simulation.outcomes[result]
        return result

    def write(self, key, value, by="n1", **options):
        outcome = self.ask(WriteRequest(key, value, **options), by)
        assert outcome.failure is None
        return outcome

    def write_without(self, missing, value, by="n1", **options):
        """Let some owners miss a write. They stay cut off, so that nothing repairs them before the stop."""
        self.simulation.tcp_stalled = dict.fromkeys(missing, True)
        self.write(KEY, value, by, **options)

    def stop_all(self):
        self.stop(*self.ids)
        self.simulation.tcp_stalled = {}

    def forget_deletions(self, by="n1"):
        for number in range(150):
            self.simulation.submit(by, WriteRequest(b"many/%d" % number, None))
        self.wait(0.2)

    def read(self, key):
        outcome = self.ask(ReadRequest(key, quorum="all"))
        assert outcome.failure is None
        return outcome.record and record_value(outcome.record)

    def losses(self, node_id):
        return self.node(node_id).status(self.simulation.instant()).state_file.losses

    def reports(self):
        return [line.split(" note restored ")[1].strip() for line in self.simulation.log if " note restored " in line]
