"""Only a head with its body is a copy: for writes, for changes of the ring, for a full cache and for state files."""

import pytest

from tests.support.simulation.large_hash import FIELDS, LargeHashClient, block, held, hset
from tests.support.simulation.replication import owners_of
from tests.support.simulation.restarts import saving_cluster, start_and_sync, stop_and_save
from tests.support.simulation.updates import KEY
from zephyr.protocol.model import Failure, ReadRequest
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.single_keys import RepairRecord, WriteRecord
from zephyr.protocol.peer import Operation, Status
from zephyr.redis.dumps import reference_to
from zephyr.replication.large.fetcher import STALLED_MAX_S
from zephyr.replication.paxos.dispatch import Update
from zephyr.replication.repair.range_pages import RangePager
from zephyr.ring.slots import key_slot
from zephyr.store.large.bodies import Bodies
from zephyr.store.record import VERSION_BYTES, pack_record


def copy_by_no_owner(client, monkeypatch):
    """Let a node that holds all owners unfit, as after their stall, copy the hash. Return the new key and the reply."""
    target = next(
        key for key in map(b"copy-%d".__mod__, range(99)) if client.first not in owners_of(client.cluster, key)
    )
    restore = [b"restore", target, b"0", reference_to(KEY, client.cluster.ask(client.first, ReadRequest(KEY)).record)]
    monkeypatch.setattr(Update, "choose_owner", lambda update, _now: update.context.id)
    return target, client.run(client.first, restore)


