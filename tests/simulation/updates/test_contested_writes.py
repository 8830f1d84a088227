"""A plain write takes effect once, whatever competes with it, and a flush removes what updates have kept alive."""

from collections import Counter

import pytest

from tests.support.replication.peers import mark_unfit
from tests.support.simulation.cluster import IDS
from tests.support.simulation.directed import hold_calls, hold_ring_changes
from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, KeyClient, block, increment
from zephyr.protocol.model import FlushRequest, ReadRequest, WriteRequest
from zephyr.protocol.operations.single_keys import ReadRecord
from zephyr.protocol.peer import Operation
from zephyr.replication import reads
from zephyr.replication.history import GENERATION_VERSIONS_MAX, AcceptedVersions, RecentVersions, WriteHistory
from zephyr.replication.paxos import lineage, states
from zephyr.replication.plain_writes import PlainWrite
from zephyr.ring.ring import build_ring
from zephyr.ring.slots import key_slot
from zephyr.store import flush_marks
from zephyr.store.record import pack_record, record_value, record_version

TAKE = block([b"getdel", KEY])


def race(client, requests_of, count, spread_s=0.003, period_s=0.004):
    """Send groups of requests through random nodes, each group at about one moment. Return (request, outcome)."""
    cluster = client.cluster
    results = []

    def send(request):
        results.append((request, cluster.submit(cluster.rng.choice(sorted(cluster.nodes)), request)))

    for number in range(count):
        for request in requests_of(number):
            at_s = cluster.now_s + number * period_s + cluster.rng.uniform(0, spread_s)
            cluster.at(at_s, lambda request=request: send(request))
    cluster.wait(count * period_s + 2.1)
    return [(request, cluster.outcome(result)) for request, result in results]


def take_tokens(client):
    ended = race(client, lambda number: [*(WriteRequest(KEY, b"%d%c" % (number, c)) for c in b"ab"), TAKE, TAKE], 200)
    taken = Counter(outcome.replies[0] for request, outcome in ended if request is TAKE and outcome.failure is None)
    del taken[None]
    assert len(taken) > 50
    assert max(taken.values()) == 1
    assert [outcome for _, outcome in ended if outcome.failure] == []


def has_promised(node):
    """Return whether a round has got a promise. The one that each process inherits does not count."""
    return bool(node.coordinator.replica.history.promises._young.versions)


@pytest.mark.nightly
def test_a_token_is_taken_once_and_no_request_fails():
    take_tokens(KeyClient())


@pytest.mark.nightly
def test_that_also_holds_with_clocks_that_differ_and_an_owner_that_is_dead():
    client = KeyClient()
    cluster = client.cluster
    cluster.clock_offsets_ms.update({node_id: 2 * number for number, node_id in enumerate(IDS)})
    cluster.switch_etcd(is_up=False)  # The dead owner is not replaced.
    cluster.crash(client.third)
    cluster.wait(1.5)
    take_tokens(client)


@pytest.mark.nightly
def test_an_acknowledged_write_is_not_lost_to_a_round_that_missed_it():
    client = KeyClient()
    for number in range(1, 100):
        ended = race_once(client, [WriteRequest(KEY, b"%d" % (1000 * number)), increment(), increment()])
        counted = [int(record_value(outcome.record)) for outcome in ended[1:]]
        expected = 1000 * number + sum(value > 1000 * number for value in counted)
        assert int(record_value(client.cluster.ask(client.outsider, ReadRequest(KEY)).record)) == expected


def race_once(client, requests):
    cluster = client.cluster
    results = []
    for request in cluster.rng.sample(requests, len(requests)):
        results.append((requests.index(request), cluster.submit(cluster.rng.choice(IDS), request)))
        cluster.wait(cluster.rng.uniform(0, 0.002))
    cluster.wait(0.1)
    return [cluster.outcome(result) for _, result in sorted(results, key=lambda item: item[0])]


