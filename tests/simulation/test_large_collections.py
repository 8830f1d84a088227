"""Large collections on whole nodes: what travels, who catches up, and what survives."""

import random
from dataclasses import replace

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.simulation.large_hash import FIELDS, VALUE_MAX, Large, block, held, hset
from tests.support.simulation.restarting_cluster import Restarts
from tests.support.simulation.update_scene import KEY, Scene
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import (
    ExplainRequest,
    Failure,
    FlushRequest,
    ReadRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.peer import Operation
from zephyr.protocol.versions import ClusterVersion
from zephyr.redis.dumps import reference_to
from zephyr.redis.replies import Error
from zephyr.redis.requests import request_for
from zephyr.replication.large.fetcher import STALLED_MAX_S
from zephyr.replication.reads import QuorumRead
from zephyr.replication.replica import Replica
from zephyr.ring.slots import key_slot
from zephyr.store.large import body, holding
from zephyr.store.large.head import is_head
from zephyr.store.large.revisions import PIN_MS
from zephyr.store.state_size import StateSize


@pytest.fixture
def scene(monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    return Large()


@pytest.mark.slow
def test_only_the_change_and_the_reply_travel(scene, monkeypatch):
    sizes = []
    arrive = scene.simulation._arrive, scene.simulation._answer
    monkeypatch.setattr(scene.simulation, "_arrive", lambda *a: (sizes.append(len(repr(a[1]))), arrive[0](*a)))
    monkeypatch.setattr(scene.simulation, "_answer", lambda *a: (sizes.append(len(repr(a[2]))), arrive[1](*a)))
    scene.change(3, by=scene.outsider)
    assert scene.run(scene.outsider, [b"hget", KEY, b"field-7"], [b"hlen", KEY]) == [FIELDS[b"field-7"], 2003]
    assert 0 < max(sizes) < 1000
    scene.assert_replicated()


@pytest.mark.slow
def test_an_explanation_has_the_type_and_the_size_of_a_value_unless_old_nodes_may_read_it(scene):
    def explained(key):
        asked = scene.simulation.submit(scene.outsider, ExplainRequest(key))
        scene.until(lambda: asked in scene.simulation.surveys)
        return {(row.value_type, row.size_bytes) for row in scene.simulation.surveys[asked].replicas}

    [(value_type, size_bytes)] = explained(KEY)
    assert value_type == "hash"
    assert size_bytes > sum(map(len, FIELDS.values()))
    scene.finish(scene.outsider, WriteRequest(b"small", b"12345", ttl_ms=60_000, quorum="all"))
    assert explained(b"small") == {("string", 5)}
    for node_id in scene.simulation.nodes:
        pin_cluster_version(scene.node(node_id), 1)
    assert explained(b"small") == {("", 0)}


def test_a_read_fetches_a_long_change_only_to_repair_with_it(scene):
    more = {b"more-%d" % number: bytes(100) for number in range(100)}
    scene.run(scene.first, hset(more), quorum="all")
    for quorum, is_brief in ("quorum", True), ("all", False):
        read = QuorumRead(
            scene.node(scene.outsider).coordinator.context, block([b"hlen", KEY], quorum=quorum), key_slot(KEY), 1e9
        )
        read.start(scene.simulation.instant())
        scene.begin(scene.outsider, ReadRequest(KEY))  # It ends the turn.
        scene.wait(0.1)
        assert (len(read.best) < 1000) == is_brief
        scene.drop(Operation.WRITE, to=[scene.third])
        scene.run(scene.first, hset(more))
    assert scene.fetcher(scene.third).deltas_applied == 0


@pytest.mark.slow
def test_a_listing_by_parts_shows_one_revision_amid_changes(scene):
    reading = scene.begin(scene.outsider, block([b"hgetall", KEY], [b"hlen", KEY], [b"hkeys", KEY]))
    scene.keep_sending([scene.first], block([b"hincrby", KEY, b"count", b"1"], [b"hdel", KEY, b"field-1"]), 0.002)
    scene.wait(0.3)
    fields, count, names = scene.ended(reading).replies
    fields, names = fields.opened(), names.opened()
    assert (len(fields), [*fields]) == (count, names)
    assert (b"count" in fields) != (b"field-1" in fields)


@pytest.mark.slow
def test_a_scan_through_changing_nodes_and_changes_returns_each_lasting_member_once(scene):
    cursor, seen, nodes = b"0", [], [*scene.simulation.nodes]
    while cursor != b"0" or not seen:
        [[cursor, page]] = scene.run(random.Random(cursor).choice(nodes), [b"hscan", KEY, cursor, b"count", b"200"])
        assert len(page) <= 400
        seen += page[::2]
        scene.change(1)
    assert sorted(name for name in seen if name in FIELDS) == sorted(FIELDS)


@pytest.mark.slow
def test_a_replica_that_has_missed_changes_gets_them_from_the_log(scene):
    scene.simulation.tcp_stalled[scene.third] = True
    scene.change(5)
    scene.simulation.tcp_stalled.clear()
    scene.change(1)
    scene.wait(0.2)
    scene.assert_replicated()
    assert (scene.fetcher(scene.third).deltas_applied, scene.fetcher(scene.third).snapshots_taken) == (1, 0)


@pytest.mark.slow
def test_beyond_the_log_it_gets_a_snapshot_and_reads_do_not_wait_for_it(scene, monkeypatch):
    monkeypatch.setattr(holding, "PATH_DELTAS_MAX", 3)
    scene.drop(Operation.PULL_SNAPSHOT)
    scene.simulation.tcp_stalled[scene.third] = True
    scene.change(5)
    scene.simulation.tcp_stalled.clear()
    scene.change(1)
    scene.wait(0.1)
    began_s = scene.simulation.now_s
    assert scene.run(scene.third, [b"hlen", KEY]) == [2006]
    assert scene.simulation.now_s - began_s < 0.03
    assert held(scene.node(scene.third)) is None
    scene.drop()
    scene.wait(2)
    scene.assert_replicated()
    assert scene.fetcher(scene.third).snapshots_taken == 1


def acknowledges_only_with_a_quorum_of_bodies(scene):
    scene.drop(Operation.PULL_BODY)
    scene.simulation.tcp_stalled[scene.third] = True
    scene.change(2)
    scene.simulation.tcp_stalled = {scene.second: True}
    assert scene.run(scene.first, [b"hset", KEY, b"lost", b"1"]) in (Failure.UNAVAILABLE, Failure.UNKNOWN)
    assert scene.run(scene.third, [b"hlen", KEY]) == [2002]
    scene.drop()
    scene.change(1)


@pytest.mark.slow
def test_a_head_without_its_body_counts_for_no_update(scene):
    acknowledges_only_with_a_quorum_of_bodies(scene)


@pytest.mark.slow
def test_an_update_waits_for_the_snapshot_of_an_owner_that_had_evicted_the_key(scene):
    scene.node(scene.third).store.lose(key_slot(KEY), KEY)
    scene.simulation.tcp_stalled[scene.second] = True
    scene.change(1)
    assert held(scene.node(scene.third)) == scene.fields


@pytest.mark.slow
def test_the_first_owner_fetches_what_it_has_evicted_so_that_no_second_node_competes(scene):
    scene.node(scene.first).store.lose(key_slot(KEY), KEY)
    for node_id in scene.simulation.nodes:
        scene.change(2, by=node_id)
    assert scene.updates(scene.second).proposer.round_count == 0
    scene.wait(0.1)
    scene.assert_replicated()


@pytest.mark.slow
def test_it_passes_updates_on_if_that_takes_long(scene):
    scene.drop(Operation.PULL_SNAPSHOT)
    scene.node(scene.first).store.lose(key_slot(KEY), KEY)
    for node_id in scene.simulation.nodes:
        scene.change(2, by=node_id)
    assert scene.updates(scene.second).proposer.update_count == 10
    scene.drop()
    scene.wait(2)
    scene.assert_replicated()


@pytest.mark.slow
def test_a_change_that_has_lost_its_round_is_undone_without_a_snapshot(scene):
    scene.drop(Operation.WRITE, to=[scene.second, scene.first])
    scene.begin(scene.first, block([b"hset", KEY, b"lost", b"1"], timeout_s=0.05))
    scene.wait(0.1)
    assert b"lost" in held(scene.node(scene.third))
    scene.drop()
    scene.simulation.tcp_stalled[scene.third] = True
    scene.change(1)
    scene.simulation.tcp_stalled.clear()
    scene.run(scene.third, [b"hlen", KEY])
    scene.wait(0.1)
    scene.assert_replicated()
    assert scene.fetcher(scene.third).snapshots_taken == 0


@pytest.mark.slow
def test_a_head_whose_body_nobody_has_is_an_eviction(scene):
    scene.drop(Operation.PULL_BODY)
    for node_id in (scene.second, scene.third):
        scene.node(node_id).store.lose(key_slot(KEY), KEY)
    scene.run(scene.first, [b"hset", KEY, b"a", b"1"], timeout_s=0.1)
    scene.node(scene.first).store.lose(key_slot(KEY), KEY)
    scene.drop()
    scene.wait(3)
    assert scene.run(scene.outsider, [b"hlen", KEY], [b"exists", KEY]) == [0, 0]
    assert scene.run(scene.outsider, [b"hset", KEY, b"a", b"1"], [b"hlen", KEY]) == [1, 1]


@pytest.mark.thorough
def test_so_is_one_whose_body_stays_out_of_reach(scene):
    scene.drop(Operation.PULL_BODY)
    scene.node(scene.third).store.lose(key_slot(KEY), KEY)
    scene.change(1)
    scene.wait(STALLED_MAX_S - 1)
    assert scene.fetcher(scene.third).lost == 0
    scene.wait(4)
    assert scene.fetcher(scene.third).lost == 1
    assert scene.run(scene.third, [b"hlen", KEY]) == [2001]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "ending",
    [WriteRequest(KEY, b"text"), WriteRequest(KEY, None), UpdateRequest(KEY, "expire", ttl_ms=50),
     block([b"hdel", KEY, *FIELDS])],
)  # fmt: skip
def test_the_memory_counts_and_goes_with_the_head(scene, ending):
    store = scene.node(scene.second).store
    assert store.values.bytes_used > sum(map(len, [*FIELDS, *FIELDS.values()]))
    assert scene.finish(scene.outsider, ending).failure is None
    scene.wait(1.2)
    assert store.values.bytes_used < 1000
    assert store.bodies.holdings == {}
    store.check_invariants()


@pytest.mark.slow
def test_a_ttl_is_kept_through_changes_and_a_flush_removes_all(scene):
    assert scene.run(scene.outsider, [b"expire", KEY, b"100"]) == [1]
    scene.change(1)
    assert scene.run(scene.outsider, [b"ttl", KEY], [b"type", KEY], [b"hlen", KEY]) == [100, "hash", 2001]
    scene.assert_replicated()
    version = scene.finish(scene.first, WriteRequest(b"other", None)).version
    assert scene.finish(scene.first, FlushRequest(b"", version, 5)).failure is None
    assert scene.run(scene.outsider, [b"hlen", KEY]) == [0]


@pytest.mark.slow
def test_a_block_that_fails_leaves_no_trace_and_a_script_sees_its_own_changes(scene):
    script = b"redis.call('hset', KEYS[1], 'a', '1') redis.call('hdel', KEYS[1], 'field-1') "
    assert scene.run(scene.outsider, [b"hget", KEY, b"a"]) == [None]
    endless = request_for(KEY, [[b"eval", script + b"while true do end", b"1", KEY]], VALUE_MAX)
    assert isinstance(scene.finish(scene.outsider, endless).replies, Error)
    scene.assert_replicated()
    counting = [b"eval", script + b"return #redis.call('hkeys', KEYS[1])", b"1", KEY]
    assert scene.finish(scene.outsider, request_for(KEY, [counting], VALUE_MAX)).replies == [2000]


@pytest.mark.slow
def test_the_limit_refuses_growth_and_nothing_else():
    scene = Large(value_max=1000, collection_max=200_000)
    [refusal] = scene.run(scene.first, hset({b"more-%d" % number: bytes(900) for number in range(100)}))
    assert "--collection-max" in refusal.text
    [refusal] = scene.run(scene.first, hset({b"long": bytes(1001)}))
    assert "--value-max" in refusal.text
    scene.change(1)
    scene.wait(0.1)
    scene.assert_replicated()


@pytest.mark.slow
def test_dump_gives_only_what_restore_takes():
    scene = Large(value_max=120_000)
    [payload] = scene.run(scene.outsider, [b"dump", KEY])
    assert scene.run(scene.outsider, [b"restore", b"copy", b"0", payload], [b"hlen", b"copy"]) == ["OK", 2000]
    scene.run(scene.first, hset({b"more": bytes(20_000)}))
    assert "--value-max" in scene.run(scene.outsider, [b"dump", KEY])[0].text


@pytest.mark.thorough
def test_one_delta_changes_a_bounded_amount_but_may_remove_any_range(scene):
    for batch in range(9):
        names = [b"%d-%d" % (batch, number) + bytes(99_000) for number in range(10)]
        scene.run(scene.first, [b"zadd", b"z", *[word for name in names for word in (b"1", name)]])
    names = [b"%d-%d" % (batch, number) + bytes(99_000) for batch in range(5) for number in range(10)]
    assert "one atomic step may change" in scene.run(scene.outsider, [b"zrem", b"z", *names])[0].text
    assert scene.run(scene.first, [b"zremrangebyrank", b"z", b"0", b"44"]) == [45]
    assert scene.run(scene.first, [b"zremrangebyrank", b"z", b"0", b"-1"], [b"exists", b"z"]) == [45, 0]


@pytest.mark.slow
def test_collections_stay_packed_before_cluster_version_3():
    scene = Scene(redis="6379")
    for node_id in scene.simulation.nodes:
        scene.updates(node_id).context.updater._cluster_version = ClusterVersion(2)
    assert scene.ask(scene.outsider, block(hset(FIELDS))).replies == [2000]
    assert not is_head(scene.ask(scene.outsider, ReadRequest(KEY)).record)
    for node_id in scene.simulation.nodes:
        scene.updates(node_id).context.updater._cluster_version = ClusterVersion(3)
    assert scene.ask(scene.outsider, block([b"hdel", KEY, b"field-0"])).replies == [1]
    assert len(held(scene.node(scene.third))) == 1999


@pytest.mark.slow
def test_a_reference_copies_one_revision_to_the_owners_of_another_key(scene):
    target = next(key for key in map(b"copy-%d".__mod__, range(99)) if scene.owners(key)[0] == scene.outsider)
    restore = [b"restore", target, b"0", reference_to(KEY, scene.finish(scene.first, ReadRequest(KEY)).record)]
    scene.run(scene.first, [b"hdel", KEY, b"field-0"])
    assert scene.run(scene.first, restore) == ["OK"]
    scene.wait(0.5)
    scene.assert_replicated(target)
    scene.finish(scene.first, WriteRequest(KEY, None))
    scene.wait(PIN_MS / 1000 + 2)
    assert scene.run(scene.first, [*restore, b"replace"]) is Failure.UNAVAILABLE
    scene.assert_replicated(target)


@pytest.mark.slow
def test_a_full_cache_evicts_the_whole_collection_and_others_for_it():
    scene = Large(memory=2 << 20, value_max=100_000, eviction="lru")
    store = scene.node(scene.first).store
    for number in range(40):
        scene.finish(scene.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(50_000)))
    assert store.bodies.holdings == {}
    assert scene.run(scene.outsider, hset(FIELDS)) == [2000]
    scene.wait(0.1)
    assert store.bytes_used <= store.bytes_max
    scene.assert_replicated()


