"""Healing a cluster that lacks the memory for all copies gives up surplus ones, and no key's last copy."""

from dataclasses import replace

import pytest

from tests.support.simulation.full_cluster import ROOM, FullCluster
from zephyr.membership.proposals import RingProposer
from zephyr.protocol.model import ReadRequest
from zephyr.replication.repair.anti_entropy import ROUND_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_version
from zephyr.store.uses import IN_USE_MS

IDS = ["n1", "n2", "n3", "n4", "n5", "n6"]
ZONES = {node_id: {"zone": "abc"[number // 2]} for number, node_id in enumerate(IDS)}
thorough = pytest.mark.thorough


class UnevenCluster(FullCluster):
    """Nodes with settings of their own, at three quarters of their memory or another share."""

    def __init__(self, count, own=None, share=0.75, **changes):
        super().__init__([], **changes)
        self._own = own or {}
        self.start(*IDS[:count])
        self.keys = self.write(int(ROOM * count * share / self.simulation.settings.replicas))
        self.keys = self.having(1)

    def having(self, copies):
        return [key for key in self.keys if min(self.copies([key])) >= copies]

    def start(self, *node_ids):
        self.launch(*node_ids)
        self.settle()

    def launch(self, *node_ids):
        common = self.simulation.settings
        for node_id in node_ids:
            self.simulation.settings = replace(common, **self._own.get(node_id, {}))
            self.simulation.start(node_id)
        self.simulation.settings = common

    def lose(self, *node_ids):
        for node_id in node_ids:
            self.simulation.crash(node_id)
        self.settle()

    def scale_down(self, *node_ids):
        leaving = [self.simulation.nodes[node_id] for node_id in node_ids]
        for node_id in node_ids:
            self.simulation.leave(node_id)
        self.until(lambda: all(item.stopped for item in leaving))
        self.lose(*node_ids)

    def fewest_copies(self):
        """Return the copies of the key that has the fewest, in a cluster that has run short of memory."""
        assert self.total(lambda node: node.rebalancing.transfers.left_out_total)
        for item in self.simulation.nodes.values():
            item.node.store.check_invariants()
        return min(self.copies(self.keys))


@thorough
def test_a_killed_node_costs_no_key_and_leaves_each_two_copies_if_they_fit():
    cluster = UnevenCluster(4, share=0.8)
    cluster.keys = cluster.having(3)
    cluster.lose("n4")
    cluster.write(3)
    assert cluster.fewest_copies() == 2


@thorough
@pytest.mark.parametrize("version", [1, 2])
def test_a_lost_zone_costs_no_key_and_all_copies_return_with_it(version):
    cluster = UnevenCluster(6, ZONES, version=version)
    assert {place.zone for place in cluster.node("n1").record.places} == {"a", "b", "c"}
    cluster.lose("n5", "n6")
    cluster.write(10)
    assert cluster.fewest_copies() > 0
    cluster.start("n5", "n6")
    cluster.wait(ROUND_S + 15)
    assert cluster.copies(cluster.keys) == {3}


def held_only_by(cluster, key, holder):
    for node_id, item in cluster.simulation.nodes.items():
        if node_id != holder and (record := item.node.store.stored(key_slot(key), key)):
            item.node.store.discard(key_slot(key), key, record_version(record))


@pytest.mark.slow
def test_a_read_during_a_ring_change_finds_a_last_copy_at_a_new_owner(monkeypatch):
    cluster = UnevenCluster(3, share=0.1)
    monkeypatch.setattr(RingProposer, "_is_step_over", lambda *_: False)
    cluster.launch("n4")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "copy"
    key = next(key for key in cluster.keys if cluster.node("n4").store.stored(key_slot(key), key))
    held_only_by(cluster, key, "n4")
    assert cluster.ask("n1", ReadRequest(key)).record


def test_a_read_waits_for_a_slow_owner_with_the_last_copy_but_only_once_for_a_silent_one():
    cluster = UnevenCluster(3, share=0.1)
    simulation = cluster.simulation

    def is_found_within(key, duration_s):
        held_only_by(cluster, key, "n3")
        request = simulation.submit("n1", ReadRequest(key))
        cluster.wait(duration_s)
        return simulation.outcomes[request].record is not None

    simulation.pause("n3", 0.3)
    assert is_found_within(cluster.keys[0], 0.4)
    simulation.pause("n3", 0.9)
    assert not is_found_within(cluster.keys[1], 0.7)
    assert not is_found_within(cluster.keys[2], 0.15)
    cluster.wait(1)
    assert is_found_within(cluster.keys[3], 0.1)
    simulation.pause("n3", 0.3)
    assert is_found_within(cluster.keys[4], 0.4)


@thorough
def test_keys_that_are_all_in_use_do_not_displace_each_other():
    cluster = UnevenCluster(4, share=0.9)
    cluster.read(cluster.keys)
    cluster.keys = cluster.having(2)
    cluster.lose("n4")
    cluster.write(10)
    assert cluster.fewest_copies() > 0


@thorough
def test_keys_that_were_read_long_ago_displace_no_last_copy_of_an_unread_one():
    cluster = UnevenCluster(5, share=0.95)
    cluster.read(cluster.keys[: ROOM - 20])
    cluster.wait(IN_USE_MS / 1000)
    cluster.scale_down("n4", "n5")
    assert cluster.fewest_copies() > 0


@thorough
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
def test_keys_in_use_get_their_copies_from_surplus_ones_also_after_the_healing(eviction):
    cluster = UnevenCluster(4, share=1, eviction=eviction)
    before, after = cluster.keys[20:50], cluster.keys[50:70]
    cluster.read(before)
    cluster.scale_down("n4")
    assert cluster.copies(before) == {3}
    assert min(cluster.copies(after)) < 3
    for node_id in cluster.simulation.nodes:
        for key in after:
            cluster.simulation.submit(node_id, ReadRequest(key, quorum="all"))
    cluster.wait(1)
    assert cluster.copies(before + after) == {3}
    assert cluster.fewest_copies() > 0


@thorough
@pytest.mark.parametrize(("count", "replicas", "share", "left"), [(6, 3, 0.9, 3), (4, 2, 0.75, 2), (3, 3, 1.2, 2)])
def test_departing_owners_hand_over_the_last_copies(count, replicas, share, left):
    own = {IDS[count - 1]: {"memory": 2 << 20}}
    cluster = UnevenCluster(count, own, share, replicas=replicas)
    cluster.scale_down(*IDS[left:count])
    assert cluster.fewest_copies() > 0


@thorough
def test_a_single_copy_still_displaces_colder_ones():
    cluster = UnevenCluster(3, share=0.9, replicas=1)
    cluster.scale_down("n3")
    assert cluster.copies(cluster.keys[-ROOM:]) == {1}


@thorough
@pytest.mark.parametrize("own", [{"n1": {"memory": 500_000}, "n2": {"memory": 2 << 20}}, {"n1": {"weight": 0.5}}])
def test_a_copy_is_not_surplus_because_of_an_owner_that_has_evicted_the_key(own):
    cluster = UnevenCluster(5, own, share=1.1)
    for node_id in ("n5", "n4"):
        cluster.scale_down(node_id)
        assert cluster.fewest_copies() > 0


@thorough
def test_a_rolling_restart_of_a_full_cache_costs_no_key():
    cluster = UnevenCluster(4, share=1.2)
    cluster.roll()
    assert min(cluster.copies(cluster.keys)) > 0


@thorough
def test_the_policy_alone_evicts_again_when_the_surplus_copies_have_gone():
    cluster = UnevenCluster(4, share=1)
    cluster.lose("n4")
    assert cluster.total(lambda node: node.store.memory.surplus is not None) == 3
    assert cluster.copies(cluster.write(2 * ROOM)[-ROOM + 10 :]) == {3}
    cluster.wait(2)
    assert cluster.total(lambda node: node.store.memory.surplus is not None) == 0