class DelayedWriteClient(KeyClient):
    """Lets the test decide when the outsider's write reaches each owner."""

    def send(self, value, quorum=None, ttl_ms=None):
        self.held_back, arrive = {}, self.cluster._arrive

        def hold(caller, call, version):
            if (
                caller.host == self.outsider
                and call.operation == Operation.WRITE
                and call.node_id not in self.held_back
            ):
                self.held_back[call.node_id] = lambda: arrive(caller, call, version)
            else:
                arrive(caller, call, version)

        self.cluster._arrive = hold
        self.result = self.cluster.submit(self.outsider, WriteRequest(KEY, value, ttl_ms=ttl_ms, quorum=quorum))
        self.cluster.wait(0.01)

    def deliver(self, *owners):
        for owner in owners:
            self.held_back[owner]()
        self.cluster.wait(0.01)

    def read(self, node_id):
        return record_value(self.cluster.ask(node_id, ReadRequest(KEY)).record)

    def promise(self, *owners):
        """Let the read of a round reach only these owners. Return the round's version."""
        now = self.cluster.instant()
        version = self.cluster.node(self.first).clock.stamp_update(now.unix_ms)
        for owner in owners:
            replica = self.cluster.node(owner).coordinator.replica
            assert replica.serve_read(ReadRecord(KEY, version), replica.version, now).mark < version
        return version

    def succeeds(self):
        self.cluster.until(lambda: self.result in self.cluster.outcomes)
        return self.cluster.outcome(self.result).failure is None


@pytest.mark.parametrize("has_died", [False, True])
def test_a_write_that_was_taken_and_overwritten_is_not_repeated(has_died):
    client = DelayedWriteClient()
    cluster = client.cluster
    client.send(b"slow")
    client.deliver(client.first)
    client.promise(client.second, client.third)  # Or the round's repair may get the write accepted there.
    assert cluster.ask(client.first, TAKE).replies == [b"slow"]
    cluster.ask(client.first, WriteRequest(KEY, b"later"), wait_s=0.01)
    if has_died:
        cluster.crash(client.first)
        cluster.wait(1)
    client.deliver(client.second, client.third)
    assert client.succeeds()
    assert client.read(client.second) == b"later"


def test_a_write_that_a_round_has_overwritten_unseen_is_repeated():
    client = DelayedWriteClient()
    mark_unfit(client.updates(client.first), client.third)  # So it is not read.
    client.send(b"1000")
    client.deliver(client.third)
    assert record_value(client.cluster.ask(client.first, increment(quorum="all")).record) == b"1"
    client.deliver(client.first, client.second)
    assert client.succeeds()
    assert client.value() == 1000


def test_a_write_that_an_update_has_found_expired_is_not_repeated():
    client = DelayedWriteClient()
    client.cluster.ask(client.first, WriteRequest(KEY, b"old", quorum="all"))
    client.send(b"slow", ttl_ms=15)
    client.deliver(client.first)
    assert client.cluster.ask(client.first, block([b"setnx", KEY, b"lock"])).replies == [1]
    client.deliver(client.second, client.third)
    assert client.succeeds()
    assert client.read(client.second) == b"lock"


def test_a_write_that_was_read_and_overwritten_is_not_repeated():
    client = DelayedWriteClient()
    client.send(b"slow")
    client.deliver(client.first)
    assert client.read(client.first) == b"slow"
    client.cluster.ask(client.first, WriteRequest(KEY, b"later"), wait_s=0.01)
    client.deliver(client.second, client.third)
    assert client.succeeds()
    assert client.read(client.second) == b"later"


def test_a_read_does_not_return_a_write_that_promises_keep_out():
    client = DelayedWriteClient()
    cluster = client.cluster
    client.send(b"slow")
    assert cluster.ask(client.first, block([b"set", KEY, b"never", b"xx"])).replies == [None]
    [free] = [owner for owner in owners_of(cluster, KEY) if not has_promised(cluster.node(owner))]
    client.deliver(free)
    read = cluster.submit(free, ReadRequest(KEY))
    cluster.wait(0.02)
    cluster.ask(client.first, WriteRequest(KEY, b"other"), wait_s=0.1)
    client.deliver(*{*owners_of(cluster, KEY)} - {free})
    assert client.succeeds()
    assert (record_value(cluster.outcome(read).record), client.read(free)) == (b"other", b"slow")


def test_a_write_to_all_owners_does_not_count_one_that_has_turned_it_down():
    client = DelayedWriteClient()
    client.cluster.ask(client.first, WriteRequest(KEY, b"stale"), wait_s=0.01)
    client.send(None, "all")
    client.promise(client.third)
    client.deliver(client.first, client.second)
    client.held_back[client.third]()
    assert client.succeeds()
    assert client.cluster.ask(client.third, ReadRequest(KEY, "1"), wait_s=0.3).record is None


@pytest.mark.nightly
def test_a_write_to_all_owners_that_was_read_and_overwritten_is_not_repeated():
    client = DelayedWriteClient()
    client.send(b"slow", "all")
    client.promise(client.third)
    client.deliver(client.first, client.second)
    assert client.read(client.first) == b"slow"
    client.cluster.ask(client.first, WriteRequest(KEY, b"later"), wait_s=0.01)
    client.deliver(client.third)
    assert client.succeeds()
    assert client.read(client.second) == b"later"


