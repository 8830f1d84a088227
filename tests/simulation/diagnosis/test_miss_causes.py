"""The cause that a miss names is what really happened to the key, or is not known."""

import pytest

from tests.support.simulation.cause_runs import CausesRun
from tests.support.simulation.updates import KEY, KeyClient, block
from zephyr.protocol.model import (
    Condition,
    ExplainRequest,
    FlushRequest,
    ReadRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.replication import agreement
from zephyr.replication.miss_causes import agreed_removal
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.ring.slots import key_slot
from zephyr.store.forgotten import ForgottenGhosts
from zephyr.store.removals import CAUSES, removal_cause, removal_unix_ms
from zephyr.updates import updater

SLOT = key_slot(KEY)
SOON_S = 0.05


def commands(*texts):
    return block(*[[KEY if word == b"k" else word for word in text.encode().split()] for text in texts])


def write(client, ttl_ms=None):
    assert (
        client.cluster.ask(client.outsider, WriteRequest(KEY, b"v", ttl_ms=ttl_ms, quorum="all"), wait_s=SOON_S).failure
        is None
    )


def evict(client, *owners):
    cluster = client.cluster
    for owner in owners:
        memory = cluster.node(owner).store.memory
        memory.limit_bytes = 0
        cluster.node(owner).store.expire(cluster.instant().unix_ms, 100)
        memory.limit_bytes = memory.bytes_max
        cluster.wait(0.002)


def flush(client):
    cluster = client.cluster
    version = cluster.node(client.outsider).clock.stamp(cluster.instant().unix_ms)
    assert cluster.ask(client.outsider, FlushRequest(KEY[:2], version, 5.0), wait_s=0.2).failure is None


ENDS = {
    "expired": lambda client: write(client, ttl_ms=5),
    "evicted": lambda client: (write(client), evict(client, client.first, client.third, client.second)),
    "deleted": lambda client: (
        write(client),
        client.cluster.ask(client.outsider, WriteRequest(KEY, None), wait_s=SOON_S),
    ),
    "flushed": lambda client: (write(client), flush(client)),
}
DELETIONS = [
    UpdateRequest(KEY, "delete"),
    *map(commands, ("del k", "unlink k", "getdel k")),
    commands("set k v", "expire k 0"),
    commands("hset k f v", "hdel k f"),
    commands("rpush k v", "ltrim k 1 0"),
    commands("sadd k v", "spop k"),
    commands("zadd k 1 v", "zremrangebyrank k 0 -1"),
]
NO_DELETIONS = [
    UpdateRequest(KEY, "expire", ttl_ms=9000),
    UpdateRequest(KEY, "delete", (Condition(True, ()),)),
    *map(commands, ("expire k 9", "getex k ex 9", "persist k", "set k v xx", "hdel k f", "srem k m", "spop k")),
    *map(commands, ("ltrim k 0 5", "zrem k m", "zremrangebyscore k 0 5")),
]


@pytest.fixture(scope="module")
def client():
    return KeyClient(redis="6379")


def explained(client):
    cluster = client.cluster
    asked = cluster.submit(client.outsider, ExplainRequest(KEY))
    cluster.wait(SOON_S)
    return cluster.surveys[asked].miss


def named(client):
    """Return the cause and the time on which reads and the explanation agree."""
    asked = [(client.outsider, None), (client.first, None), (client.third, "all")]
    outcomes = [client.cluster.ask(node_id, ReadRequest(KEY, quorum), wait_s=SOON_S) for node_id, quorum in asked]
    assert {(outcome.failure, outcome.record) for outcome in outcomes} == {(None, None)}
    found = {(CAUSES[removal_cause(outcome.removal)], removal_unix_ms(outcome.removal)) for outcome in outcomes}
    assert found == {explained(client)[:2]}
    return found.pop()


@pytest.mark.parametrize("cause", ENDS)
def test_reads_and_the_explanation_name_the_cause_the_time_and_the_node(client, cause):
    cluster = client.cluster
    before_ms = cluster.instant().unix_ms
    ENDS[cause](client)
    after_ms = cluster.instant().unix_ms
    found, unix_ms = named(client)
    assert (
        found == cause == CAUSES[removal_cause(cluster.ask(client.third, ReadRequest(KEY, "1"), wait_s=SOON_S).removal)]
    )
    assert before_ms <= unix_ms <= after_ms
    assert explained(client).node_id == {"evicted": client.second, "deleted": client.outsider}.get(cause, "")


@pytest.mark.nightly
@pytest.mark.parametrize("cause", ENDS)
def test_only_an_update_that_deletes_changes_the_cause(client, cause):
    cluster = client.cluster
    for update in NO_DELETIONS:
        ENDS[cause](client)
        before = named(client)
        cluster.ask(client.outsider, update, wait_s=SOON_S)
        assert named(client) == before, update
        assert explained(client).node_id != client.first
    for update in DELETIONS:
        ENDS[cause](client)
        before_ms = cluster.instant().unix_ms
        cluster.ask(client.outsider, update, wait_s=SOON_S)
        found, unix_ms = named(client)
        assert (found, unix_ms >= before_ms, explained(client).node_id) == ("deleted", True, client.first), update


def test_a_value_lives_until_its_last_copy_goes(client):
    write(client, ttl_ms=150)
    evict(client, client.first, client.second)
    assert explained(client) is None
    client.cluster.wait(0.1)
    assert named(client)[0] == "expired"


def test_no_miss_is_explained_if_too_few_owners_answer_for_a_read():
    client = KeyClient()
    cluster = client.cluster
    write(client)
    evict(client, client.third)
    for owner in (client.first, client.second):
        cluster.tcp_stalled[owner] = True
    asked = cluster.submit(client.third, ExplainRequest(KEY))
    cluster.wait(1.1)
    explanation = cluster.surveys[asked]
    assert [row.state for row in explanation.replicas] == ["unreachable", "unreachable", "ghost"]
    assert explanation.miss is None


@pytest.mark.nightly
@pytest.mark.parametrize("cause", ["deleted", "flushed"])
def test_after_a_death_the_explanation_keeps_a_cause_that_a_read_through_the_new_owner_has_lost(cause):
    client = KeyClient()
    cluster = client.cluster
    ENDS[cause](client)
    cluster.crash(client.third)
    cluster.wait(15.0)
    (heir,) = {*cluster.node(client.first).ring.owners(SLOT)} - {client.first, client.second}
    assert CAUSES[removal_cause(cluster.ask(heir, ReadRequest(KEY), wait_s=SOON_S).removal)] == "unknown"
    assert explained(client).cause == cause


def cause_after_a_forgotten_write(client, cause):
    """One owner misses a write, which the others evict and forget."""
    cluster = client.cluster
    ENDS[cause](client)
    cluster.tcp_stalled[client.third] = True
    assert cluster.ask(client.first, WriteRequest(KEY, b"later"), wait_s=2.5).failure is None
    cluster.tcp_stalled.clear()
    evict(client, client.first, client.second)
    for owner in (client.first, client.second):
        for number in range(100):
            cluster.node(owner).store.discard(0, b"%d" % number, bytes(15) + b"\2")
        assert cluster.node(owner).store.ghost(SLOT, KEY) is None
    cluster.ask(client.third, ReadRequest(KEY, "all"), wait_s=SOON_S)
    return CAUSES[removal_cause(cluster.ask(client.third, ReadRequest(KEY), wait_s=SOON_S).removal)]


@pytest.mark.nightly
def test_an_owner_that_has_missed_a_forgotten_write_is_not_believed(monkeypatch):
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)
    client = KeyClient(memory=128 << 10)
    assert [cause_after_a_forgotten_write(client, cause) for cause in ENDS] == ["unknown"] * len(ENDS)
    monkeypatch.setattr(agreement, "agreed_removal", lambda copies, newest, _need: agreed_removal(copies, newest, 1))
    assert [cause_after_a_forgotten_write(client, cause) for cause in ENDS] == [*ENDS]


