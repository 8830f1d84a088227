"""An owner that is busy says so, and is neither judged unfit nor hedged against. It works only for those who wait."""

import pytest

from tests.support.contexts import pin_cluster_version
from tests.support.simulation.large_hash import FIELDS, Large, block
from tests.support.simulation.update_scene import KEY, Scene, increment, passed_over
from zephyr.protocol.model import CLUSTER_VERSION_MAX, Failure, ReadRequest
from zephyr.replication.large import body_reads
from zephyr.replication.repair.restore import Restore
from zephyr.resources import scheduler, slices
from zephyr.resources.scheduler import WorkClass, Worker

pytestmark = pytest.mark.slow
anywhere = pytest.mark.parametrize("role", [pytest.param("first", marks=pytest.mark.thorough), "outsider"])
NAMES = [*FIELDS][:50]


def keep_busy(scene, monkeypatch):
    monkeypatch.setattr(scheduler, "REST_S", 0.02)
    Worker(scene.node(scene.first).context.scheduler, WorkClass.BODIES, lambda _now: False).wake()


def keep_restoring(scene, monkeypatch):
    """Only its answers claim that, because it has no state file to check."""
    node, is_checking = scene.node(scene.first), Restore.is_checking
    serve = node.serve_peer

    def serve_while_restoring(*call):
        monkeypatch.setattr(Restore, "is_checking", True)
        answer = serve(*call)
        monkeypatch.setattr(Restore, "is_checking", is_checking)
        return answer

    monkeypatch.setattr(node, "serve_peer", serve_while_restoring)


def take_long_turns(scene):
    """A round at the first owner now takes longer than a probe may, but not as long as a request."""
    for _ in range(10):
        scene.simulation.pause(scene.first, 0.55)
        scene.begin(scene.outsider, increment())
        scene.wait(0.5501)


@pytest.mark.parametrize("occupy", [keep_busy, keep_restoring])
def test_a_busy_owner_is_not_passed_over_for_a_probe_without_an_answer(monkeypatch, occupy):
    scene = Scene()
    occupy(scene, monkeypatch)
    take_long_turns(scene)
    assert passed_over(scene) == []


def test_an_idle_owner_with_such_turns_is_passed_over():
    scene = Scene()
    take_long_turns(scene)
    assert "no answer" in passed_over(scene)[0]


def test_a_busy_owner_that_reaches_no_replica_is_passed_over(monkeypatch):
    scene = Scene()
    keep_busy(scene, monkeypatch)
    monkeypatch.setattr(scene.node(scene.first).coordinator.context.batches, "send", lambda _now: None)
    scene.begin(scene.outsider, increment())
    scene.wait(6)
    assert scene.unfit() == [scene.first]


class Burst(Large):
    """Each read takes many slices, and each turn takes 40 ms."""

    def __init__(self, monkeypatch, role="outsider", count=40, version=CLUSTER_VERSION_MAX):
        super().__init__()
        monkeypatch.setattr(slices, "SLICE_WORK", 100_000)
        monkeypatch.setattr(scheduler, "REST_S", 0.02)
        for node_id in self.simulation.nodes:
            pin_cluster_version(self.node(node_id), version)
        self.coordinator = getattr(self, role)
        self.results = [self.begin(self.coordinator, block([b"hmget", KEY, *NAMES])) for _ in range(count)]
        self.wait(0.5)

    def working(self):
        return [owner for owner in self.owners(KEY) if self.node(owner).context.scheduler.task_count]

    def open_count(self):
        return sum(result not in self.simulation.outcomes for result in self.results)

    def failures(self):
        for _ in range(60):
            self.wait(0.5 if self.open_count() else 0)
        outcomes = [*map(self.ended, self.results)]
        assert all(item.failure or item.replies == [[FIELDS[name] for name in NAMES]] for item in outcomes)
        return {(item.failure, item.detail) for item in outcomes if item.failure}

    def abandon(self, results, *, is_certain):
        for _, request_id in results:
            self.node(self.coordinator).abandon(request_id, self.simulation.instant(), is_certain=is_certain)
        self.begin(self.coordinator, ReadRequest(b"other"))  # It ends the turn.
        self.wait(0.3)


@anywhere
def test_a_burst_of_long_reads_runs_at_one_owner_and_outlasts_the_timeout(monkeypatch, role):
    scene = Burst(monkeypatch, role)
    assert len(scene.working()) == 1
    scene.wait(2.5)
    assert len(scene.working()) == 1
    assert scene.run(scene.coordinator, [b"hget", KEY, b"field-1"]) == [FIELDS[b"field-1"]]
    assert scene.failures() == set()


@anywhere
def test_reads_that_wait_too_long_are_overloaded_and_their_work_ends(monkeypatch, role):
    monkeypatch.setattr(body_reads, "QUEUED_EXTRA_S", 0.5)
    scene = Burst(monkeypatch, role)
    busy = scene.working()[0]
    scene.wait(2.4)
    assert (scene.open_count(), scene.working()) == (0, [])
    assert scene.failures() == {(Failure.OVERLOADED, f"{busy} is too busy with long commands to run this read in time")}


@anywhere
def test_the_work_of_abandoned_reads_ends_and_the_others_go_on(monkeypatch, role):
    scene = Burst(monkeypatch, role)
    scene.abandon(scene.results[:-1], is_certain=True)
    scene.wait(0.7)
    assert scene.working() == []
    assert scene.ended(scene.results[-1]).failure is None


def test_a_client_that_may_have_gone_gets_no_more_than_the_timeout(monkeypatch):
    scene = Burst(monkeypatch)
    scene.abandon(scene.results, is_certain=False)
    scene.wait(1.3)
    assert scene.working()
    scene.abandon(scene.results, is_certain=False)
    assert (scene.open_count(), scene.working()) == (0, [])


def test_an_owner_drops_the_reads_of_a_coordinator_that_has_died(monkeypatch):
    scene = Burst(monkeypatch)
    scene.simulation.crash(scene.outsider)
    scene.wait(2.3)
    assert scene.working() == []


def test_reads_move_on_from_a_busy_owner_that_falls_silent(monkeypatch):
    scene = Burst(monkeypatch, count=20)
    [busy] = scene.working()
    scene.simulation.pause(busy, 1.5)
    scene.wait(1.8)
    assert scene.working()
    assert busy not in scene.working()
    assert scene.failures() == set()


def test_before_cluster_version_5_the_work_ends_with_the_timeout(monkeypatch):
    scene = Burst(monkeypatch, version=4)
    scene.wait(2)
    assert (scene.open_count(), scene.working()) == (0, [])
    assert not any("fetching" in detail for _, detail in scene.failures())
