"""Large collections on whole nodes: what travels, who catches up, and what survives."""

import random
from dataclasses import replace

import pytest

from tests.support.simulation.large_hash import FIELDS, VALUE_MAX, LargeHashClient, block, held, hset
from tests.support.simulation.replication import owners_of
from tests.support.simulation.restarts import saving_cluster, start_and_sync, stop_all, stop_and_save, write
from tests.support.simulation.updates import KEY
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
from zephyr.redis.dumps import reference_to
from zephyr.redis.replies import Error
from zephyr.redis.requests import request_for
from zephyr.replication.large.fetcher import STALLED_MAX_S
from zephyr.replication.reads import QuorumRead
from zephyr.replication.replica import Replica
from zephyr.ring.slots import key_slot
from zephyr.store.large import body, holding
from zephyr.store.large.revisions import PIN_MS
from zephyr.store.state_size import StateSize


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    return LargeHashClient()


def test_only_the_change_and_the_reply_travel(client, monkeypatch):
    cluster = client.cluster
    sizes = []
    arrive = cluster._arrive, cluster._answer
    monkeypatch.setattr(cluster, "_arrive", lambda *a: (sizes.append(len(repr(a[1]))), arrive[0](*a)))
    monkeypatch.setattr(cluster, "_answer", lambda *a: (sizes.append(len(repr(a[2]))), arrive[1](*a)))
    client.change(3, by=client.outsider)
    assert client.run(client.outsider, [b"hget", KEY, b"field-7"], [b"hlen", KEY]) == [FIELDS[b"field-7"], 2003]
    assert 0 < max(sizes) < 1000
    client.assert_replicated()


def test_an_explanation_has_the_type_and_the_size_of_a_value(client):
    cluster = client.cluster

    def explained(key):
        asked = cluster.submit(client.outsider, ExplainRequest(key))
        cluster.until(lambda: asked in cluster.surveys)
        return {(row.value_type, row.size_bytes) for row in cluster.surveys[asked].replicas}

    [(value_type, size_bytes)] = explained(KEY)
    assert value_type == "hash"
    assert size_bytes > sum(map(len, FIELDS.values()))
    cluster.ask(client.outsider, WriteRequest(b"small", b"12345", ttl_ms=60_000, quorum="all"))
    assert explained(b"small") == {("string", 5)}


def test_a_read_fetches_a_long_change_only_to_repair_with_it(client):
    cluster = client.cluster
    more = {b"more-%d" % number: bytes(100) for number in range(100)}
    client.run(client.first, hset(more), quorum="all")
    for quorum, is_brief in ("quorum", True), ("all", False):
        read = QuorumRead(
            cluster.node(client.outsider).coordinator.context, block([b"hlen", KEY], quorum=quorum), key_slot(KEY), 1e9
        )
        read.start(cluster.instant())
        cluster.submit(client.outsider, ReadRequest(KEY))  # It ends the turn.
        cluster.wait(0.1)
        assert (len(read.best) < 1000) == is_brief
        client.drop(Operation.WRITE, to=[client.third])
        client.run(client.first, hset(more))
    assert client.fetcher(client.third).deltas_applied == 0


def test_a_listing_by_parts_shows_one_revision_amid_changes(client):
    cluster = client.cluster
    reading = cluster.submit(client.outsider, block([b"hgetall", KEY], [b"hlen", KEY], [b"hkeys", KEY]))
    client.keep_sending([client.first], block([b"hincrby", KEY, b"count", b"1"], [b"hdel", KEY, b"field-1"]), 0.002)
    cluster.wait(0.3)
    fields, count, names = cluster.outcome(reading).replies
    fields, names = fields.opened(), names.opened()
    assert (len(fields), [*fields]) == (count, names)
    assert (b"count" in fields) != (b"field-1" in fields)


def test_a_scan_through_changing_nodes_and_changes_returns_each_lasting_member_once(client):
    cursor, seen, nodes = b"0", [], [*client.cluster.nodes]
    while cursor != b"0" or not seen:
        [[cursor, page]] = client.run(random.Random(cursor).choice(nodes), [b"hscan", KEY, cursor, b"count", b"200"])
        assert len(page) <= 400
        seen += page[::2]
        client.change(1)
    assert sorted(name for name in seen if name in FIELDS) == sorted(FIELDS)


