"""A removed value stays removed, also if only an owner outside the update's quorum had it."""

import pytest

from tests.support.simulation.update_scene import KEY, Scene, block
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
def scene():
    return Scene(redis="6379")


def leave_one_copy(scene):
    record = pack_record(scene.ask(scene.outsider, WriteRequest(KEY, b"old", quorum="all")).version, b"old")
    for owner in (scene.first, scene.second):
        scene.node(owner).store._expire(key_slot(KEY), KEY, record)
    return record


def is_gone_after(scene, update):
    """Run an update while the third owner does not answer, and then read from all owners."""
    scene.simulation.tcp_stalled[scene.third] = True
    outcome = scene.ask(scene.first, update, 0.6)
    scene.simulation.tcp_stalled.clear()
    assert not outcome.existed
    return scene.ask(scene.outsider, ReadRequest(KEY, "all")).record is None


@pytest.mark.slow
@pytest.mark.parametrize("update", REMOVALS + OTHERS)
def test_an_update_that_finds_only_ghosts_makes_the_miss_final(scene, update):
    leave_one_copy(scene)
    assert is_gone_after(scene, update)


@pytest.mark.slow
@pytest.mark.parametrize("update", REMOVALS)
def test_a_removal_cleans_up_after_a_write_that_reached_one_owner(scene, update):
    scene.ask(scene.outsider, WriteRequest(KEY, None, quorum="all"))
    third, now = scene.node(scene.third), scene.simulation.instant()
    assert third.coordinator.replica.repair(KEY, pack_record(third.clock.stamp(now.unix_ms), b"old"), now)
    scene.wait(0.01)
    assert is_gone_after(scene, update)


@pytest.mark.slow
def test_an_update_that_changes_nothing_writes_nothing_otherwise():
    scene = Scene()
    assert scene.ask(scene.outsider, OTHERS[0]).replies == [None]
    assert not any(scene.node(owner).store.tombstones for owner in scene.owners(KEY))


def test_a_read_that_finds_ghosts_gets_the_last_copy_unless_its_owner_is_silent(scene):
    for node_id in scene.simulation.nodes:
        record = leave_one_copy(scene)
        assert scene.ask(node_id, ReadRequest(KEY), 0.02).record == record
    leave_one_copy(scene)
    scene.simulation.tcp_stalled[scene.third] = True
    outcomes = [scene.ask(scene.first, ReadRequest(KEY), wait_s) for wait_s in (SEARCH_S + 0.15, 0.2)]
    scene.simulation.tcp_stalled.clear()
    assert [(outcome.failure, outcome.record) for outcome in outcomes] == [(None, None)] * 2
