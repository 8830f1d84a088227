"""An owner answers a short read of a long record. The stub that it sends instead never becomes a copy."""

import msgpack
import pytest

from tests.support.replication.one_slot import IDS, KEY, SLOT, OneSlot
from zephyr.protocol.peer import Operation
from zephyr.redis.requests import replies_for, request_for
from zephyr.store.record import ValueType, pack_record, record_version, type_extension

ITEMS = [b"item %d" % number for number in range(5000)]
VALUE_MAX = 1 << 20
LENGTH, FIRST, WHOLE = [b"llen", KEY], [b"lindex", KEY, b"0"], [b"lrange", KEY, b"0", b"-1"]


def write_list(cluster, items, *ids):
    version = record_version(cluster.stamp(b""))
    record = pack_record(version, msgpack.packb(items), extensions=type_extension(ValueType.LIST))
    assert cluster.deliver(record, *ids) == list(ids)
    return record


def read(cluster, *block):
    """Return the replies that a client of n0 gets, and the bytes that n0 has received for them."""
    sizes = []
    cluster.intercept = lambda _call, answer: sizes.append(len(msgpack.packb(answer[1]))) or answer
    request = request_for(KEY, block, VALUE_MAX)
    outcome = cluster.ask("n0", request)
    return replies_for(request, block, outcome, cluster.now.unix_ms, VALUE_MAX), sum(sizes)


@pytest.fixture
def cluster():
    """n0 asks the other owners, as a node does that is no owner."""
    cluster = OneSlot()
    cluster["n0"].coordinator.routes.read_order = lambda *_: ("n1", "n2", "n0")
    return cluster


def test_a_short_read_gets_its_replies_and_a_long_one_the_record(cluster):
    record = write_list(cluster, ITEMS, *IDS)
    replies, size_bytes = read(cluster, LENGTH, FIRST)
    assert (replies, size_bytes < 200) == ([5000, ITEMS[0]], True)
    replies, size_bytes = read(cluster, WHOLE)
    assert (replies, len(record) < size_bytes < len(record) + 200) == ([ITEMS], True)


@pytest.mark.parametrize("behind", ["n1", "n2"])
def test_if_the_owners_disagree_the_newest_list_is_read_and_repaired_whole(cluster, behind):
    write_list(cluster, ITEMS[1:], *IDS)
    record = write_list(cluster, ITEMS, *[node_id for node_id in IDS if node_id != behind])
    cluster.wait(10)
    assert read(cluster, LENGTH, FIRST)[0] == [5000, ITEMS[0]]
    assert [cluster[node_id].store.stored(SLOT, KEY) for node_id in IDS] == [record] * 3


@pytest.mark.smoke
def test_the_replies_of_an_owner_that_has_missed_a_forgotten_deletion_do_not_count(cluster):
    write_list(cluster, ITEMS, *IDS)
    cluster.wait(10)
    cluster.delete_and_forget("n0", "n2")
    assert read(cluster, LENGTH, FIRST)[0] == [0, None]


def test_a_cluster_at_version_10_asks_for_the_record():
    cluster = OneSlot(version=10)
    write_list(cluster, ITEMS, *IDS)
    cluster["n0"].coordinator.routes.read_order = lambda *_: ("n1", "n2", "n0")
    assert read(cluster, LENGTH)[0] == [5000]
    assert Operation.READ_REPLIES not in [operation for _, operation, _ in cluster.calls]


def test_a_stub_that_a_search_finds_at_the_coordinator_is_no_copy_either(cluster):
    record = write_list(cluster, ITEMS, *IDS)
    cluster.wait(10)
    for node_id in "n1", "n2":
        cluster[node_id].store.lose(SLOT, KEY)
    cluster["n0"].replica.is_in_sync = lambda _slot: False
    assert read(cluster, LENGTH, FIRST)[0] == [5000, ITEMS[0]]
    assert {cluster[node_id].store.stored(SLOT, KEY) for node_id in IDS} <= {record, None}