@pytest.mark.nightly
def test_a_write_is_not_lost_to_a_round_that_reads_one_owner():
    client = DelayedWriteClient(read_quorum="1", write_quorum="all")
    cluster = client.cluster
    client.send(b"1000")
    client.deliver(client.second, client.third)
    counted = cluster.submit(client.first, increment())
    cluster.until(lambda: has_promised(cluster.node(client.first)))
    client.held_back[client.first]()
    assert client.succeeds()
    cluster.wait(0.1)
    assert (record_value(cluster.outcome(counted).record), client.value()) == (b"1", 1000)


def test_while_the_ring_changes_a_write_is_not_lost_to_a_round_that_reads_the_other_group():
    client = DelayedWriteClient()
    cluster = client.cluster
    old = cluster.node(client.first).coordinator.replica.ring
    new = build_ring([member for member in old.members if member.id != client.first], 3, old.virtual_nodes)
    [joiner] = {*new.owners(key_slot(KEY))} - {*owners_of(cluster, KEY)}
    client.outsider = next(node_id for node_id in IDS if node_id not in (*owners_of(cluster, KEY), joiner))
    for node_id in IDS:
        coordinator = cluster.node(node_id).coordinator
        coordinator.use(old, coordinator.replica.version, new)
    client.send(b"slow")
    blind = pack_record(client.promise(client.second, joiner), b"built on nothing")
    client.deliver(client.first, client.third, client.second, joiner)
    assert client.succeeds()
    for owner in (*owners_of(cluster, KEY), joiner):
        cluster.node(owner).coordinator.replica.write(key_slot(KEY), KEY, blind, cluster.instant())
    assert client.read(client.second) == b"slow"


@pytest.mark.nightly
def test_a_write_that_a_repair_has_brought_to_a_majority_is_not_repeated():
    client = DelayedWriteClient()
    cluster = client.cluster
    client.send(b"slow")
    client.deliver(client.first)
    record, now = cluster.node(client.first).store.stored(key_slot(KEY), KEY), cluster.instant()
    cluster.node(client.second).coordinator.replica.repair(
        KEY, record, now
    )  # As by a read of one owner that was hedged.
    cluster.node(client.third).coordinator.replica.repair(KEY, record, now)
    assert client.read(client.first) == b"slow"
    cluster.ask(client.first, WriteRequest(KEY, b"later"), wait_s=0.01)
    client.deliver(client.second, client.third)
    assert client.succeeds()
    assert client.read(client.second) == b"later"


def test_a_write_from_a_slow_clock_replaces_an_earlier_one_that_a_silent_owner_shares():
    client = DelayedWriteClient()
    cluster = client.cluster
    cluster.clock_offsets_ms[client.outsider] = -100
    cluster.tcp_stalled[client.third] = True
    assert cluster.ask(client.first, WriteRequest(KEY, b"earlier")).failure is None
    cluster.tcp_stalled = {client.first: True}
    assert cluster.ask(client.outsider, WriteRequest(KEY, b"later")).failure is None
    assert client.read(client.second) == b"later"


@pytest.mark.nightly
def test_an_uncontested_write_needs_no_round():
    client = KeyClient()
    for node_id in IDS * 4:
        assert client.cluster.ask(node_id, increment()).failure is None
        assert client.cluster.ask(node_id, WriteRequest(KEY, b"1")).failure is None
    assert sum(client.updates(node_id).proposer.update_count for node_id in IDS) == 20


@pytest.mark.nightly
@pytest.mark.parametrize("prefix", [KEY, b"other"])
@pytest.mark.parametrize("quorum", [None, "quorum"], ids=["short rounds", "long rounds"])
def test_a_flush_amid_updates_fails_none_and_removes_just_its_keys(prefix, quorum):
    client, results = KeyClient(), []
    cluster = client.cluster

    def count_at(sender):
        results.append(cluster.submit(sender, increment(quorum=quorum)))

    for node_id in IDS * 2:
        cluster.ask(node_id, WriteRequest(KEY, b"1000000"))
        results.clear()
        for number in range(100):
            at_s, sender = cluster.now_s + number * 0.001, IDS[number % 5]
            cluster.at(at_s, lambda sender=sender: count_at(sender))
        cluster.wait(0.01)
        version = cluster.node(node_id).clock.stamp(cluster.instant().unix_ms)
        assert cluster.ask(node_id, FlushRequest(prefix, version, 5.0)).failure is None
        cluster.wait(0.4)
        assert [outcome for outcome in map(cluster.outcome, results) if outcome.failure] == []
        counted = [int(record_value(cluster.outcome(result).record)) for result in results]
        assert len({*counted}) == 100
        assert client.value() == (1000100 if prefix != KEY else sum(value < 1000000 for value in counted))