# --- rings and restarts -------------------------------------------------------------------------------


@pytest.mark.thorough
def test_the_collection_outlives_the_leave_of_all_its_owners_at_once(scene):
    owners = scene.owners(KEY)
    for node_id in owners:
        scene.simulation.leave(node_id)
    scene.wait(12)
    for node_id in owners:
        assert not scene.simulation.is_running(node_id)
        scene.simulation.crash(node_id)
    scene.assert_replicated()


@pytest.mark.thorough
def test_a_restarted_node_is_not_ready_before_it_has_the_body(scene):
    scene.drop(Operation.PULL_SNAPSHOT)
    scene.simulation.crash(scene.second)
    scene.simulation.start(scene.second)
    scene.wait(8)
    assert "1 large collections" in scene.node(scene.second).readiness()[0]
    assert scene.node(scene.second).status(scene.simulation.instant()).repair.pending_slots == 1
    scene.drop()
    scene.wait(3)
    assert scene.node(scene.second).readiness() == ()
    scene.assert_replicated()


@pytest.mark.thorough
def test_anti_entropy_repairs_a_replica_that_has_no_hint(scene):
    scene.simulation.tcp_stalled[scene.third] = True
    scene.change(3)
    scene.wait(2.5)
    scene.node(scene.first).hints.set_restarting([scene.third])
    scene.simulation.tcp_stalled.clear()
    scene.node(scene.third).anti_entropy.hurry([scene.first], scene.simulation.instant())
    scene.wait(5)
    scene.assert_replicated()


