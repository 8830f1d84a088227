"""On a slow link, a ping waits behind a long value, and a healthy peer seems silent. That must fail no update."""

from functools import partial

import pytest

from tests.support.simulation.updates import KEY, KeyClient, block
from zephyr.chaos.sim.network import Constant, Path
from zephyr.chaos.values import incompressible
from zephyr.protocol.frames import encode_reply

QUEUES = {
    "all links": lambda _entry, *ends: ends,
    "the coordinator's links": lambda entry, *ends: ends if entry in ends else None,
    "all uplinks": lambda _entry, sender, _receiver: sender,
}


def limit_links(cluster, bytes_per_s, queue_of):
    """Make messages wait for the earlier ones in `queue_of(sender, receiver)`. None stands for a fast link."""
    free_s, depart, answer = {}, cluster._depart, cluster._answer

    def send(queue, fields, action):
        if queue is None:
            action()
        else:
            free_s[queue] = max(free_s.get(queue, 0), cluster.now_s) + len(encode_reply(0, 0, fields)) / bytes_per_s
            cluster.at(free_s[queue], action)

    cluster._depart = lambda node, call: send(
        queue_of(node.host, call.node_id), call.arguments, lambda: depart(node, call)
    )
    cluster._answer = lambda node, call, reply: send(
        queue_of(call.node_id, node.host), reply[1], lambda: answer(node, call, reply)
    )


def warm_client():
    client = KeyClient()
    client.cluster.poll_s = 0.005
    client.cluster.set_path(Path(Constant(0.0005)))
    for _ in range(5):
        client.cluster.ask(client.outsider, block([b"del", KEY]))
    return client


def store(client, size_bytes, count=1):
    """Send updates at once, which must all succeed. Return the seconds that they took."""
    cluster, began_s, value = client.cluster, client.cluster.now_s, incompressible(size_bytes)
    tickets = [cluster.submit(client.outsider, block([b"set", KEY, value, b"nx"])) for _ in range(count)]
    assert [cluster.finish(ticket).failure for ticket in tickets] == [None] * count
    return cluster.now_s - began_s


@pytest.mark.parametrize("links", QUEUES)
@pytest.mark.parametrize(("bytes_per_s", "count"), [(5e6, 1), (5e6, 8), (12e6, 16)])
def test_long_updates_are_not_taken_from_a_healthy_owner(links, bytes_per_s, count):
    client = warm_client()
    limit_links(client.cluster, bytes_per_s, partial(QUEUES[links], client.outsider))
    store(client, 1_000_000, count)
    assert not client.updates(client.outsider).offers.takeovers


def test_on_an_even_slower_link_an_update_is_taken_over_only_once():
    client = warm_client()
    limit_links(client.cluster, 3e5, lambda *ends: ends)
    store(client, 100_000)
    assert client.updates(client.outsider).offers.takeovers == {"withdrawn": 1}


@pytest.mark.parametrize(("size_bytes", "limit_s"), [(100, 0.2), (1_000_000, 0.7)])
def test_a_hung_owner_is_still_left_and_earlier_long_updates_do_not_delay_that(size_bytes, limit_s):
    client = warm_client()
    store(client, 1_000_000)
    client.cluster.ask(client.outsider, block([b"del", KEY]), wait_s=2.1)
    client.cluster.pause(client.first, 5)
    assert store(client, size_bytes) < limit_s
