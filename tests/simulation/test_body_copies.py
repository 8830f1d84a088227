"""Only a head with its body is a copy: for writes, for changes of the ring, for a full cache and for state files."""

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.simulation.large_hash import FIELDS, Large, block, held, hset
from tests.support.simulation.restarting_cluster import Restarts
from tests.support.simulation.update_scene import KEY
from zephyr.protocol.model import Failure, ReadRequest
from zephyr.protocol.operations import OK, RepairRecord, WriteRecord
from zephyr.protocol.peer import Operation, Status
from zephyr.redis.dumps import reference_to
from zephyr.replication.large.fetcher import STALLED_MAX_S
from zephyr.replication.paxos.dispatch import Update
from zephyr.replication.repair.range_pages import RangePager
from zephyr.replication.replica import Replica
from zephyr.ring.slots import key_slot
from zephyr.store.large.bodies import Bodies
from zephyr.store.record import VERSION_BYTES, pack_record


def copy_by_no_owner(scene, monkeypatch):
    """Let a node that holds all owners unfit, as after their stall, copy the hash. Return the new key and the reply."""
    target = next(key for key in map(b"copy-%d".__mod__, range(99)) if scene.first not in scene.owners(key))
    restore = [b"restore", target, b"0", reference_to(KEY, scene.finish(scene.first, ReadRequest(KEY)).record)]
    monkeypatch.setattr(Update, "choose_owner", lambda update: update.context.id)
    return target, scene.run(scene.first, restore)


@pytest.mark.slow
def test_the_owners_fetch_a_body_from_a_writer_that_is_no_owner(monkeypatch):
    scene = Large()
    target, reply = copy_by_no_owner(scene, monkeypatch)
    assert reply == ["OK"]
    assert sum(held(scene.node(owner), target) == FIELDS for owner in scene.owners(target)) >= 2
    scene.wait(1)
    scene.assert_replicated(target)


def test_a_copy_that_can_never_fit_evicts_nothing():
    scene = Large()
    head = scene.finish(scene.first, ReadRequest(KEY)).record
    vast = head[:-23] + b"?" * 16 + head[-7:-6] + (1 << 40).to_bytes(6, "big")
    outcome = scene.run(scene.first, [b"restore", KEY, b"0", reference_to(b"absent", vast), b"replace"])
    assert not scene.node(scene.first).store.memory.evictions
    assert outcome is Failure.TOO_LARGE
    scene.assert_replicated()


def write_as_in_0_3(replica, slot, key, record, now):
    return replica.store.apply(slot, key, record, now.unix_ms)


@pytest.mark.thorough
@pytest.mark.parametrize("write", [Replica.write, write_as_in_0_3])
def test_a_write_whose_body_no_owner_gets_does_not_succeed(write, monkeypatch):
    scene = Large()
    monkeypatch.setattr(Replica, "write", write)
    for node_id in scene.simulation.nodes:
        scene.node(node_id).coordinator.routes.writer_of = lambda _version: ""  # Release 0.3 asks only owners.
    find, writer = Bodies.find, scene.node(scene.first).store.bodies
    monkeypatch.setattr(  # Nor does it find a body under another key.
        Bodies, "find", lambda bodies, key, state: find(bodies, key, state) if key == KEY or bodies is writer else None
    )
    assert copy_by_no_owner(scene, monkeypatch)[1] is Failure.UNKNOWN


@pytest.mark.thorough
def test_a_replica_answers_no_write_from_its_ghost_because_release_0_3_would_count_that():
    scene = Large()
    node, now = scene.node(scene.third), scene.simulation.instant()
    replica, head = node.coordinator.replica, node.store.stored(key_slot(KEY), KEY)
    node.store.lose(key_slot(KEY), KEY)
    assert replica.serve_write(WriteRecord(KEY, head), replica.version, now).status == Status.NO_BODY
    record = pack_record(node.clock.stamp_update(now.unix_ms), b"small")
    for _ in range(2):
        assert replica.write(key_slot(KEY), KEY, record, now).applied
        assert node.store.stored(key_slot(KEY), KEY) == record
        node.store.lose(key_slot(KEY), KEY)


