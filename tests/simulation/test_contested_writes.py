"""A plain write takes effect once, whatever competes with it, and a flush removes what updates have kept alive."""

from collections import Counter

import pytest

from tests.support.simulation.synced_cluster import IDS
from tests.support.simulation.update_scene import KEY, Scene, block, increment
from zephyr.protocol.model import FlushRequest, ReadRequest, WriteRequest
from zephyr.protocol.operations import ReadRecord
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


def race(scene, requests_of, count, spread_s=0.003, period_s=0.004):
    """Send groups of requests through random nodes, each group at about one moment. Return (request, outcome)."""
    simulation, results = scene.simulation, []

    def send(request):
        results.append((request, scene.begin(simulation.rng.choice(sorted(simulation.nodes)), request)))

    for number in range(count):
        for request in requests_of(number):
            at_s = simulation.now_s + number * period_s + simulation.rng.uniform(0, spread_s)
            simulation.at(at_s, lambda request=request: send(request))
    scene.wait(count * period_s + 2.1)
    return [(request, scene.ended(result)) for request, result in results]


def take_tokens(scene):
    ended = race(scene, lambda number: [*(WriteRequest(KEY, b"%d%c" % (number, c)) for c in b"ab"), TAKE, TAKE], 200)
    taken = Counter(outcome.replies[0] for request, outcome in ended if request is TAKE and outcome.failure is None)
    del taken[None]
    assert len(taken) > 50
    assert max(taken.values()) == 1
    assert [outcome for _, outcome in ended if outcome.failure] == []


def has_promised(node):
    """Return whether a round has got a promise. The one that each process inherits does not count."""
    return bool(node.coordinator.replica.history.promises._young.versions)


@pytest.mark.thorough
def test_a_token_is_taken_once_and_no_request_fails():
    take_tokens(Scene())


@pytest.mark.thorough
def test_that_also_holds_with_clocks_that_differ_and_an_owner_that_is_dead():
    scene = Scene()
    scene.simulation.clock_offsets_ms.update({node_id: 2 * number for number, node_id in enumerate(IDS)})
    scene.simulation.etcd_up = False  # The dead owner is not replaced.
    scene.simulation.break_watches()
    scene.simulation.crash(scene.third)
    scene.wait(1.5)
    take_tokens(scene)


@pytest.mark.thorough
def test_an_acknowledged_write_is_not_lost_to_a_round_that_missed_it():
    scene = Scene()
    for number in range(1, 100):
        ended = race_once(scene, [WriteRequest(KEY, b"%d" % (1000 * number)), increment(), increment()])
        counted = [int(record_value(outcome.record)) for outcome in ended[1:]]
        expected = 1000 * number + sum(value > 1000 * number for value in counted)
        assert int(record_value(scene.finish(scene.outsider, ReadRequest(KEY)).record)) == expected


def race_once(scene, requests):
    results = []
    for request in scene.simulation.rng.sample(requests, len(requests)):
        results.append((requests.index(request), scene.begin(scene.simulation.rng.choice(IDS), request)))
        scene.wait(scene.simulation.rng.uniform(0, 0.002))
    scene.wait(0.1)
    return [scene.ended(result) for _, result in sorted(results, key=lambda item: item[0])]


class SlowWrite(Scene):
    """A scene in which the test decides when the outsider's write reaches each owner."""

    def send(self, value, quorum=None, ttl_ms=None):
        self.held_back, arrive = {}, self.simulation._arrive

        def hold(caller, call, version):
            if (
                caller.host == self.outsider
                and call.operation == Operation.WRITE
                and call.node_id not in self.held_back
            ):
                self.held_back[call.node_id] = lambda: arrive(caller, call, version)
            else:
                arrive(caller, call, version)

        self.simulation._arrive = hold
        self.result = self.begin(self.outsider, WriteRequest(KEY, value, ttl_ms=ttl_ms, quorum=quorum))
        self.wait(0.01)

    def deliver(self, *owners):
        for owner in owners:
            self.held_back[owner]()
        self.wait(0.01)

    def read(self, node_id):
        return record_value(self.finish(node_id, ReadRequest(KEY)).record)

    def promise(self, *owners):
        """Let the read of a round reach only these owners. Return the round's version."""
        now = self.simulation.instant()
        version = self.node(self.first).clock.stamp_update(now.unix_ms)
        for owner in owners:
            replica = self.node(owner).coordinator.replica
            assert replica.serve_read(ReadRecord(KEY, version), replica.version, now).mark < version
        return version

    def succeeds(self):
        self.until(lambda: self.result in self.simulation.outcomes)
        return self.ended(self.result).failure is None