def test_the_owners_fetch_a_body_from_a_writer_that_is_no_owner(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    target, reply = copy_by_no_owner(client, monkeypatch)
    assert reply == ["OK"]
    assert sum(held(cluster.node(owner), target) == FIELDS for owner in owners_of(cluster, target)) >= 2
    cluster.wait(1)
    client.assert_replicated(target)


def test_a_copy_that_can_never_fit_evicts_nothing():
    client = LargeHashClient()
    head = client.cluster.ask(client.first, ReadRequest(KEY)).record
    vast = head[:-23] + b"?" * 16 + head[-7:-6] + (1 << 40).to_bytes(6, "big")
    outcome = client.run(client.first, [b"restore", KEY, b"0", reference_to(b"absent", vast), b"replace"])
    assert not client.cluster.node(client.first).store.memory.evictions
    assert outcome is Failure.TOO_LARGE
    client.assert_replicated()


def test_a_write_whose_body_no_owner_gets_does_not_succeed(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    for node_id in cluster.nodes:
        cluster.node(node_id).coordinator.routes.writer_of = lambda _version: ""  # So it asks only owners.
    find, writer = Bodies.find, cluster.node(client.first).store.bodies
    monkeypatch.setattr(  # Nor does it find a body under another key.
        Bodies, "find", lambda bodies, key, state: find(bodies, key, state) if key == KEY or bodies is writer else None
    )
    assert copy_by_no_owner(client, monkeypatch)[1] is Failure.UNKNOWN


@pytest.mark.nightly
def test_a_replica_answers_no_write_from_its_ghost():
    client = LargeHashClient()
    node, now = client.cluster.node(client.third), client.cluster.instant()
    replica, head = node.coordinator.replica, node.store.stored(key_slot(KEY), KEY)
    node.store.lose(key_slot(KEY), KEY)
    assert replica.serve_write(WriteRecord(KEY, head), replica.version, now).status == Status.NO_BODY
    record = pack_record(node.clock.stamp_update(now.unix_ms), b"small")
    for _ in range(2):
        assert replica.write(key_slot(KEY), KEY, record, now).applied
        assert node.store.stored(key_slot(KEY), KEY) == record
        node.store.lose(key_slot(KEY), KEY)


def test_a_repair_that_finds_no_room_is_refused():
    client = LargeHashClient(memory=2 << 20, value_max=100_000)
    node, now = client.cluster.node(client.third), client.cluster.instant()
    replica, record = node.coordinator.replica, pack_record(node.clock.stamp(now.unix_ms), bytes(1 << 20))
    assert replica.serve_repair(RepairRecord(KEY, record), replica.version, now).status == Status.TOO_LARGE


@pytest.mark.nightly
def test_a_change_of_the_ring_waits_for_a_body_however_long_it_is_out_of_reach():
    client = LargeHashClient(drain_timeout=60.0)
    cluster = client.cluster
    client.drop(Operation.PULL_BODY)
    owners = owners_of(cluster, KEY)
    for node_id in owners:
        cluster.leave(node_id)
    cluster.wait(STALLED_MAX_S + 6)
    client.drop()
    cluster.wait(6)
    for node_id in owners:
        assert not cluster.is_running(node_id)
        cluster.crash(node_id)
    client.assert_replicated()


def test_an_owner_does_not_tell_a_full_one_that_it_holds_a_collection_before_it_has_the_body():
    client = LargeHashClient()
    cluster = client.cluster
    node = cluster.node(client.third)
    census = RangePager(cluster.node(client.second).store).request(
        {key_slot(KEY): None}, has_room=False, lists_all=True, wants_completeness=False
    )

    def status():
        return node.serve_peer(Operation.PULL_RANGES, census.encode(), node.view.version, cluster.instant())[0]

    client.drop(Operation.PULL_BODY)
    node.store.lose(key_slot(KEY), KEY)
    client.change(1)
    cluster.wait(0.1)
    assert status() != OK
    client.drop()
    cluster.wait(2)
    assert status() == OK


@pytest.mark.nightly
@pytest.mark.parametrize("has_missed_all", [False, True])
def test_a_full_stop_keeps_a_collection_whose_newest_head_has_no_body(has_missed_all):
    """The writer has died, or timed out, before any owner could acknowledge that head."""
    cluster = saving_cluster(3, redis="6379", memory=4 << 20)
    passes, lost = cluster._passes, {Operation.PULL_BODY}
    cluster.ask("n1", block(hset(FIELDS), quorum="all"))
    cluster._passes = lambda *route: route[-1] not in lost and passes(*route)
    node, now = cluster.node("n3"), cluster.instant()
    if has_missed_all:
        cluster.node("n2").store.drop_slot(key_slot(KEY))
        lost |= {Operation.PULL_RANGES}
    head, version = node.store.stored(key_slot(KEY), KEY), node.clock.stamp_update(now.unix_ms)
    unknown = version + head[VERSION_BYTES:-39] + b"?" * 16 + version + head[-7:]
    node.coordinator.replica.write(key_slot(KEY), KEY, unknown, now)
    stop_and_save(cluster, *cluster.hosts)
    lost.clear()
    start_and_sync(cluster, *cluster.hosts)
    assert [held(cluster.node(node_id)) for node_id in cluster.hosts] == [FIELDS] * 3


@pytest.mark.nightly
@pytest.mark.parametrize("ttl_ms", [1, 50])
def test_a_write_succeeds_if_its_head_expires_before_the_owners_have_the_body(ttl_ms):
    client = LargeHashClient()
    client.drop(Operation.PULL_BODY)
    for owner in (client.second, client.third):
        client.cluster.node(owner).store.lose(key_slot(KEY), KEY)
    assert client.run(client.first, [b"hset", KEY, b"new", b"value"], [b"pexpire", KEY, b"%d" % ttl_ms]) == [1, 1]
    assert client.run(client.first, [b"hset", KEY, b"next", b"value"], [b"hlen", KEY]) == [1, 1]
    assert client.run(client.outsider, [b"hlen", KEY]) == [1]


def test_a_fetch_ends_if_the_eviction_for_its_next_page_takes_its_own_key(monkeypatch):
    client = LargeHashClient()
    cluster, evicted = client.cluster, []
    cluster.restart(client.third)
    store = cluster.node(client.third).store

    def awaits_room(memory):
        if memory is store.memory and not evicted:
            evicted.append(KEY)
            store.lose(key_slot(KEY), KEY)
        return False

    monkeypatch.setattr(type(store.memory), "awaits_room", awaits_room)
    cluster.until(lambda: evicted and not cluster.node(client.third).readiness())
    assert client.run(client.first, hset({b"after": b"1"})) == [1]
    cluster.wait(1)
    assert held(cluster.node(client.third)) == FIELDS | {b"after": b"1"}
