"""An owner that is busy says so, and is neither judged unfit nor hedged against. It works only for those who wait."""

import pytest

from tests.support.simulation.large_hash import FIELDS, LargeHashClient, block
from tests.support.simulation.replication import owners_of
from tests.support.simulation.updates import KEY, KeyClient, increment, passed_over
from zephyr.protocol.model import Failure, ReadRequest
from zephyr.replication.large import body_reads
from zephyr.replication.repair.restore import Restore
from zephyr.resources import scheduler, slices
from zephyr.resources.scheduler import WorkClass, Worker

anywhere = pytest.mark.parametrize("role", [pytest.param("first", marks=pytest.mark.nightly), "outsider"])
NAMES = [*FIELDS][:50]


def keep_busy(client, monkeypatch):
    monkeypatch.setattr(scheduler, "REST_S", 0.02)
    Worker(client.cluster.node(client.first).context.scheduler, WorkClass.BODIES, lambda _now: False).wake()


def keep_restoring(client, monkeypatch):
    """Only its answers claim that, because it has no state file to check."""
    node, is_loading = client.cluster.node(client.first), Restore.is_loading
    serve = node.serve_peer

    def serve_while_restoring(*call):
        monkeypatch.setattr(Restore, "is_loading", True)
        answer = serve(*call)
        monkeypatch.setattr(Restore, "is_loading", is_loading)
        return answer

    monkeypatch.setattr(node, "serve_peer", serve_while_restoring)


def take_long_turns(client):
    """A round at the first owner now takes longer than a probe may, but not as long as a request."""
    cluster = client.cluster
    for _ in range(10):
        cluster.pause(client.first, 0.55)
        cluster.submit(client.outsider, increment())
        cluster.wait(0.5501)


@pytest.mark.parametrize("occupy", [keep_busy, keep_restoring])
def test_a_busy_owner_is_not_passed_over_for_a_probe_without_an_answer(monkeypatch, occupy):
    client = KeyClient()
    occupy(client, monkeypatch)
    take_long_turns(client)
    assert passed_over(client) == []


def test_an_idle_owner_with_such_turns_is_passed_over():
    client = KeyClient()
    take_long_turns(client)
    assert "no answer" in passed_over(client)[0]


def test_a_busy_owner_that_reaches_no_replica_is_passed_over(monkeypatch):
    client = KeyClient()
    cluster = client.cluster
    keep_busy(client, monkeypatch)
    monkeypatch.setattr(cluster.node(client.first).coordinator.context.batches, "send", lambda _now: None)
    cluster.submit(client.outsider, increment())
    cluster.wait(6)
    assert client.unfit() == [client.first]


class BurstClient(LargeHashClient):
    """Each read takes many slices, and each turn takes 40 ms."""

    def __init__(self, monkeypatch, role="outsider", count=40):
        super().__init__()
        monkeypatch.setattr(slices, "SLICE_WORK", 100_000)
        monkeypatch.setattr(scheduler, "REST_S", 0.02)
        self.coordinator = getattr(self, role)
        self.results = [self.cluster.submit(self.coordinator, block([b"hmget", KEY, *NAMES])) for _ in range(count)]
        self.cluster.wait(0.5)

    def working(self):
        return [
            owner for owner in owners_of(self.cluster, KEY) if self.cluster.node(owner).context.scheduler.task_count
        ]

    def open_count(self):
        return sum(result not in self.cluster.outcomes for result in self.results)

    def failures(self):
        for _ in range(60):
            self.cluster.wait(0.5 if self.open_count() else 0)
        outcomes = [*map(self.cluster.outcome, self.results)]
        assert all(item.failure or item.replies == [[FIELDS[name] for name in NAMES]] for item in outcomes)
        return {(item.failure, item.detail) for item in outcomes if item.failure}

    def abandon(self, results, *, is_certain):
        for _, request_id in results:
            self.cluster.node(self.coordinator).abandon(request_id, self.cluster.instant(), is_certain=is_certain)
        self.cluster.submit(self.coordinator, ReadRequest(b"other"))  # It ends the turn.
        self.cluster.wait(0.3)


@anywhere
def test_a_burst_of_long_reads_runs_at_one_owner_and_outlasts_the_timeout(monkeypatch, role):
    client = BurstClient(monkeypatch, role)
    assert len(client.working()) == 1
    client.cluster.wait(2.5)
    assert len(client.working()) == 1
    assert client.run(client.coordinator, [b"hget", KEY, b"field-1"]) == [FIELDS[b"field-1"]]
    assert client.failures() == set()


@anywhere
def test_reads_that_wait_too_long_are_overloaded_and_their_work_ends(monkeypatch, role):
    monkeypatch.setattr(body_reads, "QUEUED_EXTRA_S", 0.5)
    client = BurstClient(monkeypatch, role)
    busy = client.working()[0]
    client.cluster.wait(2.4)
    assert (client.open_count(), client.working()) == (0, [])
    assert client.failures() == {
        (Failure.OVERLOADED, f"{busy} is too busy with long commands to run this read in time")
    }


@anywhere
def test_the_work_of_abandoned_reads_ends_and_the_others_go_on(monkeypatch, role):
    client = BurstClient(monkeypatch, role)
    client.abandon(client.results[:-1], is_certain=True)
    client.cluster.wait(0.7)
    assert client.working() == []
    assert client.cluster.outcome(client.results[-1]).failure is None


def test_a_client_that_may_have_gone_gets_no_more_than_the_timeout(monkeypatch):
    client = BurstClient(monkeypatch)
    client.abandon(client.results, is_certain=False)
    client.cluster.wait(1.3)
    assert client.working()
    client.abandon(client.results, is_certain=False)
    assert (client.open_count(), client.working()) == (0, [])


def test_an_owner_drops_the_reads_of_a_coordinator_that_has_died(monkeypatch):
    client = BurstClient(monkeypatch)
    client.cluster.crash(client.outsider)
    client.cluster.wait(2.3)
    assert client.working() == []


def test_reads_move_on_from_a_busy_owner_that_falls_silent(monkeypatch):
    client = BurstClient(monkeypatch, count=20)
    [busy] = client.working()
    client.cluster.pause(busy, 1.5)
    client.cluster.wait(1.8)
    assert client.working()
    assert busy not in client.working()
    assert client.failures() == set()
