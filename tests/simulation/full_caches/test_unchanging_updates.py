"""In a full cache, an update of a large collection costs another key its last copy only if it writes."""

import pytest

from tests.support.replication.peers import mark_unfit
from tests.support.simulation.full_stores import ROOM, VALUE, FillingClient
from tests.support.simulation.large_hash import VALUE_MAX, held, hset
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import Condition, Failure, UpdateRequest
from zephyr.redis.moves import KeyMove, advance
from zephyr.redis.requests import update_for
from zephyr.resources import scheduler, slices
from zephyr.ring.slots import key_slot
from zephyr.store.large.deltas import LOG_MS
from zephyr.store.record import pack_record, record_version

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


class LastCopyClient(FillingClient):
    """Only the third owner has the hash. The other two have evicted it, and are full of last copies."""

    def __init__(self, *, was_surplus=False, changes=(FIELDS, LAST_CHANGE)):
        super().__init__(["n1", "n2", "n3", "n4"], redis="6379")
        slot, self.keys = key_slot(KEY), []
        self.proposer, self.second, self.holder = owners = self.cluster.node("n1").ring.owners(slot)
        [self.outsider] = self.cluster.nodes.keys() - owners
        for fields in changes:
            self.together([(self.proposer, update_for(KEY, [hset(fields, KEY)], VALUE_MAX))])
        self.cluster.wait(3)
        for owner in self.proposer, self.second:
            store = self.cluster.node(owner).store
            if was_surplus:
                store.discard(slot, KEY, record_version(store.stored(slot, KEY)))
            else:
                store.lose(slot, KEY)
            store.bodies.expire(self.cluster.instant().unix_ms + LOG_MS)
            self.fill(owner)

    def fill(self, owner):
        node, unix_ms = self.cluster.node(owner), self.cluster.instant().unix_ms
        for number in range(2 * ROOM):
            key, record = b"{hash}%b-%d" % (owner.encode(), number), pack_record(node.clock.stamp(unix_ms), VALUE)
            node.store.apply(key_slot(key), key, record, unix_ms, is_needed=True)
            self.keys.append(key)

    def kept(self):
        stores = [item.node.store for item in self.cluster.nodes.values()]
        return [key for key in self.keys if any(store.stored(key_slot(key), key) for store in stores)]

    def together(self, requests, gap_s=0.0):
        """Send each request to its node, and return the replies or failures."""
        tickets, outcomes = [], self.cluster.outcomes
        for node_id, request in requests:
            tickets.append(self.cluster.submit(node_id, request))
            self.cluster.wait(gap_s)
        self.work_until(lambda: all(ticket in outcomes for ticket in tickets))
        return [outcomes[ticket].failure or outcomes[ticket].replies for ticket in tickets]


@pytest.mark.parametrize("was_surplus", [False, True])
def test_an_update_that_changes_nothing_costs_no_last_copy(was_surplus):
    client = LastCopyClient(was_surplus=was_surplus)
    kept, ids = client.kept(), [*client.cluster.nodes]
    for text, replies in UNCHANGING.items():
        assert client.together([(node_id, update(text)) for node_id in ids]) == [replies] * len(ids)
        assert client.kept() == kept, text
    create = UpdateRequest(KEY, "put", (Condition(is_match=False, versions=()),), b"new")
    assert client.together([(client.outsider, create)]) == [Failure.PRECONDITION]
    assert client.kept() == kept


@pytest.mark.nightly(but=["0.001"])
@pytest.mark.parametrize("gap_s", [0.0, 0.001, 0.004])
def test_concurrent_scripts_that_write_all_count_once(gap_s):
    client = LastCopyClient()
    cluster = client.cluster
    requests = [(node_id, update(text)) for node_id in [*cluster.nodes] * 10 for text in (READING, WRITING)]
    results = client.together(requests, gap_s)
    assert not any(isinstance(result, Failure) for result in results)
    assert sorted(results[1::2]) == [[count] for count in range(1, 41)]
    assert held(cluster.node(client.proposer), KEY)[b"count"] == b"40"
    rounds = cluster.node(client.proposer).coordinator.proposer
    rounds_before = rounds.round_count
    assert client.together([(client.outsider, update(WRITING))]) == [[41]]
    assert rounds.round_count > rounds_before, "the first owner has not resumed"


@pytest.mark.parametrize("obstacle", ["unfit", "declines", "short deadline"])
def test_a_script_writes_even_if_the_owner_with_the_body_cannot_run_it(obstacle):
    client, request = LastCopyClient(), update(WRITING)
    cluster = client.cluster
    if obstacle == "unfit":
        mark_unfit(cluster.node(client.proposer).coordinator, client.holder)
    elif obstacle == "declines":
        cluster.node(client.holder).coordinator.updates.context.updater.refusal_reason = lambda _request: "no scripts"
    else:
        request.late_s = cluster.now_s + 0.5
    assert client.together([(client.proposer, request)]) == [[1]]


@pytest.mark.parametrize("coordinator", ["proposer", "outsider"])
def test_a_long_command_gets_its_time_at_the_owner_with_the_body(coordinator, monkeypatch):
    client = LastCopyClient()
    cluster = client.cluster
    monkeypatch.setattr(slices, "SLICE_WORK", 100_000)
    monkeypatch.setattr(scheduler, "REST_S", 0.05)
    kept = client.kept()
    removal = update_for(KEY, [[b"hdel", KEY, *[b"%d" % number for number in range(3000)]]], VALUE_MAX)
    deadline_s = cluster.now_s + cluster.settings.request_timeout
    assert client.together([(getattr(client, coordinator), removal)]) == [[0]]
    assert cluster.now_s > deadline_s + 1
    assert client.kept() == kept


@pytest.mark.parametrize("changes", [(FIELDS, LAST_CHANGE), (FIELDS,)], ids=["delta is logged", "delta is applied"])
def test_a_copy_that_just_fits_costs_no_last_copy_either(changes, monkeypatch):
    client = LastCopyClient(changes=changes)
    monkeypatch.setattr(slices, "SLICE_WORK", 10_000)
    store = client.cluster.node(client.proposer).store
    while not held(client.cluster.node(client.proposer), KEY):
        store.lose(key_slot(KEY), client.kept()[0])
        kept = client.kept()
        assert client.together([(client.proposer, update(READING))]) == [[b"0"]]
        assert client.kept() == kept


def test_a_copy_to_a_key_that_exists_costs_no_last_copy():
    client, target = LastCopyClient(), b"{hash}target"
    cluster = client.cluster
    cluster.ask(client.outsider, UpdateRequest(target, "put", (), b"taken"), wait_s=3)
    kept = client.kept()
    move = KeyMove(KEY, target, cluster.settings, lambda: cluster.instant().unix_ms)
    steps, outcome = move.copy(may_replace=False), None
    while request := advance(steps, outcome):
        outcome = cluster.ask(client.outsider, request, wait_s=3)
    assert (move.reply, client.kept()) == (0, kept)
