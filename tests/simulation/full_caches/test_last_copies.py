"""Healing a cluster that lacks the memory for all copies gives up surplus ones, and no key's last copy."""

from dataclasses import replace

import pytest

from tests.support.simulation.full_stores import ROOM, FillingClient
from zephyr.membership.proposals import RingProposer
from zephyr.protocol.model import ReadRequest
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_version
from zephyr.store.uses import IN_USE_MS

IDS = ["n1", "n2", "n3", "n4", "n5", "n6"]
ZONES = {node_id: {"zone": "abc"[number // 2]} for number, node_id in enumerate(IDS)}


class UnevenFillingClient(FillingClient):
    """Nodes with settings of their own, at three quarters of their memory or another share."""

    def __init__(self, count, own=None, share=0.75, **changes):
        super().__init__([], **changes)
        self._own = own or {}
        self.start(*IDS[:count])
        self.keys = self.write(int(ROOM * count * share / self.cluster.settings.replicas))
        self.keys = self.having(1)

    def having(self, copies):
        return [key for key in self.keys if min(self.copies([key])) >= copies]

    def start(self, *node_ids):
        self.launch(*node_ids)
        self.settle()

    def launch(self, *node_ids):
        common = self.cluster.settings
        for node_id in node_ids:
            self.cluster.settings = replace(common, **self._own.get(node_id, {}))
            self.cluster.start(node_id)
        self.cluster.settings = common

    def lose(self, *node_ids):
        for node_id in node_ids:
            self.cluster.crash(node_id)
        self.settle()

    def scale_down(self, *node_ids):
        leaving = [self.cluster.nodes[node_id] for node_id in node_ids]
        for node_id in node_ids:
            self.cluster.leave(node_id)
        self.work_until(lambda: all(item.stopped for item in leaving))
        self.lose(*node_ids)

    def fewest_copies(self):
        """Return the copies of the key that has the fewest, in a cluster that has run short of memory."""
        assert self.total(lambda node: node.rebalancing.transfers.left_out_total)
        for item in self.cluster.nodes.values():
            item.node.store.check_invariants()
        return min(self.copies(self.keys))


def test_a_killed_node_costs_no_key_and_leaves_each_two_copies_if_they_fit():
    client = UnevenFillingClient(4, share=0.8)
    client.keys = client.having(3)
    client.lose("n4")
    client.write(3)
    assert client.fewest_copies() == 2


@pytest.mark.nightly
def test_a_lost_zone_costs_no_key_and_all_copies_return_with_it():
    client = UnevenFillingClient(6, ZONES)
    assert {place.zone for place in client.cluster.node("n1").record.places} == {"a", "b", "c"}
    client.lose("n5", "n6")
    client.write(10)
    assert client.fewest_copies() > 0
    client.start("n5", "n6")
    client.cluster.wait(INTERVAL_MAX_S + 15)
    assert client.copies(client.keys) == {3}


def held_only_by(client, key, holder):
    for node_id, item in client.cluster.nodes.items():
        if node_id != holder and (record := item.node.store.stored(key_slot(key), key)):
            item.node.store.discard(key_slot(key), key, record_version(record))


def test_a_read_during_a_ring_change_finds_a_last_copy_at_a_new_owner(monkeypatch):
    client = UnevenFillingClient(3, share=0.1)
    cluster = client.cluster
    monkeypatch.setattr(RingProposer, "_is_step_over", lambda *_: False)
    client.launch("n4")
    cluster.wait(5)
    assert cluster.node("n1").record.step == "copy"
    key = next(key for key in client.keys if cluster.node("n4").store.stored(key_slot(key), key))
    held_only_by(client, key, "n4")
    assert cluster.ask("n1", ReadRequest(key), wait_s=3).record


def test_a_read_waits_for_a_slow_owner_with_the_last_copy_but_only_once_for_a_silent_one():
    client = UnevenFillingClient(3, share=0.1)
    cluster = client.cluster

    def is_found_within(key, duration_s):
        held_only_by(client, key, "n3")
        request = cluster.submit("n1", ReadRequest(key))
        cluster.wait(duration_s)
        return cluster.outcomes[request].record is not None

    cluster.pause("n3", 0.3)
    assert is_found_within(client.keys[0], 0.4)
    cluster.pause("n3", 0.9)
    assert not is_found_within(client.keys[1], 0.7)
    assert not is_found_within(client.keys[2], 0.15)
    cluster.wait(1)
    assert is_found_within(client.keys[3], 0.1)
    cluster.pause("n3", 0.3)
    assert is_found_within(client.keys[4], 0.4)


@pytest.mark.nightly
def test_keys_that_are_all_in_use_do_not_displace_each_other():
    client = UnevenFillingClient(4, share=0.9)
    client.read(client.keys)
    client.keys = client.having(2)
    client.lose("n4")
    client.write(10)
    assert client.fewest_copies() > 0


@pytest.mark.nightly
def test_keys_that_were_read_long_ago_displace_no_last_copy_of_an_unread_one():
    client = UnevenFillingClient(5, share=0.95)
    client.read(client.keys[: ROOM - 20])
    client.cluster.wait(IN_USE_MS / 1000)
    client.scale_down("n4", "n5")
    assert client.fewest_copies() > 0


@pytest.mark.nightly
@pytest.mark.parametrize("eviction", ["slru", "sieve", "lru"])
def test_keys_in_use_get_their_copies_from_surplus_ones_also_after_the_healing(eviction):
    client = UnevenFillingClient(4, share=1, eviction=eviction)
    cluster = client.cluster
    before, after = client.keys[20:50], client.keys[50:70]
    client.read(before)
    client.scale_down("n4")
    assert client.copies(before) == {3}
    assert min(client.copies(after)) < 3
    for node_id in cluster.nodes:
        for key in after:
            cluster.submit(node_id, ReadRequest(key, quorum="all"))
    cluster.wait(1)
    assert client.copies(before + after) == {3}
    assert client.fewest_copies() > 0


@pytest.mark.nightly
@pytest.mark.parametrize(("count", "replicas", "share", "left"), [(6, 3, 0.9, 3), (4, 2, 0.75, 2), (3, 3, 1.2, 2)])
def test_departing_owners_hand_over_the_last_copies(count, replicas, share, left):
    own = {IDS[count - 1]: {"memory": 2 << 20}}
    client = UnevenFillingClient(count, own, share, replicas=replicas)
    client.scale_down(*IDS[left:count])
    assert client.fewest_copies() > 0


@pytest.mark.nightly
def test_a_single_copy_still_displaces_colder_ones():
    client = UnevenFillingClient(3, share=0.9, replicas=1)
    client.scale_down("n3")
    assert client.copies(client.keys[-ROOM:]) == {1}


@pytest.mark.nightly
@pytest.mark.parametrize("own", [{"n1": {"memory": 500_000}, "n2": {"memory": 2 << 20}}, {"n1": {"weight": 0.5}}])
def test_a_copy_is_not_surplus_because_of_an_owner_that_has_evicted_the_key(own):
    client = UnevenFillingClient(5, own, share=1.1)
    for node_id in ("n5", "n4"):
        client.scale_down(node_id)
        assert client.fewest_copies() > 0


@pytest.mark.nightly
def test_a_rolling_restart_of_a_full_cache_costs_no_key():
    client = UnevenFillingClient(4, share=1.2)
    client.roll()
    assert min(client.copies(client.keys)) > 0


@pytest.mark.nightly
def test_the_policy_alone_evicts_again_when_the_surplus_copies_have_gone():
    client = UnevenFillingClient(4, share=1)
    client.lose("n4")
    assert client.total(lambda node: node.store.memory.surplus is not None) == 3
    assert client.copies(client.write(2 * ROOM)[-ROOM + 10 :]) == {3}
    client.cluster.wait(2)
    assert client.total(lambda node: node.store.memory.surplus is not None) == 0
