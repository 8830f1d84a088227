"""In a full cache, an update of a large collection costs another key its last copy only if it writes."""

import pytest

from tests.support.simulation.full_cluster import ROOM, VALUE, FullCluster
from tests.support.simulation.large_hash import VALUE_MAX, held, hset
from zephyr.chaos.values import incompressible
from zephyr.protocol import features
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Condition, Failure, UpdateRequest
from zephyr.redis.moves import KeyMove, advance
from zephyr.redis.requests import update_for
from zephyr.resources import scheduler, slices
from zephyr.ring.slots import key_slot
from zephyr.store.large.deltas import LOG_MS
from zephyr.store.record import pack_record, record_version

pytestmark = pytest.mark.slow

KEY = b"hash"
FIELDS = {b"count": b"0", **{b"field-%d" % number: incompressible(500) for number in range(150)}}
LAST_CHANGE = {b"field-0": incompressible(10_000)}
"""A copy of the hash brings it along, for the log of deltas."""
READING = "eval return(redis.call('hget',KEYS[1],'count')) 1 hash"
WRITING = "eval return(redis.call('hincrby',KEYS[1],'count',1)) 1 hash"
UNCHANGING = {
    READING: [b"0"],
    "hget hash count; hlen hash": [b"0", len(FIELDS)],
    "hsetnx hash count 1": [0],
    "hdel hash none": [0],
    "set hash new nx": [None],
    "expire hash 100 xx": [0],
    "persist hash": [0],
}


def update(text):
    return update_for(KEY, [part.encode().split() for part in text.split(";")], VALUE_MAX)


class LastCopies(FullCluster):
    """Only the third owner has the hash. The other two have evicted it, and are full of last copies."""

    def __init__(self, version=CLUSTER_VERSION_MAX, *, was_surplus=False, changes=(FIELDS, LAST_CHANGE)):
        super().__init__(["n1", "n2", "n3", "n4"], version, redis="6379")
        slot, self.keys = key_slot(KEY), []
        self.proposer, self.second, self.holder = owners = self.node("n1").ring.owners(slot)
        [self.outsider] = self.simulation.nodes.keys() - owners
        for fields in changes:
            self.together([(self.proposer, update_for(KEY, [hset(fields, KEY)], VALUE_MAX))])
        self.wait(3)
        for owner in self.proposer, self.second:
            store = self.node(owner).store
            if was_surplus:
                store.discard(slot, KEY, record_version(store.stored(slot, KEY)))
            else:
                store.lose(slot, KEY)
            store.bodies.expire(self.simulation.instant().unix_ms + LOG_MS)
            self.fill(owner)

    def fill(self, owner):
        node, unix_ms = self.node(owner), self.simulation.instant().unix_ms
        for number in range(2 * ROOM):
            key, record = b"{hash}%b-%d" % (owner.encode(), number), pack_record(node.clock.stamp(unix_ms), VALUE)
            node.store.apply(key_slot(key), key, record, unix_ms, is_needed=True)
            self.keys.append(key)

    def kept(self):
        stores = [item.node.store for item in self.simulation.nodes.values()]
        return [key for key in self.keys if any(store.stored(key_slot(key), key) for store in stores)]

    def together(self, requests, gap_s=0.0):
        """Send each request to its node, and return the replies or failures."""
        tickets, outcomes = [], self.simulation.outcomes
        for node_id, request in requests:
            tickets.append(self.simulation.submit(node_id, request))
            self.wait(gap_s)
        self.until(lambda: all(ticket in outcomes for ticket in tickets))
        return [outcomes[ticket].failure or outcomes[ticket].replies for ticket in tickets]


@pytest.mark.parametrize("version", [features.LARGE_COLLECTIONS, CLUSTER_VERSION_MAX])
@pytest.mark.parametrize("was_surplus", [False, True])
def test_an_update_that_changes_nothing_costs_no_last_copy(version, was_surplus):
    cluster = LastCopies(version, was_surplus=was_surplus)
    kept, ids = cluster.kept(), [*cluster.simulation.nodes]
    for text, replies in UNCHANGING.items():
        assert cluster.together([(node_id, update(text)) for node_id in ids]) == [replies] * len(ids)
        assert cluster.kept() == kept, text
    create = UpdateRequest(KEY, "put", (Condition(is_match=False, versions=()),), b"new")
    assert cluster.together([(cluster.outsider, create)]) == [Failure.PRECONDITION]
    assert cluster.kept() == kept