def test_a_round_that_a_flush_interrupts_succeeds_and_leaves_nothing_of_the_old_value():
    client = KeyClient()
    cluster = client.cluster
    cluster.ask(client.first, WriteRequest(KEY, b"1000", quorum="all"))
    release = hold_calls(
        cluster, client.first, lambda call: call.operation == Operation.WRITE and call.node_id == client.second
    )
    counted = cluster.submit(client.first, increment(quorum="all"))
    cluster.wait(0.05)
    version = cluster.node(client.outsider).clock.stamp(cluster.instant().unix_ms)
    assert cluster.ask(client.outsider, FlushRequest(KEY, version, 5.0)).failure is None
    release()
    assert cluster.finish(counted).failure is None
    assert cluster.ask(client.outsider, ReadRequest(KEY)).record is None


def test_a_flush_removes_a_value_that_is_updated_while_the_mark_is_on_its_way():
    client = KeyClient()
    cluster = client.cluster
    version = cluster.ask(client.first, WriteRequest(KEY, b"1000", quorum="all"), wait_s=0.05).version
    release = hold_ring_changes(cluster)
    flushed = cluster.submit(client.outsider, FlushRequest(KEY, version, 5.0))
    cluster.wait(0.6)
    assert record_value(cluster.ask(client.first, increment(quorum="all")).record) == b"1001"
    release()
    assert cluster.finish(flushed).failure is None
    assert cluster.ask(client.outsider, ReadRequest(KEY)).record is None


@pytest.mark.parametrize("lookup_every", [1000, 3 * GENERATION_VERSIONS_MAX])
def test_accepted_versions_are_bounded_however_often_they_are_looked_up(lookup_every):
    versions, table = [number.to_bytes(16) for number in range(2 * GENERATION_VERSIONS_MAX + 9)], AcceptedVersions()
    for number, version in enumerate(versions, 1):
        table.add(version)
        assert number % lookup_every or table.has(version)
    assert [version for version in versions if table.has(version)] == versions[GENERATION_VERSIONS_MAX:]


def test_recent_versions_are_bounded_and_say_what_they_have_forgotten():
    versions, table = [number.to_bytes(16) for number in range(3 * GENERATION_VERSIONS_MAX)], RecentVersions()
    for version in versions:
        table.add(version)
    assert [version for version in versions if table.has(version)] == versions[-GENERATION_VERSIONS_MAX:]
    assert table.forgotten == versions[-GENERATION_VERSIONS_MAX - 1]


# --- mutants ------------------------------------------------------------------------------------------

MUTANTS = {
    "a contested write is repeated": (
        PlainWrite, "_hand_over", lambda write, now, **_: write._restamp(now),
        lambda: test_a_write_that_was_taken_and_overwritten_is_not_repeated(False),
    ),
    "a contested write counts as applied": (
        states, "is_applied", lambda *_: True, test_a_write_that_a_round_has_overwritten_unseen_is_repeated,
    ),
    "owners forget what rounds built on": (
        WriteHistory, "note_use", lambda *_: None,
        lambda: test_a_write_that_was_taken_and_overwritten_is_not_repeated(False),
    ),
    "owners forget what they accepted": (
        AcceptedVersions, "has", lambda *_: False, test_a_write_that_was_read_and_overwritten_is_not_repeated,
    ),
    "a read overrides promises at once": (
        reads, "ATTEMPTS_MAX", 0, test_a_read_does_not_return_a_write_that_promises_keep_out,
    ),
    "a use report copies a new write": (
        WriteHistory, "is_kept_out", lambda *_: False, test_a_read_does_not_return_a_write_that_promises_keep_out,
    ),
    "a flush looks at versions": (
        flush_marks, "record_origin", record_version,
        test_a_flush_removes_a_value_that_is_updated_while_the_mark_is_on_its_way,
    ),
    "a recovering round gives up": (
        lineage.LineageQuery, "excludes_concurrent_rounds", lambda *_: False,
        test_a_round_that_a_flush_interrupts_succeeds_and_leaves_nothing_of_the_old_value,
    ),
}  # fmt: skip


@pytest.mark.nightly
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch):
    *change, scenario = MUTANTS[name]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError):
        scenario()
