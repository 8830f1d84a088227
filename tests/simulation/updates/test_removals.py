"""A removed value stays removed, also if only an owner outside the update's quorum had it."""

import pytest

from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, KeyClient, block
from zephyr.protocol.model import Condition, ReadRequest, UpdateRequest, WriteRequest
from zephyr.replication.routes import SEARCH_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import pack_record

REMOVALS = [
    *[block(words.replace(b"k", KEY).split()) for words in (b"del k", b"UNLINK k", b"getdel k", b"hdel k f")],
    *[block(words.replace(b"k", KEY).split()) for words in (b"expire k 9", b"pexpire k 9 nx", b"getex k ex 9")],
    block([b"eval", b"return redis.call('del', KEYS[1])", b"1", KEY]),
    UpdateRequest(KEY, "expire", ttl_ms=9000),
]
OTHERS = [block([b"set", KEY, b"new", b"xx"]), UpdateRequest(KEY, "delete", (Condition(True, ()),))]


@pytest.fixture(scope="module")
def client():
    return KeyClient(redis="6379")


def leave_one_copy(client):
    record = pack_record(
        client.cluster.ask(client.outsider, WriteRequest(KEY, b"old", quorum="all"), wait_s=0.3).version, b"old"
    )
    for owner in (client.first, client.second):
        client.cluster.node(owner).store._expire(key_slot(KEY), KEY, record)
    return record


def is_gone_after(client, update):
    """Run an update while the third owner does not answer, and then read from all owners."""
    cluster = client.cluster
    cluster.tcp_stalled[client.third] = True
    outcome = cluster.ask(client.first, update, wait_s=0.6)
    cluster.tcp_stalled.clear()
    assert not outcome.existed
    return cluster.ask(client.outsider, ReadRequest(KEY, "all"), wait_s=0.3).record is None


@pytest.mark.parametrize("update", REMOVALS + OTHERS)
def test_an_update_that_finds_only_ghosts_makes_the_miss_final(client, update):
    leave_one_copy(client)
    assert is_gone_after(client, update)


@pytest.mark.parametrize("update", REMOVALS)
def test_a_removal_cleans_up_after_a_write_that_reached_one_owner(client, update):
    cluster = client.cluster
    cluster.ask(client.outsider, WriteRequest(KEY, None, quorum="all"), wait_s=0.3)
    third, now = cluster.node(client.third), cluster.instant()
    assert third.coordinator.replica.repair(KEY, pack_record(third.clock.stamp(now.unix_ms), b"old"), now)
    cluster.wait(0.01)
    assert is_gone_after(client, update)


def test_an_update_that_changes_nothing_writes_nothing_otherwise():
    client = KeyClient()
    cluster = client.cluster
    assert cluster.ask(client.outsider, OTHERS[0], wait_s=0.3).replies == [None]
    assert not any(cluster.node(owner).store.tombstones for owner in owners_of(cluster, KEY))


def test_a_read_that_finds_ghosts_gets_the_last_copy_unless_its_owner_is_silent(client):
    cluster = client.cluster
    for node_id in cluster.nodes:
        record = leave_one_copy(client)
        assert cluster.ask(node_id, ReadRequest(KEY), wait_s=0.02).record == record
    leave_one_copy(client)
    cluster.tcp_stalled[client.third] = True
    outcomes = [cluster.ask(client.first, ReadRequest(KEY), wait_s=wait_s) for wait_s in (SEARCH_S + 0.15, 0.2)]
    cluster.tcp_stalled.clear()
    assert [(outcome.failure, outcome.record) for outcome in outcomes] == [(None, None)] * 2
