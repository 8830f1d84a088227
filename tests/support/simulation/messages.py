"""For tests of publish/subscribe: a subscriber, publishers, and a tap on their calls."""

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.events import DropSubscribers
from zephyr.protocol.model import PublishRequest, SubscribeRequest
from zephyr.protocol.peer import Operation
from zephyr.protocol.pubsub import CHANNEL

OPERATIONS = (Operation.POSTS, Operation.STREAMS, Operation.SUBSCRIBERS)


class TappedSimulation(Simulation):
    """Counts or drops the calls of publish/subscribe. All subscribers append to `heard`."""

    def __init__(self, seed, *, settings):
        super().__init__(seed, settings=settings)
        self.drops = lambda _caller, _effect: False
        """Selects the calls that vanish."""
        self.heard = []
        self.calls = 0
        self.tell_subscribers = lambda effect: self.heard.append(
            effect.reason if isinstance(effect, DropSubscribers) else effect.text
        )

    def _send(self, caller, effect):
        self.calls += effect.operation in OPERATIONS
        if effect.operation not in OPERATIONS or not self.drops(caller.host, effect):
            super()._send(caller, effect)


def messaging_cluster(count=3, kind=TappedSimulation, **options):
    return start_cluster(count, kind=kind, wait_s=4, memory=1 << 24, shutdown_delay=0.0, **options)


def subscribe(cluster, node_id):
    while not (outcome := cluster.ask(node_id, SubscribeRequest(1, CHANNEL, (b"news",)))).existed:
        if outcome.failure is not None:
            return outcome.failure
    return None


def publish(cluster, node_id, text):
    outcome = cluster.ask(node_id, PublishRequest([(CHANNEL, b"news", text)]))
    return outcome.failure or outcome.replies[0]
