"""The cause that a miss names is what really happened to the key, or is not known."""

import pytest

from tests.support.simulation.cause_runs import CausesRun
from tests.support.simulation.update_scene import KEY, Scene, block
from zephyr.protocol.model import (
    Condition,
    ExplainRequest,
    FlushRequest,
    MissCause,
    ReadRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.operations import Explain, ReadRecord
from zephyr.replication import reads
from zephyr.replication.miss_causes import agreed_removal
from zephyr.replication.queries.explain import serve_explain
from zephyr.replication.repair.hints import HintedHandoff
from zephyr.ring.slots import key_slot
from zephyr.store.forgotten import ForgottenGhosts
from zephyr.store.record import VERSION_BYTES, record_value
from zephyr.store.removals import CAUSES, removal_cause, removal_unix_ms
from zephyr.updates import updater

SLOT = key_slot(KEY)
SOON_S = 0.05


def commands(*texts):
    return block(*[[KEY if word == b"k" else word for word in text.encode().split()] for text in texts])


def write(scene, ttl_ms=None):
    assert scene.ask(scene.outsider, WriteRequest(KEY, b"v", ttl_ms=ttl_ms, quorum="all"), SOON_S).failure is None


def evict(scene, *owners):
    for owner in owners:
        memory = scene.node(owner).store.memory
        memory.limit_bytes = 0
        scene.node(owner).store.expire(scene.simulation.instant().unix_ms, 100)
        memory.limit_bytes = memory.bytes_max
        scene.wait(0.002)


def flush(scene):
    version = scene.node(scene.outsider).clock.stamp(scene.simulation.instant().unix_ms)
    assert scene.ask(scene.outsider, FlushRequest(KEY[:2], version, 5.0), 0.2).failure is None


ENDS = {
    "expired": lambda scene: write(scene, ttl_ms=5),
    "evicted": lambda scene: (write(scene), evict(scene, scene.first, scene.third, scene.second)),
    "deleted": lambda scene: (write(scene), scene.ask(scene.outsider, WriteRequest(KEY, None), SOON_S)),
    "flushed": lambda scene: (write(scene), flush(scene)),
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
def scene():
    return Scene(redis="6379")


def explained(scene):
    asked = scene.begin(scene.outsider, ExplainRequest(KEY))
    scene.wait(SOON_S)
    return scene.simulation.surveys[asked].miss


def named(scene):
    """Return the cause and the time on which reads and the explanation agree."""
    asked = [(scene.outsider, None), (scene.first, None), (scene.third, "all")]
    outcomes = [scene.ask(node_id, ReadRequest(KEY, quorum), SOON_S) for node_id, quorum in asked]
    assert {(outcome.failure, outcome.record) for outcome in outcomes} == {(None, None)}
    found = {(CAUSES[removal_cause(outcome.removal)], removal_unix_ms(outcome.removal)) for outcome in outcomes}
    assert found == {explained(scene)[:2]}
    return found.pop()


@pytest.mark.parametrize("cause", ENDS)
def test_reads_and_the_explanation_name_the_cause_the_time_and_the_node(scene, cause):
    before_ms = scene.simulation.instant().unix_ms
    ENDS[cause](scene)
    after_ms = scene.simulation.instant().unix_ms
    found, unix_ms = named(scene)
    assert found == cause == CAUSES[removal_cause(scene.ask(scene.third, ReadRequest(KEY, "1"), SOON_S).removal)]
    assert before_ms <= unix_ms <= after_ms
    assert explained(scene).node_id == {"evicted": scene.second, "deleted": scene.outsider}.get(cause, "")


@pytest.mark.thorough
@pytest.mark.parametrize("cause", ENDS)
def test_only_an_update_that_deletes_changes_the_cause(scene, cause):
    for update in NO_DELETIONS:
        ENDS[cause](scene)
        before = named(scene)
        scene.ask(scene.outsider, update, SOON_S)
        assert named(scene) == before, update
        assert explained(scene).node_id != scene.first
    for update in DELETIONS:
        ENDS[cause](scene)
        before_ms = scene.simulation.instant().unix_ms
        scene.ask(scene.outsider, update, SOON_S)
        found, unix_ms = named(scene)
        assert (found, unix_ms >= before_ms, explained(scene).node_id) == ("deleted", True, scene.first), update


def test_a_value_lives_until_its_last_copy_goes(scene):
    write(scene, ttl_ms=150)
    evict(scene, scene.first, scene.second)
    assert explained(scene) is None
    scene.wait(0.1)
    assert named(scene)[0] == "expired"


@pytest.mark.slow
def test_no_miss_is_explained_if_too_few_owners_answer_for_a_read():
    scene = Scene()
    write(scene)
    evict(scene, scene.third)
    for owner in (scene.first, scene.second):
        scene.simulation.tcp_stalled[owner] = True
    asked = scene.begin(scene.third, ExplainRequest(KEY))
    scene.wait(1.1)
    explanation = scene.simulation.surveys[asked]
    assert [row.state for row in explanation.replicas] == ["unreachable", "unreachable", "ghost"]
    assert explanation.miss is None


@pytest.mark.thorough
@pytest.mark.parametrize("cause", ["deleted", "flushed"])
def test_after_a_death_the_explanation_keeps_a_cause_that_a_read_through_the_new_owner_has_lost(cause):
    scene = Scene()
    ENDS[cause](scene)
    scene.simulation.crash(scene.third)
    scene.wait(15.0)
    (heir,) = {*scene.node(scene.first).ring.owners(SLOT)} - {scene.first, scene.second}
    assert CAUSES[removal_cause(scene.ask(heir, ReadRequest(KEY), SOON_S).removal)] == "unknown"
    assert explained(scene).cause == cause


@pytest.mark.thorough
def test_nodes_send_no_removal_at_cluster_version_3():
    scene = Scene(redis="6379", version_max=3)
    node = scene.node(scene.first)
    for end in ENDS.values():
        for update in (None, commands("expire k 9"), commands("del k")):
            end(scene) if update is None else scene.ask(scene.outsider, update, SOON_S)
            asked = node.coordinator.replica.version, scene.simulation.instant()
            found = node.coordinator.replica.serve_read(ReadRecord(KEY), *asked)
            assert (len(found.mark), record_value(found.entry) if found.entry else b"") == (VERSION_BYTES, b"")
            assert len(serve_explain(node.coordinator.context, Explain(KEY), *asked).encode()) == 6
            assert explained(scene) == MissCause("unknown")


def cause_after_a_forgotten_write(scene, cause):
    """One owner misses a write, which the others evict and forget."""
    ENDS[cause](scene)
    scene.simulation.tcp_stalled[scene.third] = True
    assert scene.ask(scene.first, WriteRequest(KEY, b"later"), 2.5).failure is None
    scene.simulation.tcp_stalled.clear()
    evict(scene, scene.first, scene.second)
    for owner in (scene.first, scene.second):
        for number in range(100):
            scene.node(owner).store.discard(0, b"%d" % number, bytes(15) + b"\2")
        assert scene.node(owner).store.ghost(SLOT, KEY) is None
    scene.ask(scene.third, ReadRequest(KEY, "all"), SOON_S)
    return CAUSES[removal_cause(scene.ask(scene.third, ReadRequest(KEY), SOON_S).removal)]


@pytest.mark.thorough
def test_an_owner_that_has_missed_a_forgotten_write_is_not_believed(monkeypatch):
    monkeypatch.setattr(HintedHandoff, "keep", lambda *_: False)
    scene = Scene(memory=128 << 10)
    assert [cause_after_a_forgotten_write(scene, cause) for cause in ENDS] == ["unknown"] * len(ENDS)
    monkeypatch.setattr(reads, "agreed_removal", lambda copies, newest, _need: agreed_removal(copies, newest, 1))
    assert [cause_after_a_forgotten_write(scene, cause) for cause in ENDS] == [*ENDS]


# --- random runs ----------------------------------------------------------------------------------------


@pytest.mark.thorough
def test_a_healthy_cluster_names_the_cause_of_95_percent_of_the_misses():
    run = CausesRun(0, lasts_s=12.0).run()
    assert run.wrong == []
    assert min(run.named[cause] for cause in ENDS) >= 10
    assert run.named["unknown"] <= 0.05 * run.named.total()


@pytest.mark.thorough
@pytest.mark.parametrize("seed", [2, 12, 4])
def test_each_named_cause_is_true_through_kills_restarts_and_rebalancing(seed):
    run = CausesRun(seed, lasts_s=16.0).run()
    assert run.wrong == []
    assert min(run.named[cause] for cause in CAUSES) >= 10
    assert any(line.endswith(" crashed") for line in run.simulation.log)


MUTANTS = {
    "each tombstone is a deletion": (updater, "retold", lambda _removal: updater.DELETION),
    "a flush is blamed for forgotten writes": (ForgottenGhosts, "is_all_before", lambda *_: True),
}


@pytest.mark.thorough
@pytest.mark.parametrize("name", MUTANTS)
def test_the_runs_catch_a_wrong_cause(name, monkeypatch):
    monkeypatch.setattr(*MUTANTS[name])
    assert any(CausesRun(seed, lasts_s=14.0).run().wrong for seed in range(11, 61, 5))
