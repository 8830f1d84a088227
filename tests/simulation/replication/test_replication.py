"""The data plane on whole nodes in virtual time: hints, repair, updates, batches, listings, explanations."""

from collections import Counter

import msgpack
import pytest

from tests.support.replication.peers import mark_unfit
from tests.support.simulation.cluster import IDS
from tests.support.simulation.replication import hint_count, owners_of, stored_value, synced_cluster
from zephyr.chaos.sim.scenarios.cluster_scenarios import SETTINGS
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.model import (
    Condition,
    ExplainRequest,
    Failure,
    ReadRequest,
    ScanCursor,
    ScanRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.peer import Operation
from zephyr.replication.closing import INTERVAL_MAX_S
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, record_value, record_version

CREATE = (Condition(is_match=False, versions=()),)


@pytest.fixture
def cluster() -> Simulation:
    return synced_cluster()


def key_of(cluster: Simulation, wanted) -> bytes:
    return next(key for number in range(10_000) if wanted(owners_of(cluster, key := b"key-%d" % number)))


# --- hints --------------------------------------------------------------------------------------------


@pytest.mark.smoke
def test_an_owner_that_missed_a_write_gets_it_when_it_is_back(cluster):
    key = key_of(cluster, lambda owners: "n1" not in owners)
    first, *_ = owners = owners_of(cluster, key)
    cluster.cut("n1", first)
    outcome = cluster.ask("n1", WriteRequest(key, b"value"), wait_s=3.0)
    assert outcome.failure is None
    assert [stored_value(cluster, owner, key) for owner in owners].count(None) == 1
    assert cluster.node("n1").hints.targets_of(key) == (first,)
    cluster.heal()
    cluster.wait(5)
    assert stored_value(cluster, first, key) == b"value"
    assert (hint_count(cluster, "delivered"), hint_count(cluster, "pending")) == (1, 0)


@pytest.mark.nightly
def test_a_sloppy_write_succeeds_with_one_owner_and_a_strict_one_is_refused(cluster):
    key = key_of(cluster, lambda owners: "n1" not in owners)
    alive, *gone = owners = owners_of(cluster, key)
    cluster.switch_etcd(is_up=False)  # Else others take the places of the dead at once.
    cluster.wait(3)
    for node_id in gone:
        cluster.crash(node_id)
    cluster.wait(1)
    assert cluster.ask("n1", WriteRequest(key, b"strict"), wait_s=0.3).failure is Failure.UNAVAILABLE
    outcome = cluster.ask("n1", WriteRequest(key, b"sloppy", is_sloppy=True), wait_s=0.3)
    assert outcome.failure is None
    assert outcome.hinted
    fallbacks = [node_id for node_id in IDS if node_id not in (*owners, "n1")]
    assert any(cluster.node(node_id).hints.targets_of(key) for node_id in fallbacks), "another live node has it"
    cluster.etcd_up = True
    cluster.start_nodes(*gone)
    cluster.wait(20)
    assert alive in owners_of(cluster, key)
    assert {stored_value(cluster, owner, key) for owner in owners_of(cluster, key)} == {b"sloppy"}
    assert hint_count(cluster, "pending") == 0


def test_hints_for_a_dead_owner_go_to_the_node_that_takes_its_place(cluster):
    key = key_of(cluster, lambda owners: "n1" not in owners)
    dead = owners_of(cluster, key)[0]
    cluster.crash(dead)
    cluster.wait(1)
    assert cluster.ask("n1", WriteRequest(key, b"value"), wait_s=0.3).failure is None
    assert hint_count(cluster, "pending") == 1
    cluster.wait(SETTINGS.evict_after + 5)
    assert dead not in owners_of(cluster, key)
    assert {stored_value(cluster, owner, key) for owner in owners_of(cluster, key)} == {b"value"}
    assert (hint_count(cluster, "pending"), hint_count(cluster, "redirected")) == (0, 1)


# --- comparisons --------------------------------------------------------------------------------------


@pytest.mark.nightly
def test_repair_sends_at_most_twice_the_bytes_that_differed(monkeypatch):
    """A fifth of 500 values of 1 kB was rewritten while one owner was cut off, and its hints expired."""
    cluster = synced_cluster(hint_window=0.5)
    keys = [b"key-%d" % number for number in range(500)]
    write_all(cluster, keys, b"a" * 1000)
    cluster.cut("n5", *IDS[:4])
    write_all(cluster, keys[:100], b"b" * 1000)
    cluster.wait(3)
    cluster.heal()
    missed = [key for key in keys[:100] if stored_value(cluster, "n5", key) == b"a" * 1000]
    assert len(missed) > 20

    sent = Counter()
    depart, answer = cluster._depart, cluster._answer

    def counted_call(caller, effect):
        sent[effect.operation] += len(msgpack.packb(effect.arguments))
        depart(caller, effect)

    def counted_answer(caller, effect, reply):
        sent[effect.operation] += len(msgpack.packb(reply))
        answer(caller, effect, reply)

    monkeypatch.setattr(cluster, "_depart", counted_call)
    monkeypatch.setattr(cluster, "_answer", counted_answer)
    cluster.wait(INTERVAL_MAX_S + 10)
    assert [key for key in missed if stored_value(cluster, "n5", key) != b"b" * 1000] == []
    differed = sum(len(key) + VERSION_BYTES + 1000 for key in missed)
    assert sent[Operation.FETCH] < 1.1 * differed, "each record is sent once"
    assert sent[Operation.COMPARE_TREE] + sent[Operation.PULL_RANGES] + sent[Operation.FETCH] <= 2 * differed


def write_all(cluster: Simulation, keys: list[bytes], value: bytes) -> None:
    """Write a value under all keys, 50 at a time."""
    for first in range(0, len(keys), 50):
        begun = [cluster.submit("n1", WriteRequest(key, value)) for key in keys[first : first + 50]]
        cluster.wait(0.5)
        assert [cluster.outcome(item).failure for item in begun] == [None] * len(begun)


# --- reading repairs ------------------------------------------------------------------------------------


def test_a_read_repairs_the_replica_that_lacks_the_newest(cluster):
    key = key_of(cluster, lambda owners: "n1" in owners)
    cluster.ask("n1", WriteRequest(key, b"old"), wait_s=0.3)
    behind = next(owner for owner in owners_of(cluster, key) if owner != "n1")
    newest = cluster.ask("n1", WriteRequest(key, b"new"), wait_s=0.3)
    store, unix_ms = cluster.node(behind).store, cluster.instant().unix_ms
    store.drop_slot(key_slot(key))
    outcome = cluster.ask("n1", ReadRequest(key, quorum="all"), wait_s=0.3)
    assert record_version(outcome.record) == newest.version
    assert store.peek(key_slot(key), key, unix_ms) is not None


# --- updates --------------------------------------------------------------------------------------------


def test_one_of_fifty_creations_at_once_wins(cluster):
    begun = [
        cluster.submit(IDS[number % 5], UpdateRequest(b"lock", "put", CREATE, value=b"%d" % number))
        for number in range(50)
    ]
    cluster.wait(3)
    outcomes = [cluster.outcome(item) for item in begun]
    assert sum(outcome.failure is None for outcome in outcomes) == 1
    assert sum(outcome.failure is Failure.PRECONDITION for outcome in outcomes) == 49
    [winner] = [b"%d" % number for number, outcome in enumerate(outcomes) if outcome.failure is None]
    assert record_value(cluster.ask("n3", ReadRequest(b"lock"), wait_s=0.3).record) == winner


@pytest.mark.smoke
def test_no_step_of_a_counter_is_lost_or_counted_twice(cluster):
    begun = [cluster.submit(IDS[number % 5], UpdateRequest(b"hits", "increment", step=1)) for number in range(100)]
    cluster.wait(5)
    numbers = sorted(int(record_value(cluster.outcome(item).record)) for item in begun)
    assert numbers == list(range(1, 101))


def test_a_change_is_made_on_what_was_read_and_on_nothing_else(cluster):
    written = cluster.ask("n1", WriteRequest(b"key", b"one"), wait_s=0.3)
    match = (Condition(is_match=True, versions=(written.version,)),)
    changed = cluster.ask("n2", UpdateRequest(b"key", "put", match, value=b"two"), wait_s=0.3)
    assert (changed.failure, changed.existed) == (None, True)
    assert (
        cluster.ask("n3", UpdateRequest(b"key", "put", match, value=b"three"), wait_s=0.3).failure
        is Failure.PRECONDITION
    )
    assert cluster.ask("n4", UpdateRequest(b"key", "delete", match), wait_s=0.3).failure is Failure.PRECONDITION
    gone = (Condition(is_match=True, versions=(changed.version,)),)
    assert cluster.ask("n5", UpdateRequest(b"key", "delete", gone), wait_s=0.3).failure is None
    assert cluster.ask("n1", ReadRequest(b"key"), wait_s=0.3).record is None


@pytest.mark.nightly
def test_a_deadline_is_changed_and_the_value_stays(cluster):
    written = cluster.ask("n1", WriteRequest(b"key", b"value"), wait_s=0.3)
    outcome = cluster.ask("n2", UpdateRequest(b"key", "expire", ttl_ms=2000), wait_s=0.3)
    assert outcome.version > written.version
    assert record_value(cluster.ask("n3", ReadRequest(b"key"), wait_s=0.3).record) == b"value"
    cluster.wait(2.5)
    assert cluster.ask("n3", ReadRequest(b"key"), wait_s=0.3).record is None
    assert cluster.ask("n4", UpdateRequest(b"key", "expire", ttl_ms=2000), wait_s=0.3).failure is Failure.ABSENT


def test_updates_go_on_after_the_first_owner_is_gone(cluster):
    cluster.ask("n1", UpdateRequest(b"hits", "increment", step=1), wait_s=0.3)
    first = owners_of(cluster, b"hits")[0]
    cluster.crash(first)
    cluster.wait(1)
    asked = next(node_id for node_id in IDS if node_id != first)
    outcome = cluster.ask(asked, UpdateRequest(b"hits", "increment", step=1), wait_s=0.3)
    assert record_value(outcome.record) == b"2"


def test_the_minority_of_a_split_changes_nothing(cluster):
    cluster.ask("n1", UpdateRequest(b"hits", "increment", step=1), wait_s=0.3)
    cluster.cut("n4", "n1", "n2", "n3")
    cluster.cut("n5", "n1", "n2", "n3")
    cluster.cut_from_etcd = dict.fromkeys(["n4", "n5"], True)
    cluster.wait(12)
    assert cluster.ask("n4", UpdateRequest(b"hits", "increment", step=1), wait_s=4.0).failure is not None
    cluster.heal()
    cluster.wait(15)
    assert record_value(cluster.ask("n1", ReadRequest(b"hits"), wait_s=0.3).record) == b"1"


# --- batches, listings, explanations --------------------------------------------------------------------


def test_a_batch_sends_each_peer_one_frame(cluster):
    node, now = cluster.node("n1"), cluster.instant()
    requests = [WriteRequest(b"batch-%d" % number, b"%d" % number) for number in range(100)]
    begun = [node.submit(request, now) for request in requests]
    effects, _ = node.end_turn(now)
    assert len({effect.node_id for effect in effects}) == len(effects) == 4
    simulated = cluster.nodes["n1"]
    cluster._carry_out(simulated, effects)
    cluster.wait(0.3)
    keys = [(simulated.address, request_id) for request_id in begun]
    assert all(cluster.outcomes[key].failure is None for key in keys)
    assert record_value(cluster.ask("n4", ReadRequest(b"batch-7"), wait_s=0.3).record) == b"7"


def scanned(cluster: Simulation, prefix: bytes, limit: int) -> list[bytes]:
    """List all keys, each page at another node."""
    keys, cursor, pages = [], ScanCursor(0, b""), 0
    while cursor is not None:
        pages += 1
        assert pages < 200
        key = cluster.submit(IDS[pages % 5], ScanRequest(prefix, limit, cursor))
        cluster.wait(0.1)
        page = cluster.surveys[key]
        assert page.failure is None, page.detail
        assert len(page.keys) <= limit
        keys += page.keys
        cursor = page.cursor
    return keys


def test_a_listing_has_every_key_once_and_no_deleted_one(cluster):
    names = [b"user:%d" % number for number in range(60)] + [b"other:%d" % number for number in range(20)]
    for name in names:
        cluster.submit("n2", WriteRequest(name, b"v"))
    cluster.wait(1)
    cluster.ask("n3", WriteRequest(b"user:7", None), wait_s=0.3)
    assert sorted(scanned(cluster, b"user:", 7)) == sorted(set(names[:60]) - {b"user:7"})
    assert len(scanned(cluster, b"", 1000)) == 79
    assert scanned(cluster, b"nothing", 100) == []


@pytest.mark.nightly
def test_a_listing_with_too_few_replicas_is_refused_rather_than_short(cluster):
    cluster.ask("n1", WriteRequest(b"key", b"v"), wait_s=0.3)
    cluster.cut("n1", "n2", "n3", "n4")
    page = cluster.submit("n1", ScanRequest(b"", 10, ScanCursor(0, b""), timeout_s=0.5))
    cluster.wait(1)
    assert cluster.surveys[page].failure is Failure.UNAVAILABLE


@pytest.mark.nightly
def test_an_explanation_shows_the_state_of_each_replica(cluster):
    key = key_of(cluster, lambda owners: "n1" not in owners)
    owners = owners_of(cluster, key)
    written = cluster.ask("n1", WriteRequest(key, b"value", ttl_ms=60_000), wait_s=0.3)
    cluster.cut("n1", owners[1])
    cluster.ask("n1", WriteRequest(key, None), wait_s=3.0)
    asked = cluster.submit("n1", ExplainRequest(key))
    cluster.wait(3)
    told = cluster.surveys[asked]
    rows = {row.node_id: row for row in told.replicas}
    assert told.owners == owners
    assert (rows[owners[0]].state, rows[owners[0]].is_in_sync) == ("tombstone", True)
    assert rows[owners[1]].state == "unreachable"
    assert rows["n1"].hinted == (owners[1],)
    assert written.version < rows[owners[0]].version


# --- updates at two owners at once --------------------------------------------------------------------


def let_two_nodes_make_updates(cluster: Simulation) -> None:
    """Make two nodes take themselves for the first live owner of every key, as it can happen while a ring changes."""
    for node_id in ("n1", "n2"):
        mark_unfit(cluster.node(node_id).coordinator, *{*IDS} - {node_id})


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(5))
def test_no_step_of_a_counter_is_lost_or_counted_twice_by_two_first_owners(seed):
    cluster = synced_cluster(seed=seed)
    let_two_nodes_make_updates(cluster)
    results = []
    for _ in range(50):
        results += [cluster.submit(node_id, UpdateRequest(b"counter", "increment", step=1)) for node_id in ("n1", "n2")]
        cluster.wait(0.02 * seed)
    cluster.wait(5)
    failures = Counter(cluster.outcome(result).failure for result in results)
    value = int(record_value(cluster.ask("n1", ReadRequest(b"counter"), wait_s=0.3).record))
    assert failures[None] <= value <= failures[None] + failures[Failure.UNKNOWN]
    assert failures[None] > 20, "each of the two nodes ends many updates of the other one"


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["increment", "expire"])
def test_an_update_and_a_deletion_at_the_same_moment_both_count(cluster, kind):
    rng = cluster.rng
    for number in range(100):
        key = b"raced-%d" % number
        assert cluster.ask(rng.choice(IDS), WriteRequest(key, b"1"), wait_s=0.05).failure is None
        update = cluster.submit(rng.choice(IDS), UpdateRequest(key, kind, step=1, ttl_ms=60_000))
        cluster.wait(rng.uniform(0, 0.008))
        assert cluster.ask(rng.choice(IDS), WriteRequest(key, None), wait_s=0.3).failure is None
        value = cluster.ask("n1", ReadRequest(key), wait_s=0.3).record
        assert cluster.outcome(update).failure in ((None,) if kind == "increment" else (None, Failure.ABSENT))
        assert value is None or (kind == "increment" and record_value(value) == b"1"), "the deletion was undone"


def test_one_of_many_creations_wins_at_two_first_owners(cluster):
    let_two_nodes_make_updates(cluster)
    winners = Counter()
    for number in range(100):
        key = b"new-%d" % number
        results = [cluster.submit(node_id, UpdateRequest(key, "put", CREATE, b"1")) for node_id in ("n1", "n2")]
        cluster.wait(0.5)
        winners[sum(cluster.outcome(result).failure is None for result in results)] += 1
    assert winners == {1: 100}