@pytest.mark.thorough
def test_a_repair_that_finds_no_room_is_refused():
    scene = Large(memory=2 << 20, value_max=100_000)
    node, now = scene.node(scene.third), scene.simulation.instant()
    replica, record = node.coordinator.replica, pack_record(node.clock.stamp(now.unix_ms), bytes(1 << 20))
    assert replica.serve_repair(RepairRecord(KEY, record), replica.version, now).status == Status.TOO_LARGE


@pytest.mark.thorough
def test_a_change_of_the_ring_waits_for_a_body_however_long_it_is_out_of_reach():
    scene = Large(drain_timeout=60.0)
    scene.drop(Operation.PULL_BODY)
    owners = scene.owners(KEY)
    for node_id in owners:
        scene.simulation.leave(node_id)
    scene.wait(STALLED_MAX_S + 6)
    scene.drop()
    scene.wait(6)
    for node_id in owners:
        assert not scene.simulation.is_running(node_id)
        scene.simulation.crash(node_id)
    scene.assert_replicated()


@pytest.mark.slow
def test_an_owner_does_not_tell_a_full_one_that_it_holds_a_collection_before_it_has_the_body():
    scene = Large()
    node = scene.node(scene.third)
    census = RangePager(scene.node(scene.second).store).request(
        {key_slot(KEY): None}, has_room=False, lists_all=True, wants_grades=False
    )

    def status():
        return node.serve_peer(Operation.PULL_RANGES, census.encode(), node.view.version, scene.simulation.instant())[0]

    scene.drop(Operation.PULL_BODY)
    node.store.lose(key_slot(KEY), KEY)
    scene.change(1)
    scene.wait(0.1)
    assert status() != OK
    scene.drop()
    scene.wait(2)
    assert status() == OK


@pytest.mark.thorough
@pytest.mark.parametrize("has_missed_all", [False, True])
def test_a_full_stop_keeps_a_collection_whose_newest_head_has_no_body(has_missed_all):
    """The writer has died, or timed out, before any owner could acknowledge that head."""
    cluster = Restarts(3, redis="6379", memory=4 << 20)
    passes, lost = cluster.simulation._passes, {Operation.PULL_BODY}
    cluster.ask(block(hset(FIELDS), quorum="all"))
    cluster.simulation._passes = lambda *route: route[-1] not in lost and passes(*route)
    node, now = cluster.node("n3"), cluster.simulation.instant()
    if has_missed_all:
        cluster.node("n2").store.drop_slot(key_slot(KEY))
        lost |= {Operation.PULL_RANGES}
    head, version = node.store.stored(key_slot(KEY), KEY), node.clock.stamp_update(now.unix_ms)
    unknown = version + head[VERSION_BYTES:-39] + b"?" * 16 + version + head[-7:]
    node.coordinator.replica.write(key_slot(KEY), KEY, unknown, now)
    cluster.stop(*cluster.ids)
    lost.clear()
    cluster.start(*cluster.ids)
    assert [held(cluster.node(node_id)) for node_id in cluster.ids] == [FIELDS] * 3


def test_beside_release_0_3_an_owner_runs_a_copy_even_if_all_are_unfit():
    scene = Large()
    target = next(key for key in map(b"copy-%d".__mod__, range(99)) if scene.first not in scene.owners(key))
    restore = [b"restore", target, b"0", reference_to(KEY, scene.finish(scene.first, ReadRequest(KEY)).record)]
    for node_id in scene.simulation.nodes:
        pin_cluster_version(scene.node(node_id), 3)
        scene.node(node_id).coordinator.routes.writer_of = lambda _version: ""
    scene.updates(scene.first).outliers.unfit.update(scene.owners(target))
    assert scene.run(scene.first, restore) == ["OK"]


@pytest.mark.thorough
@pytest.mark.parametrize("ttl_ms", [1, 50])
def test_a_write_succeeds_if_its_head_expires_before_the_owners_have_the_body(ttl_ms):
    scene = Large()
    scene.drop(Operation.PULL_BODY)
    for owner in (scene.second, scene.third):
        scene.node(owner).store.lose(key_slot(KEY), KEY)
    assert scene.run(scene.first, [b"hset", KEY, b"new", b"value"], [b"pexpire", KEY, b"%d" % ttl_ms]) == [1, 1]
    assert scene.run(scene.first, [b"hset", KEY, b"next", b"value"], [b"hlen", KEY]) == [1, 1]
    assert scene.run(scene.outsider, [b"hlen", KEY]) == [1]