@pytest.mark.thorough
def test_a_node_that_restarts_under_a_thousand_changes_a_second_catches_up_with_one_snapshot():
    scene = Large()
    for first in range(0, 100_000, 5000):
        more = {b"more-%d" % number: bytes(100) for number in range(first, first + 5000)}
        assert scene.run(scene.first, hset(more)) == [5000]
    victim, results = scene.first, []
    scene.simulation.crash(victim)
    scene.wait(1)
    scene.simulation.start(victim)
    for number in range(4000):
        results.append(scene.begin(scene.outsider, block([b"hset", KEY, b"load-%d" % number, b"1"])))
        scene.wait(0.001)
    assert scene.node(victim).readiness() == ()
    assert scene.fetcher(victim).snapshots_taken == 1
    scene.wait(0.5)
    fields = held(scene.node(victim))
    acknowledged = {b"load-%d" % at for at, result in enumerate(results) if scene.ended(result).failure is None}
    assert len(acknowledged) > 3900
    assert acknowledged <= fields.keys()
    assert fields == held(scene.node(scene.second))


@pytest.mark.thorough
@pytest.mark.parametrize(("count", "stopped"), [(1, ["n1"]), (3, ["n2"]), (3, ["n1", "n2", "n3"])])
def test_a_state_file_brings_the_body_back(count, stopped, monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    cluster = Restarts(count, redis="6379", memory=4 << 20)
    cluster.ask(block(hset(FIELDS), quorum="all"))
    cluster.ask(block([b"hdel", KEY, b"field-0"], quorum="all"))
    cluster.stop(*stopped)
    cluster.start(*stopped)
    for node in map(cluster.node, stopped):
        assert held(node) == dict([*FIELDS.items()][1:])
        assert node.coordinator.body_fetcher.snapshots_taken == node.store.memory.restored_bytes == 0
        assert node.store.bodies.offered == {}


@pytest.mark.thorough
def test_a_damaged_snapshot_in_a_file_comes_from_another_owner_or_is_a_miss(monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    cluster = Restarts(3, redis="6379", memory=4 << 20)
    cluster.ask(block(hset(FIELDS), quorum="all"))
    cluster.ask(block([b"hset", KEY, b"field-0", b"0"], quorum="all"))
    for damaged, length in (["n1", "n2"], 2000), (cluster.ids, 0):
        cluster.stop(*cluster.ids)
        for node_id in damaged:
            cluster.simulation.files[node_id] = cluster.simulation.files[node_id].replace(b"field-777", b"field-778")
        cluster.start(*cluster.ids)
        assert [len(held(cluster.node(node_id)) or ()) for node_id in cluster.ids] == [length] * 3


@pytest.mark.thorough
@pytest.mark.parametrize("tag", [b"", b"{one slot}"])
@pytest.mark.parametrize(("file_share", "memory_mib", "least"), [(0.95, 8, 34), (0.5, 8, 16), (1, 1, 8)])
def test_a_short_file_or_less_memory_costs_collections_in_proportion(tag, file_share, memory_mib, least):
    cluster = Restarts(1, redis="6379", memory=8 << 20, packed_max=1024)
    keys = [b"%shash-%d" % (tag, number) for number in range(40)]
    for key in keys:
        cluster.ask(block([b"hset", key, *[word for at in range(40) for word in (b"%d" % at, bytes(1000))]]))
    assert len(cluster.node("n1").store.bodies.holdings) == 40
    cluster.stop_all()
    simulation = cluster.simulation
    simulation.files["n1"] = simulation.files["n1"][: round(file_share * len(simulation.files["n1"]))]
    simulation.settings = replace(simulation.settings, memory=memory_mib << 20)
    cluster.start("n1")
    node = cluster.node("n1")
    assert least <= len(node.store.bodies.holdings.keys() - node.store.bodies.lacking.keys()) < 40
    assert node.status(simulation.instant()).state_file.losses


@pytest.mark.thorough
def test_the_mutant_that_counts_a_head_without_its_body_is_red(scene, monkeypatch):
    monkeypatch.setattr(Replica, "lacks_body", lambda *_: False)
    for node_id in scene.simulation.nodes:
        scene.node(node_id).coordinator.replica.lacking = {}
    with pytest.raises(AssertionError):
        acknowledges_only_with_a_quorum_of_bodies(scene)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        hset(FIELDS),
        [b"sadd", KEY, *[b"%d" % number for number in range(20_000)]],
        [b"zadd", KEY, *[b"%d" % (number // 2) for number in range(20_000)]],
        hset({b"%d" % number: bytes(50_000) for number in range(10)}),
    ],
    ids=["hash", "set", "sorted set", "long values"],
)
def test_the_room_for_a_state_file_includes_the_bodies(command):
    cluster = Restarts(1, redis="6379", memory=16 << 20)
    cluster.write(KEY, None)
    assert cluster.ask(block(command)).failure is None
    cluster.ask(block([b"expire", KEY, b"1000"]))
    assert cluster.node("n1").store.bodies.holdings
    size = StateSize(cluster.node("n1").store, 0)
    list(size.slices())
    cluster.stop("n1")
    assert 1 <= size.bytes_max / len(cluster.simulation.files["n1"]) < 1.7