def test_a_replica_that_has_missed_changes_gets_them_from_the_log(client):
    cluster = client.cluster
    cluster.tcp_stalled[client.third] = True
    client.change(5)
    cluster.tcp_stalled.clear()
    client.change(1)
    cluster.wait(0.2)
    client.assert_replicated()
    assert (client.fetcher(client.third).deltas_applied, client.fetcher(client.third).snapshots_taken) == (1, 0)


def test_beyond_the_log_it_gets_a_snapshot_and_reads_do_not_wait_for_it(client, monkeypatch):
    cluster = client.cluster
    monkeypatch.setattr(holding, "PATH_DELTAS_MAX", 3)
    client.drop(Operation.PULL_SNAPSHOT)
    cluster.tcp_stalled[client.third] = True
    client.change(5)
    cluster.tcp_stalled.clear()
    client.change(1)
    cluster.wait(0.1)
    began_s = cluster.now_s
    assert client.run(client.third, [b"hlen", KEY]) == [2006]
    assert cluster.now_s - began_s < 0.03
    assert held(cluster.node(client.third)) is None
    client.drop()
    cluster.wait(2)
    client.assert_replicated()
    assert client.fetcher(client.third).snapshots_taken == 1


def acknowledges_only_with_a_quorum_of_bodies(client):
    client.drop(Operation.PULL_BODY)
    client.cluster.tcp_stalled[client.third] = True
    client.change(2)
    client.cluster.tcp_stalled = {client.second: True}
    assert client.run(client.first, [b"hset", KEY, b"lost", b"1"]) in (Failure.UNAVAILABLE, Failure.UNKNOWN)
    assert client.run(client.third, [b"hlen", KEY]) == [2002]
    client.drop()
    client.change(1)


def test_a_head_without_its_body_counts_for_no_update(client):
    acknowledges_only_with_a_quorum_of_bodies(client)


def test_an_update_waits_for_the_snapshot_of_an_owner_that_had_evicted_the_key(client):
    cluster = client.cluster
    cluster.node(client.third).store.lose(key_slot(KEY), KEY)
    cluster.tcp_stalled[client.second] = True
    client.change(1)
    assert held(cluster.node(client.third)) == client.fields


def test_the_first_owner_fetches_what_it_has_evicted_so_that_no_second_node_competes(client):
    cluster = client.cluster
    cluster.node(client.first).store.lose(key_slot(KEY), KEY)
    for node_id in cluster.nodes:
        client.change(2, by=node_id)
    assert client.updates(client.second).proposer.round_count == 0
    cluster.wait(0.1)
    client.assert_replicated()


def test_it_passes_updates_on_if_that_takes_long(client):
    cluster = client.cluster
    client.drop(Operation.PULL_SNAPSHOT)
    cluster.node(client.first).store.lose(key_slot(KEY), KEY)
    for node_id in cluster.nodes:
        client.change(2, by=node_id)
    assert client.updates(client.second).proposer.update_count == 10
    client.drop()
    cluster.wait(2)
    client.assert_replicated()


def test_a_change_that_has_lost_its_round_is_undone_without_a_snapshot(client):
    cluster = client.cluster
    client.drop(Operation.WRITE, to=[client.second, client.first])
    cluster.submit(client.first, block([b"hset", KEY, b"lost", b"1"], timeout_s=0.05))
    cluster.wait(0.1)
    assert b"lost" in held(cluster.node(client.third))
    client.drop()
    cluster.tcp_stalled[client.third] = True
    client.change(1)
    cluster.tcp_stalled.clear()
    client.run(client.third, [b"hlen", KEY])
    cluster.wait(0.1)
    client.assert_replicated()
    assert client.fetcher(client.third).snapshots_taken == 0


def test_a_head_whose_body_nobody_has_is_an_eviction(client):
    cluster = client.cluster
    client.drop(Operation.PULL_BODY)
    for node_id in (client.second, client.third):
        cluster.node(node_id).store.lose(key_slot(KEY), KEY)
    client.run(client.first, [b"hset", KEY, b"a", b"1"], timeout_s=0.1)
    cluster.node(client.first).store.lose(key_slot(KEY), KEY)
    client.drop()
    cluster.wait(3)
    assert client.run(client.outsider, [b"hlen", KEY], [b"exists", KEY]) == [0, 0]
    assert client.run(client.outsider, [b"hset", KEY, b"a", b"1"], [b"hlen", KEY]) == [1, 1]


