"""A client that updates one key, and its requests."""

from tests.support.replication.peers import unfit_peers
from tests.support.simulation.cluster import IDS
from tests.support.simulation.replication import owners_of, synced_cluster
from zephyr.config import Settings
from zephyr.protocol.model import ReadRequest, UpdateRequest
from zephyr.redis.requests import request_for
from zephyr.store.record import record_value

KEY = b"counter"


def increment(step=1, **more):
    return UpdateRequest(KEY, "increment", step=step, **more)


class KeyClient:
    """Updates `KEY` in a cluster that it starts, and knows the roles of the nodes for that key."""

    def __init__(self, **changes):
        self.cluster = synced_cluster(**changes)
        self.cluster.poll_s = 0.0001  # Less than any latency, so that a wait can end within a round.
        self.cluster.wait_max_s = 5
        owners = owners_of(self.cluster, KEY)
        ranked = [*owners, *(node_id for node_id in IDS if node_id not in owners)]
        self.first, self.second, self.third, self.outsider = ranked[:4]

    def updates(self, node_id):
        return self.cluster.node(node_id).coordinator.updates

    def unfit(self):
        return unfit_peers(self.updates(self.outsider))

    def together(self, node_id, *requests, wait_s=0.1):
        results = [self.cluster.submit(node_id, request) for request in requests]
        self.cluster.wait(wait_s)
        return [*map(self.cluster.outcome, results)]

    def value(self):
        return int(record_value(self.cluster.ask(self.outsider, ReadRequest(KEY), wait_s=0.3).record))

    def keep_sending(self, node_ids, request, period_s):
        def send():
            self.cluster.submit(self.cluster.rng.choice(node_ids), request)
            self.cluster.at(self.cluster.now_s + period_s, send)

        send()


def passed_over(client):
    return [
        entry.detail
        for node_id in IDS
        for entry in client.cluster.node(node_id).timeline
        if entry.kind == "owner-unfit"
    ]


def block(*commands):
    return request_for(KEY, commands, Settings().value_max)


def keys_of(client, owner, count):
    keys = (b"key-%d" % number for number in range(100 * count))
    return [key for key in keys if owners_of(client.cluster, key)[0] == owner][:count]