# --- random runs ----------------------------------------------------------------------------------------


@pytest.mark.nightly
def test_a_healthy_cluster_names_the_cause_of_95_percent_of_the_misses():
    run = CausesRun(0, lasts_s=12.0).run()
    assert run.wrong == []
    assert min(run.named[cause] for cause in ENDS) >= 10
    assert run.named["unknown"] <= 0.05 * run.named.total()


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [3, 12, 4])
def test_each_named_cause_is_true_through_kills_restarts_and_rebalancing(seed):
    run = CausesRun(seed, lasts_s=16.0).run()
    assert run.wrong == []
    assert min(run.named[cause] for cause in CAUSES) >= 10
    assert any(line.endswith(" crashed") for line in run.simulation.log)


def an_update_finds_an_expired_key(run, cluster):
    run._change("n1", WriteRequest(KEY, b"v", ttl_ms=100), [KEY], "written", 0.1)
    cluster.wait(0.5)
    cluster.ask("n1", commands("hdel k f"), wait_s=0.1)


def a_write_after_a_flush_is_forgotten(run, cluster):
    version = cluster.node("n1").clock.stamp(cluster.instant().unix_ms)
    for kind, request in (("flushed", FlushRequest(KEY, version, 5.0)), ("written", WriteRequest(KEY, b"v"))):
        run._change("n1", request, [KEY], kind)
        cluster.wait(1)
    cluster.evict(KEY)
    for simulated in cluster.nodes.values():
        for number in range(100):
            simulated.node.store.discard(0, b"%d" % number, bytes(15) + b"\2")


def wrong_causes_after(play):
    run = CausesRun(0)
    cluster = run.simulation
    cluster.start_nodes("n1", "n2", "n3")
    cluster.wait(5)
    play(run, cluster)
    run._read("n1", KEY)
    cluster.wait(0.1)
    assert run.named.total() == 1
    return run.wrong


MUTANTS = {
    "each tombstone is a deletion": (updater, "retold", lambda _: updater.DELETION, an_update_finds_an_expired_key),
    "a flush is blamed for forgotten writes": (
        ForgottenGhosts, "is_all_before", lambda *_: True, a_write_after_a_flush_is_forgotten,
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", MUTANTS)
def test_the_runs_catch_a_wrong_cause(name, monkeypatch):
    *change, play = MUTANTS[name]
    assert wrong_causes_after(play) == []
    monkeypatch.setattr(*change)
    assert wrong_causes_after(play)
