"""A simulated cluster with a subscriber and publishers."""

from dataclasses import replace

from zephyr.chaos.sim.faults import SETTINGS
from zephyr.chaos.sim.simulator import Simulation
from zephyr.protocol.events import DropSubscribers
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Outcome, PublishRequest, SubscribeRequest
from zephyr.protocol.peer import Operation
from zephyr.protocol.pubsub import CHANNEL

OPERATIONS = (Operation.POSTS, Operation.STREAMS, Operation.SUBSCRIBERS)


class Cluster(Simulation):
    """Nodes whose subscribers all append to `heard`."""

    def __init__(self, version_max=CLUSTER_VERSION_MAX, nodes=3, **settings):
        super().__init__(1, settings=replace(SETTINGS, memory=1 << 24, shutdown_delay=0.0, **settings))
        self.drops = lambda _caller, _effect: False
        """Selects calls of publish/subscribe that vanish."""
        self.version_max, self.heard, self.calls = version_max, [], 0
        self.tell_subscribers = lambda effect: self.heard.append(
            effect.reason if isinstance(effect, DropSubscribers) else effect.text
        )
        self.tick_etcd(0.5, 100)
        for number in range(nodes):
            self.start(f"n{number + 1}")
        self.wait(4)

    def _send(self, caller, effect):
        self.calls += effect.operation in OPERATIONS
        if effect.operation not in OPERATIONS or not self.drops(caller.host, effect):
            super()._send(caller, effect)

    def wait(self, duration_s):
        self.run_until(self.now_s + duration_s)

    def ask(self, node_id, request):
        result = self.submit(node_id, request)
        while not isinstance(result, Outcome):
            self.wait(0.001)
            result = self.outcomes.get(result, result)
        return result

    def subscribe(self, node_id):
        while not (outcome := self.ask(node_id, SubscribeRequest(1, CHANNEL, (b"news",)))).existed:
            if outcome.failure is not None:
                return outcome.failure
        return None

    def publish(self, node_id, text):
        outcome = self.ask(node_id, PublishRequest([(CHANNEL, b"news", text)]))
        return outcome.failure or outcome.replies[0]

    def cut(self, one, *others):
        self.cuts.update({way: True for other in others for way in ((one, other), (other, one))})