@pytest.mark.thorough
@pytest.mark.parametrize("has_died", [False, True])
def test_a_write_that_was_taken_and_overwritten_is_not_repeated(has_died):
    scene = SlowWrite()
    scene.send(b"slow")
    scene.deliver(scene.first)
    scene.promise(scene.second, scene.third)  # Or the round's repair may get the write accepted there.
    assert scene.finish(scene.first, TAKE).replies == [b"slow"]
    scene.ask(scene.first, WriteRequest(KEY, b"later"), 0.01)
    if has_died:
        scene.simulation.crash(scene.first)
        scene.wait(1)
    scene.deliver(scene.second, scene.third)
    assert scene.succeeds()
    assert scene.read(scene.second) == b"later"


def test_a_write_that_an_update_has_found_expired_is_not_repeated():
    scene = SlowWrite()
    scene.finish(scene.first, WriteRequest(KEY, b"old", quorum="all"))
    scene.send(b"slow", ttl_ms=15)
    scene.deliver(scene.first)
    assert scene.finish(scene.first, block([b"setnx", KEY, b"lock"])).replies == [1]
    scene.deliver(scene.second, scene.third)
    assert scene.succeeds()
    assert scene.read(scene.second) == b"lock"


@pytest.mark.slow
def test_a_write_that_was_read_and_overwritten_is_not_repeated():
    scene = SlowWrite()
    scene.send(b"slow")
    scene.deliver(scene.first)
    assert scene.read(scene.first) == b"slow"
    scene.ask(scene.first, WriteRequest(KEY, b"later"), 0.01)
    scene.deliver(scene.second, scene.third)
    assert scene.succeeds()
    assert scene.read(scene.second) == b"later"


@pytest.mark.slow
def test_a_read_does_not_return_a_write_that_promises_keep_out():
    scene = SlowWrite()
    scene.send(b"slow")
    assert scene.finish(scene.first, block([b"set", KEY, b"never", b"xx"])).replies == [None]
    [free] = [owner for owner in scene.owners(KEY) if not has_promised(scene.node(owner))]
    scene.deliver(free)
    read = scene.begin(free, ReadRequest(KEY))
    scene.wait(0.02)
    scene.ask(scene.first, WriteRequest(KEY, b"other"), 0.1)
    scene.deliver(*{*scene.owners(KEY)} - {free})
    assert scene.succeeds()
    assert (record_value(scene.ended(read).record), scene.read(free)) == (b"other", b"slow")


def test_a_write_to_all_owners_does_not_count_one_that_has_turned_it_down():
    scene = SlowWrite()
    scene.ask(scene.first, WriteRequest(KEY, b"stale"), 0.01)
    scene.send(None, "all")
    scene.promise(scene.third)
    scene.deliver(scene.first, scene.second)
    scene.held_back[scene.third]()
    assert scene.succeeds()
    assert scene.ask(scene.third, ReadRequest(KEY, "1")).record is None


@pytest.mark.thorough
def test_a_write_to_all_owners_that_was_read_and_overwritten_is_not_repeated():
    scene = SlowWrite()
    scene.send(b"slow", "all")
    scene.promise(scene.third)
    scene.deliver(scene.first, scene.second)
    assert scene.read(scene.first) == b"slow"
    scene.ask(scene.first, WriteRequest(KEY, b"later"), 0.01)
    scene.deliver(scene.third)
    assert scene.succeeds()
    assert scene.read(scene.second) == b"later"


@pytest.mark.thorough
def test_a_write_is_not_lost_to_a_round_that_reads_one_owner():
    scene = SlowWrite(read_quorum="1", write_quorum="all")
    scene.send(b"1000")
    scene.deliver(scene.second, scene.third)
    counted = scene.begin(scene.first, increment())
    scene.until(lambda: has_promised(scene.node(scene.first)))
    scene.held_back[scene.first]()
    assert scene.succeeds()
    scene.wait(0.1)
    assert (record_value(scene.ended(counted).record), scene.value()) == (b"1", 1000)