@pytest.mark.nightly
def test_so_is_one_whose_body_stays_out_of_reach(client):
    cluster = client.cluster
    client.drop(Operation.PULL_BODY)
    cluster.node(client.third).store.lose(key_slot(KEY), KEY)
    client.change(1)
    cluster.wait(STALLED_MAX_S - 1)
    assert client.fetcher(client.third).lost == 0
    cluster.wait(4)
    assert client.fetcher(client.third).lost == 1
    assert client.run(client.third, [b"hlen", KEY]) == [2001]


@pytest.mark.smoke
def test_an_owner_that_gets_no_requests_is_asked_for_a_body_that_no_other_has(client):
    cluster, slot = client.cluster, key_slot(KEY)
    third = cluster.node(client.third)
    head = third.store.stored(slot, KEY)
    for node_id in (client.first, client.third):
        cluster.node(node_id).store.lose(slot, KEY)
    third.coordinator.context.placements.set_unreachable(frozenset([client.second]))
    third.rebalancing.transfers.take(slot, KEY, head, cluster.instant(), verified=b"", is_needed=True)
    assert held(third) is None
    cluster.until(lambda: held(third) == FIELDS, within_s=0.5)
    assert third.coordinator.context.placements.of(slot).unreachable == (client.second,)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "ending",
    [WriteRequest(KEY, b"text"), WriteRequest(KEY, None), UpdateRequest(KEY, "expire", ttl_ms=50),
     block([b"hdel", KEY, *FIELDS])],
)  # fmt: skip
def test_the_memory_counts_and_goes_with_the_head(client, ending):
    cluster = client.cluster
    store = cluster.node(client.second).store
    assert store.values.bytes_used > sum(map(len, [*FIELDS, *FIELDS.values()]))
    assert cluster.ask(client.outsider, ending).failure is None
    cluster.wait(1.2)
    assert store.values.bytes_used < 1000
    assert store.bodies.holdings == {}
    store.check_invariants()


def test_a_ttl_is_kept_through_changes_and_a_flush_removes_all(client):
    assert client.run(client.outsider, [b"expire", KEY, b"100"]) == [1]
    client.change(1)
    assert client.run(client.outsider, [b"ttl", KEY], [b"type", KEY], [b"hlen", KEY]) == [100, "hash", 2001]
    client.assert_replicated()
    version = client.cluster.ask(client.first, WriteRequest(b"other", None)).version
    assert client.cluster.ask(client.first, FlushRequest(b"", version, 5)).failure is None
    assert client.run(client.outsider, [b"hlen", KEY]) == [0]


def test_a_block_that_fails_leaves_no_trace_and_a_script_sees_its_own_changes(client):
    script = b"redis.call('hset', KEYS[1], 'a', '1') redis.call('hdel', KEYS[1], 'field-1') "
    assert client.run(client.outsider, [b"hget", KEY, b"a"]) == [None]
    endless = request_for(KEY, [[b"eval", script + b"while true do end", b"1", KEY]], VALUE_MAX)
    assert isinstance(client.cluster.ask(client.outsider, endless).replies, Error)
    client.assert_replicated()
    counting = [b"eval", script + b"return #redis.call('hkeys', KEYS[1])", b"1", KEY]
    assert client.cluster.ask(client.outsider, request_for(KEY, [counting], VALUE_MAX)).replies == [2000]


def test_the_limit_refuses_growth_and_nothing_else():
    client = LargeHashClient(value_max=1000, collection_max=200_000)
    [refusal] = client.run(client.first, hset({b"more-%d" % number: bytes(900) for number in range(100)}))
    assert "--collection-max" in refusal.text
    [refusal] = client.run(client.first, hset({b"long": bytes(1001)}))
    assert "--value-max" in refusal.text
    client.change(1)
    client.cluster.wait(0.1)
    client.assert_replicated()


def test_dump_gives_only_what_restore_takes():
    client = LargeHashClient(value_max=120_000)
    [payload] = client.run(client.outsider, [b"dump", KEY])
    assert client.run(client.outsider, [b"restore", b"copy", b"0", payload], [b"hlen", b"copy"]) == ["OK", 2000]
    client.run(client.first, hset({b"more": bytes(20_000)}))
    assert "--value-max" in client.run(client.outsider, [b"dump", KEY])[0].text


