"""A full cache stops and starts: its files are loaded whole, or without their coldest entries."""

from dataclasses import replace

import pytest

from tests.support.simulation.forgetting import drop_calls
from tests.support.simulation.large_hash import FIELDS, block, held, hset
from tests.support.simulation.restarts import saving_cluster, start_and_sync, state_losses, stop_all, stop_and_save
from zephyr.chaos.values import incompressible
from zephyr.protocol.peer import Operation
from zephyr.replication.repair.saved_pages import PACKED_SHARE_MAX
from zephyr.ring.slots import key_slot
from zephyr.store.memory import FILE_EXCESS_SHARE
from zephyr.store.record import VERSION_BYTES, pack_record

HOT = [b"hot-%d" % number for number in range(40)]


def stores(cluster):
    return [cluster.node(host).store for host in cluster.hosts]


def put(cluster, key, value):
    """Write to all stores, which therefore evict the same keys."""
    unix_ms = cluster.instant().unix_ms
    record = pack_record(cluster.node("n1").clock.stamp(unix_ms), value)
    for store in stores(cluster):
        store.apply(key_slot(key), key, record, unix_ms, is_needed=True)


def cold_key(number):
    """Keys share their slots, as in a large store. Otherwise the memory of the slots would leave room for a file."""
    return b"{%d}%06d" % (number % 32, number)


def full_cache(value_bytes, key_bytes=0, count=3, memory=256 << 10):
    """Return nodes with all the values and ghosts that they can hold. The oldest keys are in use."""
    cluster = saving_cluster(count, memory=memory)
    for key in HOT:
        put(cluster, key, b"hot")
    for number in range(memory // 1400 + memory // (value_bytes + key_bytes + 160)):
        if number % 20 == 0:
            cluster.wait(0.002)
            for store in stores(cluster):
                assert all(store.get(key_slot(key), key, cluster.instant().unix_ms) for key in HOT)
        put(cluster, cold_key(number).rjust(key_bytes), incompressible(value_bytes))
    cluster.wait(3)
    assert all(store.forgotten.count for store in stores(cluster))
    return cluster


def keys_of(store):
    return {key for slot in store.occupied_slots() for key in store.keys(slot)}


def loss_reports(cluster):
    def losses():
        return [cluster.node(host).status(cluster.instant()).data_loss for host in cluster.hosts]

    cluster.until(lambda: all(loss.is_assessed for loss in losses()))
    return [report for loss in losses() for report in loss.reports]


def set_memory(cluster, memory):
    cluster.settings = replace(cluster.settings, memory=memory)


def assert_all_keys_survive_a_full_stop(cluster):
    before = [keys_of(store) for store in stores(cluster)]
    stop_all(cluster)
    start_and_sync(cluster, *cluster.hosts)
    assert [len(keys - keys_of(store)) for keys, store in zip(before, stores(cluster), strict=True)] == [0, 0, 0]
    assert [state_losses(cluster, host) for host in cluster.hosts] == [(), (), ()]
    assert loss_reports(cluster) == []
    assert [store.memory.restored_bytes for store in stores(cluster)] == [0, 0, 0]


def test_a_cache_full_of_large_values_keeps_all_keys_through_a_full_stop():
    assert_all_keys_survive_a_full_stop(full_cache(4000, memory=2 << 20))


def test_so_does_a_cache_full_of_small_values():
    assert_all_keys_survive_a_full_stop(full_cache(1))


@pytest.mark.nightly
@pytest.mark.parametrize(("value_bytes", "key_bytes", "memory"), [(1, 4000, 2 << 20), (300, 0, 256 << 10)])
def test_long_keys_and_values_of_middle_size_survive_too(value_bytes, key_bytes, memory):
    assert_all_keys_survive_a_full_stop(full_cache(value_bytes, key_bytes, memory=memory))


@pytest.mark.nightly(but=["3-2000-2"])
@pytest.mark.parametrize(("count", "value_bytes", "divisor"), [(3, 2000, 2), (3, 2000, 4), (1, 2000, 2), (3, 1, 8)])
def test_with_less_memory_the_coldest_entries_go(count, value_bytes, divisor):
    cluster = full_cache(value_bytes, count=count, memory=512 << 10)
    before = sorted((key for key in keys_of(stores(cluster)[0]) if b"{" in key), key=lambda key: key[-6:])
    stop_all(cluster)
    set_memory(cluster, (512 << 10) // divisor)
    cluster.start_nodes(*cluster.hosts)
    for store in stores(cluster):
        assert store.memory.restored_bytes <= store.bytes_max * (PACKED_SHARE_MAX + FILE_EXCESS_SHARE)
    start_and_sync(cluster)
    for store in stores(cluster):
        newest = before[-(store.items - len(HOT)) // 2 :]
        assert keys_of(store) >= {*HOT, *newest}
        assert store.bytes_used > store.bytes_max * 0.7
        store.check_invariants()
    assert "do not fit into --memory" in state_losses(cluster, "n1")[0]
    assert loss_reports(cluster) == []


@pytest.mark.nightly
def test_with_less_memory_the_coldest_collections_go_with_their_bodies():
    cluster = saving_cluster(1, redis="6379", memory=4 << 20)
    keys = [b"hash-%d" % number for number in range(10)]
    for key in keys:
        assert cluster.ask("n1", block(hset(FIELDS, key))).failure is None
        cluster.wait(0.01)
    assert cluster.ask("n1", block([b"hget", keys[0], b"field-0"])).failure is None
    assert all(held(cluster.node("n1"), key) for key in keys)
    stop_all(cluster)
    set_memory(cluster, 2 << 20)
    start_and_sync(cluster, "n1")
    node = cluster.node("n1")
    kept = [key for key in keys if node.store.stored(key_slot(key), key)]
    assert 2 < len(kept) < len(keys)
    assert kept == keys[:1] + keys[1 - len(kept) :]
    assert all(held(node, key) == FIELDS for key in kept)
    assert (node.store.memory.restored_bytes, node.store.bodies.staged) == (0, {})


def test_what_thinning_leaves_out_counts_as_forgotten():
    cluster = full_cache(2000)
    store = cluster.node("n3").store
    saved = {key: store.stored(key_slot(key), key)[:VERSION_BYTES] for key in keys_of(store)}
    stop_and_save(cluster, "n3")
    set_memory(cluster, 128 << 10)
    end = drop_calls(cluster, lambda _host, call: call.operation == Operation.PULL_RANGES)
    cluster.start("n3")
    cluster.until(lambda: cluster.node("n3").rebalancing.resumed)
    store = cluster.node("n3").store
    left_out = [key for key in saved.keys() - keys_of(store) if not store.ghost(key_slot(key), key)]
    assert left_out
    assert all(store.watermarks.forgotten(key_slot(key)) >= saved[key] for key in left_out)
    end()
    start_and_sync(cluster)
    assert keys_of(store) >= {*HOT}
