"""What near caches cost a cluster, and which copies stay while it changes."""

import pytest

from tests.support.simulation.messages import TappedSimulation, messaging_cluster
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import ReadRequest, TrackRequest, WriteRequest
from zephyr.protocol.peer import Operation

KEYS = [b"key/%d" % number for number in range(40)]
SETTLED_S = 5.0
"""After this time, no single gap concerns a read."""


class TrackedSimulation(TappedSimulation):
    """A cluster with one tracking client, at n1."""

    questions = 0

    def _send(self, caller, effect):
        self.questions += effect.operation == Operation.CHANGES
        super()._send(caller, effect)

    def track(self):
        self.tracker = self.node("n1").tracker
        self.reader = self.tracker.open(bool)
        return self.ask("n1", TrackRequest())

    def write(self, node_id, *keys, value=b"value"):
        assert all(self.ask(node_id, WriteRequest(key, value)).failure is None for key in keys)

    def read(self, *keys):
        for key in keys:
            request = ReadRequest(key)
            request.tracked_read = self.reader.tracked_read(is_cached=True)
            outcome = self.ask("n1", request)
            assert outcome.failure is None
            self.reader.replied(None)
        return outcome.record

    def told_after(self, duration_s):
        """Return the invalidated keys, or None for all."""
        self.wait(duration_s)
        return self.reader.take()


def warm(nodes, before=lambda _cluster: None):
    cluster = messaging_cluster(nodes, TrackedSimulation)
    before(cluster)
    cluster.write("n2", *KEYS)
    assert cluster.track().failure is None
    cluster.wait(0.5)
    cluster.read(*KEYS)
    assert cluster.told_after(SETTLED_S) == []
    return cluster


def test_without_tracking_clients_no_node_asks_or_keeps_a_journal():
    cluster = messaging_cluster(
        kind=TrackedSimulation,
    )
    cluster.write("n2", *KEYS)
    assert cluster.questions == 0
    cluster.track()
    cluster.read(*KEYS)
    cluster.tracker.close(cluster.reader)
    cluster.questions = 0
    cluster.wait(6.1)
    cluster.write("n2", *KEYS)
    cluster.wait(0.1)
    assert (cluster.questions, [item.node.ledger.in_use() for item in cluster.nodes.values()]) == (0, [{}] * 3)


@pytest.mark.nightly(but=["another dies", "another joins"])
@pytest.mark.parametrize(
    "change",
    [
        lambda cluster: cluster.crash("n3"),
        lambda cluster: cluster.leave("n3"),
        lambda cluster: cluster.pause("n3", 5.0),
        lambda cluster: cluster.start("n5"),
        lambda cluster: cluster.drain("n1", "n2"),
    ],
    ids=["another dies", "another leaves", "another pauses", "another joins", "its own is drained"],
)
def test_unchanged_copies_stay_and_changed_ones_go_while_a_node_changes(change):
    cluster = warm(4)
    change(cluster)
    for key in KEYS[:6]:
        cluster.write("n2", key)
        assert cluster.told_after(3) == [key]
    cluster.read(*KEYS[:6])
    assert cluster.told_after(1) == []


@pytest.mark.parametrize("lost", [("n2", "n3"), ("n2", "n3", "n4")])
def test_everything_goes_when_the_node_does_not_hear_as_many_members_as_a_write_needs(lost):
    cluster = warm(4)
    cluster.cut("n1", *lost)
    assert cluster.told_after(2.2) is None


def test_a_key_that_is_hot_only_in_a_near_cache_is_not_evicted():
    cluster, filler = (
        messaging_cluster(
            kind=TrackedSimulation,
        ),
        incompressible(50_000),
    )
    cluster.write("n2", b"hot", b"cold")
    cluster.track()
    cluster.wait(0.5)
    reads = 0
    for number in range(1000):
        if not number or cluster.told_after(0.02):
            assert cluster.read(b"hot") is not None
            reads += 1
        cluster.write("n2", b"filler/%d" % number, value=filler)
    assert (cluster.read(b"cold"), reads < 50) == (None, True)
