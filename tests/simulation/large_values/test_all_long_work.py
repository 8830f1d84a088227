"""All kinds of long work at once, at one node."""

from collections import Counter

import pytest

from tests.support.simulation.large_hash import FIELDS, LargeHashClient, block, hset
from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, keys_of
from zephyr.protocol.model import (
    Outcome,
    PublishRequest,
    ReadRequest,
    SubscriberCountRequest,
    SubscribeRequest,
    TrackRequest,
)
from zephyr.protocol.pubsub import CHANNEL
from zephyr.resources import scheduler as scheduling
from zephyr.resources import slices
from zephyr.resources.scheduler import WorkClass

SCALE = 100
SLICE_WORK = slices.SLICE_WORK // SCALE


@pytest.mark.smoke
def test_all_kinds_share_one_allowance_and_each_makes_progress(monkeypatch):
    client, turns = LargeHashClient(), Counter()
    cluster = client.cluster
    here, scheduler = client.first, cluster.node(client.first).context.scheduler
    cluster.tell_subscribers = lambda _effect: None
    subscription = SubscribeRequest(1, CHANNEL, tuple(FIELDS))
    while not isinstance(result := cluster.submit(here, subscription), Outcome):
        cluster.wait(0.1)
    assert result.existed
    copied = next(key for key in keys_of(client, client.second, 20) if here in owners_of(cluster, key))
    own, small, wide = keys_of(client, here, 3)
    client.run(here, [b"append", wide, bytes(10_000)])
    for key in own, copied:
        client.run(here, hset(FIELDS, key))
    tracker = cluster.node(here).tracker
    reader = tracker.open(bool)
    cluster.ask(here, TrackRequest())
    for number in range(40):
        read = ReadRequest(b"copy-%d" % number)
        read.tracked_read = reader.tracked_read(is_cached=True)
        cluster.ask(here, read)

    monkeypatch.setattr(slices, "SLICE_WORK", SLICE_WORK)
    for name in "SLICE_WORK", "TURN_WORK_MAX", "SHARE_WORK_MIN":
        monkeypatch.setattr(scheduling, name, getattr(scheduling, name) // SCALE)
    spend = scheduler.spend
    monkeypatch.setattr(scheduler, "spend", lambda work: (turns.update({scheduler.turn: work}), spend(work)))
    flood = [cluster.submit(here, block([b"hmget", KEY, *[*FIELDS][:100]])) for _ in range(100)]
    changes = dict.fromkeys([*FIELDS][::20], b"new")
    others = [
        block(hset(changes, own)),
        block(hset(changes, copied), quorum="all"),
        block([b"incr", small]),
        block([b"append", wide, b"more"]),
        PublishRequest([(CHANNEL, b"field-1", b"text")] * 100),
        SubscriberCountRequest(CHANNEL, b"*7"),
    ]
    results = [cluster.submit(here, request) for request in others]
    assert not any(isinstance(result, Outcome) for result in results)
    assert "tracking" in cluster.node(here).ledger.in_use()
    tracker.close(reader)
    cluster.until(lambda: all(result in cluster.outcomes for result in results))

    assert [cluster.outcome(result).failure for result in results] == [None] * len(others)
    assert 0 < sum(result in cluster.outcomes for result in flood) < len(flood) / 2
    assert [kind for kind in WorkClass if not scheduler.shares[kind].slice_count] == [
        WorkClass.RING_CHANGES
    ]  # It never queues.
    assert "tracking" not in cluster.node(here).ledger.in_use()
    assert max(turns.values()) < 4 * SLICE_WORK


def test_a_ring_change_gets_its_share_beside_a_flood_of_long_reads(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    node = cluster.node(client.first)
    monkeypatch.setattr(slices, "SLICE_WORK", SLICE_WORK)
    monkeypatch.setattr(scheduling, "REST_S", 0.005)
    flood = [cluster.submit(client.first, block([b"hmget", KEY, *FIELDS])) for _ in range(100)]
    cluster.start("n6")
    cluster.until(lambda: "n6" in node.record.ids and not node.rebalancing.is_scanning)
    assert node.context.scheduler.task_count > 0
    assert not all(result in cluster.outcomes for result in flood)