@pytest.mark.parametrize("gap_s", [0.0, 0.001, 0.004])
def test_concurrent_scripts_that_write_all_count_once(gap_s):
    cluster = LastCopies()
    requests = [(node_id, update(text)) for node_id in [*cluster.simulation.nodes] * 10 for text in (READING, WRITING)]
    results = cluster.together(requests, gap_s)
    assert not any(isinstance(result, Failure) for result in results)
    assert sorted(results[1::2]) == [[count] for count in range(1, 41)]
    assert held(cluster.node(cluster.proposer), KEY)[b"count"] == b"40"
    rounds = cluster.node(cluster.proposer).coordinator.proposer
    rounds_before = rounds.round_count
    assert cluster.together([(cluster.outsider, update(WRITING))]) == [[41]]
    assert rounds.round_count > rounds_before, "the first owner has not resumed"


@pytest.mark.parametrize("obstacle", ["unfit", "declines", "late at an old cluster version"])
def test_a_script_writes_even_if_the_owner_with_the_body_cannot_run_it(obstacle):
    cluster, request = LastCopies(features.LATE_WRITES - 1), update(WRITING)
    if obstacle == "unfit":
        cluster.node(cluster.proposer).coordinator.updates.outliers.unfit.add(cluster.holder)
    elif obstacle == "declines":
        cluster.node(cluster.holder).coordinator.updates.context.updater.objection = lambda _request: "no scripts"
    else:
        request.late_s = cluster.simulation.now_s + 0.5
    assert cluster.together([(cluster.proposer, request)]) == [[1]]


@pytest.mark.parametrize("coordinator", ["proposer", "outsider"])
def test_a_long_command_gets_its_time_at_the_owner_with_the_body(coordinator, monkeypatch):
    cluster = LastCopies()
    monkeypatch.setattr(slices, "SLICE_WORK", 100_000)
    monkeypatch.setattr(scheduler, "REST_S", 0.05)
    kept = cluster.kept()
    removal = update_for(KEY, [[b"hdel", KEY, *[b"%d" % number for number in range(3000)]]], VALUE_MAX)
    deadline_s = cluster.simulation.now_s + cluster.simulation.settings.request_timeout
    assert cluster.together([(getattr(cluster, coordinator), removal)]) == [[0]]
    assert cluster.simulation.now_s > deadline_s + 1
    assert cluster.kept() == kept


@pytest.mark.parametrize("changes", [(FIELDS, LAST_CHANGE), (FIELDS,)], ids=["delta is logged", "delta is applied"])
def test_a_copy_that_just_fits_costs_no_last_copy_either(changes, monkeypatch):
    cluster = LastCopies(changes=changes)
    monkeypatch.setattr(slices, "SLICE_WORK", 10_000)
    store = cluster.node(cluster.proposer).store
    while not held(cluster.node(cluster.proposer), KEY):
        store.lose(key_slot(KEY), cluster.kept()[0])
        kept = cluster.kept()
        assert cluster.together([(cluster.proposer, update(READING))]) == [[b"0"]]
        assert cluster.kept() == kept


def test_a_copy_to_a_key_that_exists_costs_no_last_copy():
    cluster, target = LastCopies(), b"{hash}target"
    cluster.ask(cluster.outsider, UpdateRequest(target, "put", (), b"taken"))
    kept, simulation = cluster.kept(), cluster.simulation
    move = KeyMove(KEY, target, simulation.settings, CLUSTER_VERSION_MAX, lambda: simulation.instant().unix_ms)
    steps, outcome = move.copy(may_replace=False), None
    while request := advance(steps, outcome):
        outcome = cluster.ask(cluster.outsider, request)
    assert (move.reply, cluster.kept()) == (0, kept)
