"""Replicas catch up with large collections whatever the writers do, in slices and in counted memory."""

import random

import pytest

from tests.support.simulation.large_hash import LargeHashClient, block, held, hset
from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY
from zephyr.protocol.model import ReadRequest
from zephyr.protocol.operations.single_keys import Batch, WriteRecord
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.peer import Operation
from zephyr.redis.dumps import reference_to
from zephyr.redis.types import pruning
from zephyr.resources import scheduler, slices
from zephyr.ring.slots import key_slot
from zephyr.store.large import body
from zephyr.store.large.head import pack_delta, revision_of
from zephyr.store.record import ValueType, head_extensions, pack_record, record_value

MEMBERS, MEMBER_BYTES = 150, 2000


def member(number):
    return b"%d" % number + bytes(MEMBER_BYTES)


def overwrite(key, rng, turn):
    return [b"hset", key, b"%d" % rng.randrange(MEMBERS), b"%d" % turn + bytes(MEMBER_BYTES)]


def rescore(key, rng, _turn):
    return [b"zadd", key, b"%d" % rng.randrange(1000), member(rng.randrange(MEMBERS // 2))]


def prune(key, rng, turn):
    if turn % 60 == 0:
        return [b"zremrangebyrank", key, b"%d" % (start := rng.randrange(20)), b"%d" % (start + 20)]
    return rescore(key, rng, turn)


def churn(key, _rng, turn):
    return [b"sadd", key, member(MEMBERS + turn)] if turn % 2 else [b"srem", key, member(turn // 2)]


FILLERS = {
    overwrite: lambda key, number: [b"hset", key, b"%d" % number, member(number)],
    rescore: lambda key, number: [b"zadd", key, b"1", member(number // 2)],
    prune: lambda key, number: [b"zadd", key, b"%d" % number, member(number // 2)],
    churn: lambda key, number: [b"sadd", key, member(number)],
}


class RewritingClient(LargeHashClient):
    """Collections of 300 KB that writers rewrite several times while a snapshot travels. The log has 50 KB."""

    def __init__(self, *changes):
        super().__init__(memory=4 << 20, value_max=100_000, packed_max=1000)
        self.keys = {b"{%b}%d" % (KEY, number): change for number, change in enumerate(changes)}
        for key, change in self.keys.items():
            for first in range(0, MEMBERS, 30):
                self.run(self.first, *[FILLERS[change](key, number) for number in range(first, first + 30)])
        self.is_writing, self.results, self.turn, self._rng = True, [], 0, random.Random(1)
        self.cluster.wait(0.1)
        self._write()

    def _write(self):
        self.turn += 1
        for key, change in self.keys.items():
            self.results.append(self.cluster.submit(self.first, block(change(key, self._rng, self.turn))))
        if self.is_writing:
            self.cluster.at(self.cluster.now_s + 0.002, self._write)

    def evict_at(self, node_id):
        for key in self.keys:
            self.cluster.node(node_id).store.lose(key_slot(key), key)

    def until_caught_up(self, node_id):
        store, missing = self.cluster.node(node_id).store, {*self.keys}

        def has_caught_up():
            missing.difference_update(store.bodies.holdings.keys() - store.bodies.lacking.keys())
            return not missing

        self.cluster.until(has_caught_up)

    def assert_alike(self):
        self.is_writing = False
        self.cluster.wait(1.5)
        for node in map(self.cluster.node, owners_of(self.cluster, KEY)):
            assert all(held(node, key) == held(self.cluster.node(self.first), key) is not None for key in self.keys)
            for key in self.keys:
                ours, theirs = (
                    item.store.bodies.holdings[key].body.entries for item in (node, self.cluster.node(self.first))
                )
                assert ours.between(0, ours.count) == theirs.between(0, theirs.count)
            node.store.check_invariants()


@pytest.fixture(autouse=True)
def short_pages(monkeypatch):
    monkeypatch.setattr(body, "PAGE_BYTES_MAX", 8192)


@pytest.mark.parametrize(
    "changes",
    [
        (overwrite,),
        pytest.param((prune,), marks=pytest.mark.nightly),
        pytest.param((overwrite, rescore, churn) * 2, marks=pytest.mark.nightly),
    ],
)
def test_one_snapshot_is_enough_however_much_is_written_meanwhile(changes, monkeypatch):
    monkeypatch.setattr(pruning, "NAMED_BYTES_MAX", 10_000)
    client = RewritingClient(*changes)
    cluster = client.cluster
    evictions = cluster.node(client.first).store.evictions
    bodies, begun = cluster.node(client.third).store.bodies, []
    begin = bodies.begin_snapshot
    monkeypatch.setattr(bodies, "begin_snapshot", lambda key, snapshot: (begun.append(key), begin(key, snapshot)))
    client.evict_at(client.third)
    client.until_caught_up(client.third)
    client.assert_alike()
    assert sorted(begun) == sorted(client.keys)
    assert {cluster.outcome(result).failure for result in client.results} == {None}
    assert cluster.node(client.first).store.evictions == evictions


def test_a_snapshot_continues_at_another_source(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    cluster.node(client.third).store.lose(key_slot(KEY), KEY)
    client.change(1)
    cluster.until(lambda: client.fetcher(client.third).pages_taken == 10)
    client.drop(Operation.PULL_SNAPSHOT, Operation.PULL_BODY, to=[client.first])
    cluster.until(lambda: client.fetcher(client.third).snapshots_taken)
    resumed = client.fetcher(client.third).pages_taken
    client.assert_replicated()
    client.drop()
    cluster.node(client.third).store.lose(key_slot(KEY), KEY)
    client.change(1)
    cluster.until(lambda: client.fetcher(client.third).snapshots_taken == 2)
    assert resumed <= client.fetcher(client.third).pages_taken - resumed + 1


@pytest.mark.nightly
def test_writers_slow_down_for_a_replica_that_misses_more_than_the_log_keeps():
    client = RewritingClient(overwrite)
    cluster = client.cluster
    passes, last_s = cluster._passes, [0.0]

    def passes_slowly(sender, target, operation=0):
        """Let the replica get a write only every 90 ms."""
        if target == client.third and operation in (Operation.WRITE, Operation.MANY, Operation.REPAIR):
            if cluster.now_s < last_s[0] + 0.09:
                return False
            last_s[0] = cluster.now_s
        return passes(sender, target, operation)

    cluster._passes = passes_slowly
    client.evict_at(client.third)
    client.until_caught_up(client.third)
    client.drop()
    client.assert_alike()
    assert client.fetcher(client.third).snapshots_taken <= 4


@pytest.mark.nightly
def test_a_node_that_restarts_amid_such_writers_gets_ready():
    client = RewritingClient(overwrite)
    cluster = client.cluster
    cluster.crash(client.third)
    cluster.wait(0.3)
    cluster.start(client.third)
    cluster.until(lambda: not cluster.node(client.third).readiness())
    assert all(cluster.node(client.third).store.bodies.holdings[key].body for key in client.keys)
    client.assert_alike()


def following_heads(node, count, now):
    """Return heads that each add a field to the hash of a node, and the last body."""
    state, made, heads = revision_of(node.store.stored(key_slot(KEY), KEY)), node.store.bodies.holdings[KEY].body, []
    for number in range(count):
        base, state, changes = state, node.clock.stamp_update(now.unix_ms), {b"%d" % number: b"new"}
        made = made.changed(changes)
        step = pack_delta(base, state, changes, made)
        heads.append(pack_record(state, step, extensions=head_extensions(ValueType.HASH)))
    return heads, made


def test_healing_does_not_wait_for_the_steps_that_follow_its_last_slot():
    client = LargeHashClient()
    node, now = client.cluster.node(client.third), client.cluster.instant()
    (fetched, later), _ = following_heads(node, 2, now)
    node.store.apply(key_slot(KEY), KEY, fetched, now.unix_ms, is_copy=True)
    node.rebalancing._has_fetched = True
    node.rebalancing.follow_bodies()
    node.store.apply(key_slot(KEY), KEY, later, now.unix_ms, is_copy=True)
    assert node.rebalancing.missing_bodies() == [KEY]
    node.store.bodies.apply(KEY, record_value(fetched))
    assert KEY in node.store.bodies.lacking
    assert not node.rebalancing.awaits_bodies


# --- slices -------------------------------------------------------------------------------------------


def longest_turn(client, node_id, monkeypatch):
    """Return a list with the most work that steps have cost a node at one moment."""
    cluster = client.cluster
    node, longest, turns = cluster.node(node_id), [0], {}
    advance, inside = slices.Sliced.advance, []

    def counted(sliced):
        if inside:
            turns[cluster.now_s] = turns.get(cluster.now_s, 0) + 1
            longest[0] = max(turns.values())
        return advance(sliced)

    def marking(call):
        def marked(*arguments):
            inside.append(True)
            try:
                return call(*arguments)
            finally:
                inside.pop()

        return marked

    monkeypatch.setattr(slices.Sliced, "advance", counted)
    for name in "handle", "serve_peer", "peer_answered":
        monkeypatch.setattr(node, name, marking(getattr(node, name)))
    return longest


@pytest.mark.nightly
@pytest.mark.parametrize("command", [b"zadd", b"hset"])
def test_a_replica_makes_a_long_step_in_slices_and_acknowledges_it_only_then(command, monkeypatch):
    client = LargeHashClient()
    longest = longest_turn(client, client.third, monkeypatch)
    monkeypatch.setattr(slices, "SLICE_WORK", 200_000)
    words = [word for number in range(2000) for word in (b"%d" % number, b"%d" % number)]
    key = KEY if command == b"hset" else b"{%b}ranked" % KEY
    assert client.run(client.first, [command, key, *words], quorum="all") == [2000]
    assert held(client.cluster.node(client.third), key) == held(client.cluster.node(client.first), key)
    assert 0 < longest[0] <= 2
    assert client.fetcher(client.third).snapshots_taken == 0


@pytest.mark.nightly
def test_the_leaves_of_a_long_step_count_while_it_is_made(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    monkeypatch.setattr(slices, "SLICE_WORK", 200_000)
    stores = [cluster.node(owner).store for owner in owners_of(cluster, KEY)]
    before, most = stores[0].bodies.holdings[KEY].body, [0] * len(stores)
    result = cluster.submit(client.first, block(hset(dict.fromkeys([*client.fields][::4], b"")), quorum="all"))

    def has_ended():
        for at, store in enumerate(stores):
            if store.bodies.holdings[KEY].body.items(0, 50) == before.items(0, 50) and not store.bodies.staged:
                most[at] = max(most[at], store.bodies.owed_bytes)
        return result in cluster.outcomes

    cluster.until(has_ended)
    assert min(most) > before.entries.size_bytes / 2
    assert [store.bodies.owed_bytes for store in stores] == [0] * len(stores)


@pytest.mark.nightly
def test_many_steps_in_one_frame_take_several_turns(monkeypatch):
    client = LargeHashClient()
    cluster = client.cluster
    node, now = cluster.node(client.third), cluster.instant()
    monkeypatch.setattr(slices, "SLICE_WORK", 200_000)
    monkeypatch.setattr(scheduler, "TURN_WORK_MAX", 300_000)
    monkeypatch.setattr(scheduler, "SHARE_WORK_MIN", 50_000)
    heads, made = following_heads(node, 100, now)
    calls = [call_of(WriteRecord(KEY, head)) for head in heads]
    node.serve_peer(Operation.MANY, Batch(tuple(calls)).encode(), node.view.version, now)
    assert node.store.bodies.holdings[KEY].body.count < 2050
    cluster._end_turn_soon(cluster.nodes[client.third])
    cluster.wait(0.1)
    assert held(node) == made.items(0, made.count)


# --- copies -------------------------------------------------------------------------------------------


def test_borrowed_bodies_count_and_take_turns():
    client = LargeHashClient(memory=2 << 20, value_max=100_000)
    cluster = client.cluster
    store, most = cluster.node(client.outsider).store, [0]
    size_bytes = cluster.node(client.first).store.bodies.holdings[KEY].body.entries.size_bytes
    targets = [key for key in map(b"copy-%d".__mod__, range(99)) if owners_of(cluster, key)[0] == client.outsider][:6]
    reference = reference_to(KEY, cluster.ask(client.first, ReadRequest(KEY)).record)
    results = [cluster.submit(client.outsider, block([b"restore", target, b"0", reference])) for target in targets]

    def have_ended():
        most[0] = max(most[0], store.bodies.kept_bytes)
        return all(result in cluster.outcomes for result in results)

    cluster.until(have_ended)
    assert [cluster.outcome(result).replies for result in results] == [["OK"]] * len(targets)
    assert size_bytes <= most[0] <= store.bytes_max / 4 + store.bytes_max / 32 < len(targets) * size_bytes
    assert store.bodies.kept_bytes < size_bytes
    for target in targets:
        assert held(cluster.node(client.outsider), target) == client.fields
