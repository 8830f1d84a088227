"""A client whose commands on a large hash take many slices."""

from tests.support.simulation.large_hash import LargeHashClient, block
from zephyr.replication.paxos.evaluation import SHORT_TURNS_MAX
from zephyr.resources import scheduler, slices
from zephyr.resources.scheduler import WorkClass
from zephyr.updates.updater import Evaluation

MORE = {b"more-%d" % number: b"value" for number in range(300)}
SLICE_WORK = 100_000


class SlicedHashClient(LargeHashClient):
    """Each slice is short, and takes a time that the test chooses. Replicas apply a step at once."""

    def __init__(self, monkeypatch, slice_s=0.002, **changes):
        super().__init__(**changes)
        self.slices = 0
        advance = Evaluation.advance

        def counted(decision):
            self.slices += 1
            with monkeypatch.context() as patch:
                patch.setattr(slices, "SLICE_WORK", SLICE_WORK)
                advance(decision)

        monkeypatch.setattr(Evaluation, "advance", counted)
        monkeypatch.setattr(scheduler, "REST_S", slice_s / 2)

    def share(self, node_id, kind=WorkClass.LONG_UPDATES):
        return self.cluster.node(node_id).coordinator.scheduler.shares[kind]

    def version(self):
        return self.cluster.node(self.first).coordinator.replica.version

    def begin_long(self, node_id, *commands):
        """Return when the first owner is in the middle of the commands."""
        result = self.cluster.submit(node_id, block(*commands))
        self.cluster.until(lambda: self.share(self.first).slice_count >= 3 * SHORT_TURNS_MAX + 3)
        assert self.share(self.first).tasks
        return result

    def end_of(self, result):
        self.cluster.until(lambda: self.cluster.has_ended(result), 50, poll_s=0.05)
        outcome = self.cluster.outcome(result)
        return outcome.failure or outcome.replies
