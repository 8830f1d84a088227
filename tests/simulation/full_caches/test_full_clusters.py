"""Clusters at their memory limit keep what is in use, through kills, joins and rolling restarts."""

import itertools
import random
from dataclasses import replace

import pytest

from tests.support.simulation.cluster import IDS
from tests.support.simulation.full_stores import ROOM, VALUE, FillingClient
from tests.support.simulation.membership import read_all
from zephyr.node.readiness import STALLED_MAX_S
from zephyr.protocol.model import WriteRequest
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import HybridLogicalClock, pack_record


@pytest.mark.nightly(but=["slru"])
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
def test_keys_that_are_read_through_one_node_stay_on_all_owners(eviction):
    client = FillingClient(IDS[:3], eviction=eviction)
    used = client.write(20)
    for _ in range(6):
        client.read(used)
        client.write(ROOM // 3)
    assert client.copies(used) == {3}
    assert client.total(lambda node: node.rebalancing.transfers.records_taken) == 0


def test_an_owner_that_has_evicted_a_key_gets_it_back_when_it_is_read():
    client = FillingClient(IDS[:3])
    used = client.write(20)
    for key in used:
        now_ms = client.cluster.instant().unix_ms
        client.cluster.node("n1").store.note_use(key_slot(key), key, now_ms, now_ms)
    client.write(ROOM + 10)
    assert client.copies(used) == {1}
    client.read(used)
    assert client.copies(used) == {3}


@pytest.mark.nightly
@pytest.mark.parametrize("prefix", [b"", b"{tag}"])
def test_owners_that_evict_other_keys_list_nothing_and_still_find_a_missed_deletion(prefix):
    client, rng = FillingClient(IDS[:3]), random.Random(1)
    cluster = client.cluster
    keys = [prefix + b"key-%d" % number for number in range(6000)]

    def write(key):
        cluster.submit(rng.choice(IDS[:3]), WriteRequest(key, bytes(300)))

    def run_round():
        """Write for a round, and return the number of listings. Each owner favours other keys."""
        before = client.total(lambda node: node.anti_entropy.counts["different"])
        for _ in range(600):
            write(rng.choice(keys[1:]))
            cluster.wait(INTERVAL_MAX_S / 600)
            for node_id, key in zip(IDS[:3], rng.sample(keys, 3), strict=True):
                for used in (key, keys[0]):
                    now_ms = cluster.instant().unix_ms
                    cluster.node(node_id).store.note_use(key_slot(used), used, now_ms, now_ms)
        return client.total(lambda node: node.anti_entropy.counts["different"]) - before

    for key in keys[2000::-1]:
        write(key)
        cluster.wait(0.001)
    cluster.wait(0.1)
    assert run_round() + run_round() <= 3, "only a write on its way makes a slot look different"
    assert sum(client.copies([key]) in ({1}, {2}) for key in keys) > 100
    assert client.copies(keys[:1]) == {3}

    slot, now_ms = key_slot(keys[0]), cluster.instant().unix_ms
    tombstone = pack_record(HybridLogicalClock("n9").stamp(now_ms), b"", tombstone=True)
    for node_id in ("n1", "n2"):
        cluster.node(node_id).store.apply(slot, keys[0], tombstone, now_ms)
    assert 1 <= run_round() + run_round() <= 9
    assert cluster.node("n3").store.stored(slot, keys[0]) == tombstone


@pytest.mark.nightly
def test_the_newest_keys_have_three_copies_after_two_kills_and_then_repair_ends():
    client = FillingClient()
    newest = client.write(800)[-100:]
    for node_id in ("n4", "n5"):
        client.kill(node_id)
        assert client.copies(newest) == {3}
        assert client.total(lambda node: node.rebalancing.transfers.left_out) > ROOM / 2

    def moved(node):
        return node.store.evictions + node.rebalancing.transfers.records_taken

    before = client.total(moved)
    client.cluster.wait(INTERVAL_MAX_S)
    assert client.total(lambda node: node.anti_entropy.counts["same"])
    assert client.total(moved) == before


@pytest.mark.nightly
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
def test_keys_that_were_read_before_a_rolling_restart_are_still_known_to_be_in_use(eviction):
    client = FillingClient(IDS[:3], eviction=eviction)
    used = client.write(ROOM // 3)
    for _ in range(3):
        client.read(used)
        client.write(ROOM // 2)
    client.roll()
    client.write(ROOM // 2)
    assert client.copies(used) == {3}


@pytest.mark.nightly
def test_nodes_that_restart_with_less_room_lose_no_key():
    client = FillingClient(IDS[:3])
    keys = client.write(2 * ROOM)[-ROOM + 10 :]
    client.cluster.settings = replace(client.cluster.settings, memory=950_000)
    client.roll()
    assert 0 < min(client.copies(keys)) < 3


@pytest.mark.nightly
def test_a_third_of_the_capacity_keeps_three_copies_through_a_kill_a_join_and_a_rolling_restart():
    client = FillingClient()
    cluster = client.cluster
    used = client.write(len(IDS) * (1 << 20) // 3 // 3 // len(VALUE))
    client.read(used)
    client.write(2 * ROOM)
    in_turn = itertools.cycle(used)
    client.meanwhile = lambda: (client.read(itertools.islice(in_turn, 30)), client.write(20))
    client.kill("n3")
    assert client.copies(used) == {3}
    cluster.start("n6")
    client.settle()
    assert client.copies(used) == {3}
    client.roll()
    # Four nodes can run out of surplus copies. The few keys that then found no room get it when they are next read.
    assert min(client.copies(used)) >= 2
    assert sum(client.copies([key]) == {2} for key in used) <= len(used) // 40
    client.read(used)
    cluster.wait(1)
    assert client.copies(used) == {3}
    assert read_all(cluster, "n1", used) == []


@pytest.mark.nightly
def test_a_restarted_node_is_not_ready_while_another_member_copies_slowly(monkeypatch):
    client = FillingClient(IDS[:3])
    cluster = client.cluster
    for node_id in ("n1", "n2"):
        cluster.crash(node_id)
        cluster.start(node_id)
    slow = cluster.node("n1").rebalancing
    take_page = slow._take_page

    def pause_after_each_page(sources, source, event, now):
        take_page(sources, source, event, now)
        source.caller.due_s += STALLED_MAX_S / 2

    monkeypatch.setattr(slow, "_take_page", pause_after_each_page)
    cluster.wait(STALLED_MAX_S + 10)
    assert cluster.node("n2").readiness() == ("waiting until n1 have copied their data",)
    client.settle()