@pytest.mark.nightly
def test_one_delta_changes_a_bounded_amount_but_may_remove_any_range(client):
    for batch in range(9):
        names = [b"%d-%d" % (batch, number) + bytes(99_000) for number in range(10)]
        client.run(client.first, [b"zadd", b"z", *[word for name in names for word in (b"1", name)]])
    names = [b"%d-%d" % (batch, number) + bytes(99_000) for batch in range(5) for number in range(10)]
    assert "one atomic step may change" in client.run(client.outsider, [b"zrem", b"z", *names])[0].text
    assert client.run(client.first, [b"zremrangebyrank", b"z", b"0", b"44"]) == [45]
    assert client.run(client.first, [b"zremrangebyrank", b"z", b"0", b"-1"], [b"exists", b"z"]) == [45, 0]


def test_a_reference_copies_one_revision_to_the_owners_of_another_key(client):
    cluster = client.cluster
    target = next(key for key in map(b"copy-%d".__mod__, range(99)) if owners_of(cluster, key)[0] == client.outsider)
    restore = [b"restore", target, b"0", reference_to(KEY, cluster.ask(client.first, ReadRequest(KEY)).record)]
    client.run(client.first, [b"hdel", KEY, b"field-0"])
    assert client.run(client.first, restore) == ["OK"]
    cluster.wait(0.5)
    client.assert_replicated(target)
    cluster.ask(client.first, WriteRequest(KEY, None))
    cluster.wait(PIN_MS / 1000 + 2)
    assert client.run(client.first, [*restore, b"replace"]) is Failure.UNAVAILABLE
    client.assert_replicated(target)


def test_a_full_cache_evicts_the_whole_collection_and_others_for_it():
    client = LargeHashClient(memory=2 << 20, value_max=100_000, eviction="lru")
    cluster = client.cluster
    store = cluster.node(client.first).store
    for number in range(40):
        cluster.ask(client.first, WriteRequest(b"{%b}%d" % (KEY, number), incompressible(50_000)))
    assert store.bodies.holdings == {}
    assert client.run(client.outsider, hset(FIELDS)) == [2000]
    cluster.wait(0.1)
    assert store.bytes_used <= store.bytes_max
    client.assert_replicated()


# --- rings and restarts -------------------------------------------------------------------------------


def test_the_collection_outlives_the_leave_of_all_its_owners_at_once(client):
    cluster = client.cluster
    owners = owners_of(cluster, KEY)
    for node_id in owners:
        cluster.leave(node_id)
    cluster.wait(12)
    for node_id in owners:
        assert not cluster.is_running(node_id)
        cluster.crash(node_id)
    client.assert_replicated()


def test_a_restarted_node_is_not_ready_before_it_has_the_body(client):
    cluster = client.cluster
    client.drop(Operation.PULL_SNAPSHOT)
    cluster.crash(client.second)
    cluster.start(client.second)
    cluster.wait(8)
    assert "1 large collections" in cluster.node(client.second).readiness()[0]
    assert cluster.node(client.second).status(cluster.instant()).repair.pending_slots == 1
    client.drop()
    cluster.wait(3)
    assert cluster.node(client.second).readiness() == ()
    client.assert_replicated()


@pytest.mark.nightly
def test_anti_entropy_repairs_a_replica_that_has_no_hint(client):
    cluster = client.cluster
    cluster.tcp_stalled[client.third] = True
    client.change(3)
    cluster.wait(2.5)
    cluster.node(client.first).hints.set_restarting([client.third])
    cluster.tcp_stalled.clear()
    cluster.node(client.third).anti_entropy.hurry([client.first], cluster.instant())
    cluster.wait(5)
    client.assert_replicated()


