"""An owner that is busy says so, and is neither judged unfit nor hedged against."""

import pytest
from test_update_rounds import Scene, increment, passed_over

from zephyr.replication.repair.restore import Restore
from zephyr.store import _scheduler
from zephyr.store._scheduler import Kind, Worker

pytestmark = pytest.mark.slow


def keep_busy(scene, monkeypatch):
    monkeypatch.setattr(_scheduler, "REST_S", 0.02)
    Worker(scene.node(scene.first).store.scheduler, Kind.BODIES, lambda _now: False).wake()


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
