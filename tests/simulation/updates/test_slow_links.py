"""On a slow link, a ping waits behind a long value, and a healthy peer seems silent. That must fail no update."""

from functools import partial

import pytest

from tests.support.replication.peers import silent_peers
from tests.support.simulation.updates import KEY, KeyClient, block
from zephyr.chaos.sim.world.network import Constant, Path
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import WriteRequest

QUEUES = {
    "all links": lambda _entry, *ends: ends,
    "the coordinator's links": lambda entry, *ends: ends if entry in ends else None,
    "all uplinks": lambda _entry, sender, _receiver: sender,
}
INFLATING = [b"setrange", KEY, b"999999", b"x"]
"""Only the owner that runs this knows that it has much to send."""


def warm_client(**changes):
    client = KeyClient(**changes)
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


@pytest.mark.nightly(but=["5000000.0-1-the coordinator's links", "5000000.0-8-all uplinks", "12000000.0-16-all links"])
@pytest.mark.parametrize("links", QUEUES)
@pytest.mark.parametrize(("bytes_per_s", "count"), [(5e6, 1), (5e6, 8), (12e6, 16)])
def test_long_updates_are_not_taken_from_a_healthy_owner(links, bytes_per_s, count):
    client = warm_client()
    client.cluster.limit_links(bytes_per_s, partial(QUEUES[links], client.outsider))
    store(client, 1_000_000, count)
    assert not client.updates(client.outsider).forwards.takeovers


@pytest.mark.nightly(but=["all uplinks"])
@pytest.mark.parametrize("links", QUEUES)
def test_an_update_that_needs_most_of_its_time_for_its_transfers_is_not_taken_over(links):
    client = warm_client()
    client.cluster.limit_links(2e6, partial(QUEUES[links], client.outsider))
    assert store(client, 1_000_000) > 0.5
    assert not client.updates(client.outsider).forwards.takeovers


@pytest.mark.nightly(but=["outsider"])
@pytest.mark.parametrize("entry", ["outsider", "second"])
def test_a_short_command_that_makes_a_large_value_is_not_taken_over(entry):
    client = warm_client(compression="off")
    client.cluster.limit_links(1.5e6)
    assert client.cluster.ask(getattr(client, entry), block(INFLATING)).replies == [1_000_000]
    assert not client.updates(getattr(client, entry)).forwards.takeovers


def test_an_update_behind_a_large_plain_write_is_not_taken_over():
    client = warm_client()
    client.cluster.limit_links(2e6)
    client.cluster.submit(client.outsider, WriteRequest(b"other", incompressible(400_000)))
    client.cluster.wait(0.001)
    assert store(client, 10) > 0.3
    assert not client.updates(client.outsider).forwards.takeovers


def test_without_datagrams_an_update_on_a_slow_link_is_taken_over_only_once():
    client = warm_client()
    client.cluster.udp_blocked[client.first] = True
    client.cluster.limit_links(3e5, lambda *ends: ends)
    store(client, 100_000)
    assert client.updates(client.outsider).forwards.takeovers == {"withdrawn": 1}


@pytest.mark.parametrize(("size_bytes", "limit_s"), [(100, 0.2), (1_000_000, 0.7)])
def test_a_hung_owner_is_still_left_and_earlier_long_updates_do_not_delay_that(size_bytes, limit_s):
    client = warm_client()
    store(client, 1_000_000)
    client.cluster.ask(client.outsider, block([b"del", KEY]), wait_s=0.05)
    client.cluster.pause(client.first, 5)
    assert store(client, size_bytes) < limit_s


@pytest.mark.parametrize(("size_bytes", "limit_s"), [(100, 0.2), (1_000_000, 1.0)])
def test_an_owner_with_blocked_tcp_is_left_although_it_acks_and_has_large_values_to_send(size_bytes, limit_s):
    client = warm_client()
    client.cluster.tcp_stalled[client.first] = True
    client.cluster.submit(client.first, WriteRequest(b"other", incompressible(1_000_000)))
    assert store(client, size_bytes) < limit_s


def test_an_owner_that_hangs_after_it_has_reported_its_backlog_is_soon_silent():
    client = warm_client(compression="off")
    client.cluster.limit_links(1.5e6)
    client.cluster.submit(client.outsider, block(INFLATING))
    client.cluster.wait(0.3)
    coordinator = client.cluster.node(client.outsider).coordinator
    assert not silent_peers(coordinator)
    client.cluster.stop(client.first)
    client.cluster.wait(0.15)
    assert silent_peers(coordinator) == {client.first}