@pytest.mark.nightly
def test_a_node_that_restarts_under_a_thousand_changes_a_second_catches_up_with_one_snapshot():
    client = LargeHashClient()
    cluster = client.cluster
    for first in range(0, 100_000, 5000):
        more = {b"more-%d" % number: bytes(100) for number in range(first, first + 5000)}
        assert client.run(client.first, hset(more)) == [5000]
    victim, results = client.first, []
    cluster.crash(victim)
    cluster.wait(1)
    cluster.start(victim)
    for number in range(4000):
        results.append(cluster.submit(client.outsider, block([b"hset", KEY, b"load-%d" % number, b"1"])))
        cluster.wait(0.001)
    assert cluster.node(victim).readiness() == ()
    assert client.fetcher(victim).snapshots_taken == 1
    cluster.wait(0.5)
    fields = held(cluster.node(victim))
    acknowledged = {b"load-%d" % at for at, result in enumerate(results) if cluster.outcome(result).failure is None}
    assert len(acknowledged) > 3900
    assert acknowledged <= fields.keys()
    assert fields == held(cluster.node(client.second))


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "stopped"), [(1, ["n1"]), (3, ["n2"]), (3, ["n1", "n2", "n3"])])
def test_a_state_file_brings_the_body_back(count, stopped, monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    cluster = saving_cluster(count, redis="6379", memory=4 << 20)
    cluster.ask("n1", block(hset(FIELDS), quorum="all"))
    cluster.ask("n1", block([b"hdel", KEY, b"field-0"], quorum="all"))
    stop_and_save(cluster, *stopped)
    start_and_sync(cluster, *stopped)
    for node in map(cluster.node, stopped):
        assert held(node) == dict([*FIELDS.items()][1:])
        assert node.coordinator.body_fetcher.snapshots_taken == node.store.memory.restored_bytes == 0
        assert node.store.bodies.staged == {}


@pytest.mark.nightly
def test_a_damaged_snapshot_in_a_file_comes_from_another_owner_or_is_a_miss(monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)
    cluster = saving_cluster(3, redis="6379", memory=4 << 20)
    cluster.ask("n1", block(hset(FIELDS), quorum="all"))
    cluster.ask("n1", block([b"hset", KEY, b"field-0", b"0"], quorum="all"))
    for damaged, length in (["n1", "n2"], 2000), (cluster.hosts, 0):
        stop_and_save(cluster, *cluster.hosts)
        for node_id in damaged:
            cluster.files[node_id] = cluster.files[node_id].replace(b"field-777", b"field-778")
        start_and_sync(cluster, *cluster.hosts)
        assert [len(held(cluster.node(node_id)) or ()) for node_id in cluster.hosts] == [length] * 3


@pytest.mark.nightly
@pytest.mark.parametrize("tag", [b"", b"{one slot}"])
@pytest.mark.parametrize(("file_share", "memory_mib", "least"), [(0.95, 8, 34), (0.5, 8, 16), (1, 1, 8)])
def test_a_short_file_or_less_memory_costs_collections_in_proportion(tag, file_share, memory_mib, least):
    cluster = saving_cluster(1, redis="6379", memory=8 << 20, packed_max=1024)
    keys = [b"%shash-%d" % (tag, number) for number in range(40)]
    for key in keys:
        cluster.ask("n1", block([b"hset", key, *[word for at in range(40) for word in (b"%d" % at, bytes(1000))]]))
    assert len(cluster.node("n1").store.bodies.holdings) == 40
    stop_all(cluster)
    cluster.files["n1"] = cluster.files["n1"][: round(file_share * len(cluster.files["n1"]))]
    cluster.settings = replace(cluster.settings, memory=memory_mib << 20)
    start_and_sync(cluster, "n1")
    node = cluster.node("n1")
    assert least <= len(node.store.bodies.holdings.keys() - node.store.bodies.lacking.keys()) < 40
    assert node.status(cluster.instant()).state_file.losses


@pytest.mark.nightly
def test_the_mutant_that_counts_a_head_without_its_body_is_red(client, monkeypatch):
    monkeypatch.setattr(Replica, "lacks_body", lambda *_: False)
    for node_id in client.cluster.nodes:
        client.cluster.node(node_id).coordinator.replica.lacking = {}
    with pytest.raises(AssertionError):
        acknowledges_only_with_a_quorum_of_bodies(client)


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
    cluster = saving_cluster(1, redis="6379", memory=16 << 20)
    write(cluster, KEY, None)
    assert cluster.ask("n1", block(command)).failure is None
    cluster.ask("n1", block([b"expire", KEY, b"1000"]))
    assert cluster.node("n1").store.bodies.holdings
    size = StateSize(cluster.node("n1").store, 0)
    list(size.slices())
    stop_and_save(cluster, "n1")
    assert 1 <= size.bytes_max / len(cluster.files["n1"]) < 1.7
