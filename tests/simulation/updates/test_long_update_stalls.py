"""A silent owner keeps a key while it runs a long update of it, which a rival would undo. It keeps nothing else."""

import pytest

from tests.support.simulation.large_hash import block, hset
from tests.support.simulation.slow_slices import MORE, SlicedHashClient
from tests.support.simulation.updates import KEY, keys_of
from zephyr.protocol.model import UpdateRequest

STALL_S = 0.5


@pytest.fixture
def client(monkeypatch):
    return SlicedHashClient(monkeypatch, 0.02)


def increment_s(client, node_id, key):
    began_s = client.cluster.now_s
    assert client.cluster.ask(node_id, UpdateRequest(key, "increment", step=1)).failure is None
    return client.cluster.now_s - began_s


def test_during_a_long_update_a_stalled_owner_keeps_that_key_and_loses_the_others(client):
    [other] = keys_of(client, client.first, 1)
    long = client.begin_long(client.outsider, hset(MORE))
    client.cluster.pause(client.first, STALL_S)
    behind = client.cluster.submit(client.outsider, block([b"hincrby", KEY, b"sum", b"1"]))
    assert increment_s(client, client.outsider, other) < 0.3
    assert (client.end_of(long), client.end_of(behind)) == ([len(MORE)], [1])
    assert client.updates(client.outsider).forwards.takeovers == {"withdrawn": 1}


def test_after_the_reply_every_coordinator_leaves_a_hung_owner_at_once(client):
    long = client.begin_long(client.outsider, hset(MORE))
    client.updates(client.second).outliers.mark_degraded(
        client.first, client.cluster.instant()
    )  # It hears of the long work.
    assert client.end_of(long) == [len(MORE)]
    client.cluster.stop(client.first)
    for node_id in (client.outsider, client.second):
        began_s = client.cluster.now_s
        assert client.run(node_id, [b"expire", KEY, b"1000"]) == [1]
        assert client.cluster.now_s - began_s < 0.4
    assert not client.cluster.node(client.outsider).coordinator.routes._long_updates


def test_the_reply_to_one_long_update_does_not_expose_another(client):
    [other] = keys_of(client, client.first, 1)
    assert client.run(client.outsider, hset(client.fields, other)) == [len(client.fields)]
    longer = {b"longer-%d" % number: b"value" for number in range(3 * len(MORE))}
    first = client.cluster.submit(client.outsider, block(hset(MORE)))
    second = client.cluster.submit(client.outsider, block(hset(longer, other)))
    assert client.end_of(first) == [len(MORE)]
    assert not client.cluster.has_ended(second)
    client.cluster.pause(client.first, STALL_S)
    assert client.end_of(second) == [len(longer)]
    assert not client.updates(client.outsider).forwards.takeovers


@pytest.mark.nightly
def test_a_long_update_does_not_wait_for_ever_for_a_hung_owner(client):
    long = client.begin_long(client.outsider, hset(MORE))
    client.cluster.stop(client.first)
    client.cluster.wait(2.5)
    assert client.updates(client.outsider).forwards.takeovers == {"withdrawn": 1}
    assert client.end_of(long) == [len(MORE)]