@pytest.mark.thorough
def test_while_the_ring_changes_a_write_is_not_lost_to_a_round_that_reads_the_other_group():
    scene = SlowWrite()
    old = scene.node(scene.first).coordinator.replica.ring
    new = build_ring([member for member in old.members if member.id != scene.first], 3, old.virtual_nodes)
    [joiner] = {*new.owners(key_slot(KEY))} - {*scene.owners(KEY)}
    scene.outsider = next(node_id for node_id in IDS if node_id not in (*scene.owners(KEY), joiner))
    for node_id in IDS:
        coordinator = scene.node(node_id).coordinator
        coordinator.use(old, coordinator.replica.version, new)
    scene.send(b"slow")
    blind = pack_record(scene.promise(scene.second, joiner), b"built on nothing")
    scene.deliver(scene.first, scene.third, scene.second, joiner)
    assert scene.succeeds()
    for owner in (*scene.owners(KEY), joiner):
        scene.node(owner).coordinator.replica.write(key_slot(KEY), KEY, blind, scene.simulation.instant())
    assert scene.read(scene.second) == b"slow"


@pytest.mark.thorough
def test_a_write_that_a_repair_has_brought_to_a_majority_is_not_repeated():
    scene = SlowWrite()
    scene.send(b"slow")
    scene.deliver(scene.first)
    record, now = scene.node(scene.first).store.stored(key_slot(KEY), KEY), scene.simulation.instant()
    scene.node(scene.second).coordinator.replica.repair(KEY, record, now)  # As by a read of one owner that was hedged.
    scene.node(scene.third).coordinator.replica.repair(KEY, record, now)
    assert scene.read(scene.first) == b"slow"
    scene.ask(scene.first, WriteRequest(KEY, b"later"), 0.01)
    scene.deliver(scene.second, scene.third)
    assert scene.succeeds()
    assert scene.read(scene.second) == b"later"


@pytest.mark.slow
def test_a_write_from_a_slow_clock_replaces_an_earlier_one_that_a_silent_owner_shares():
    scene = SlowWrite()
    scene.simulation.clock_offsets_ms[scene.outsider] = -100
    scene.simulation.tcp_stalled[scene.third] = True
    assert scene.finish(scene.first, WriteRequest(KEY, b"earlier")).failure is None
    scene.simulation.tcp_stalled = {scene.first: True}
    assert scene.finish(scene.outsider, WriteRequest(KEY, b"later")).failure is None
    assert scene.read(scene.second) == b"later"


@pytest.mark.thorough
def test_an_uncontested_write_needs_no_round():
    scene = Scene()
    for node_id in IDS * 4:
        assert scene.finish(node_id, increment()).failure is None
        assert scene.finish(node_id, WriteRequest(KEY, b"1")).failure is None
    assert sum(scene.updates(node_id).proposer.update_count for node_id in IDS) == 20


@pytest.mark.thorough
@pytest.mark.parametrize("prefix", [KEY, b"other"])
@pytest.mark.parametrize("quorum", [None, "quorum"], ids=["short rounds", "long rounds"])
def test_a_flush_amid_updates_fails_none_and_removes_just_its_keys(prefix, quorum):
    scene, results = Scene(), []

    def count_at(sender):
        results.append(scene.begin(sender, increment(quorum=quorum)))

    for node_id in IDS * 2:
        scene.finish(node_id, WriteRequest(KEY, b"1000000"))
        results.clear()
        for number in range(100):
            at_s, sender = scene.simulation.now_s + number * 0.001, IDS[number % 5]
            scene.simulation.at(at_s, lambda sender=sender: count_at(sender))
        scene.wait(0.01)
        version = scene.node(node_id).clock.stamp(scene.simulation.instant().unix_ms)
        assert scene.finish(node_id, FlushRequest(prefix, version, 5.0)).failure is None
        scene.wait(0.4)
        assert [outcome for outcome in map(scene.ended, results) if outcome.failure] == []
        counted = [int(record_value(scene.ended(result).record)) for result in results]
        assert len({*counted}) == 100
        assert scene.value() == (1000100 if prefix != KEY else sum(value < 1000000 for value in counted))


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

FLUSH = test_a_flush_amid_updates_fails_none_and_removes_just_its_keys
MUTANTS = {
    "a contested write is repeated": (
        PlainWrite, "_hand_over", lambda write, now, **_: write._restamp(now),
        test_a_token_is_taken_once_and_no_request_fails,
    ),
    "a contested write counts as applied": (
        states, "is_applied", lambda *_: True, test_an_acknowledged_write_is_not_lost_to_a_round_that_missed_it,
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
    "a flush looks at versions": (flush_marks, "record_origin", record_version, lambda: FLUSH(KEY, None)),
    "a recovering round gives up": (
        lineage.LineageQuery, "excludes_rivals", lambda *_: False, lambda: FLUSH(KEY, "quorum"),
    ),
}  # fmt: skip


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_a_scenario_fails_without_its_rule(name, monkeypatch):
    *change, scenario = MUTANTS[name]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError):
        scenario()
