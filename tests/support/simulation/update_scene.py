"""A simulated cluster in which one key is updated, and the requests that do it."""

from tests.support.simulation.synced_cluster import IDS, Cluster
from zephyr.config import Settings
from zephyr.protocol.model import ReadRequest, UpdateRequest
from zephyr.redis.requests import request_for
from zephyr.store.record import record_value

KEY = b"counter"


def increment(step=1, **more):
    return UpdateRequest(KEY, "increment", step=step, **more)


class Scene(Cluster):
    """A cluster, with the roles of its nodes for `KEY`."""

    def __init__(self, **changes):
        super().__init__(**changes)
        ranked = [*self.owners(KEY), *(node_id for node_id in IDS if node_id not in self.owners(KEY))]
        self.first, self.second, self.third, self.outsider = ranked[:4]

    def updates(self, node_id):
        return self.node(node_id).coordinator.updates

    def unfit(self):
        return [*self.updates(self.outsider).outliers.unfit]

    def together(self, node_id, *requests, wait_s=0.1):
        results = [self.begin(node_id, request) for request in requests]
        self.wait(wait_s)
        return [*map(self.ended, results)]

    def value(self):
        return int(record_value(self.ask(self.outsider, ReadRequest(KEY)).record))

    def until(self, condition):
        end_s = self.simulation.now_s + 5
        while not condition():
            assert self.simulation.now_s < end_s
            self.wait(0.0001)

    def finish(self, node_id, request):
        result = self.begin(node_id, request)
        self.until(lambda: result in self.simulation.outcomes)
        return self.ended(result)

    def keep_sending(self, node_ids, request, period_s):
        def send():
            self.begin(self.simulation.rng.choice(node_ids), request)
            self.simulation.at(self.simulation.now_s + period_s, send)

        send()


def passed_over(scene):
    return [entry.detail for node_id in IDS for entry in scene.node(node_id).timeline if entry.kind == "owner-unfit"]


def block(*commands):
    return request_for(KEY, commands, Settings().value_max)


def keys_of(scene, owner, count):
    keys = (b"key-%d" % number for number in range(100 * count))
    return [key for key in keys if scene.owners(key)[0] == owner][:count]
