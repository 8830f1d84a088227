"""The scenario `transfers`, in which records vanish between a listing and its fetch."""

import pytest

from zephyr.chaos.sim.scenarios import transfer_scenarios
from zephyr.chaos.sim.scenarios.transfer_scenarios import TransferRun
from zephyr.replication.repair.transfer import Transfer


@pytest.mark.nightly
@pytest.mark.parametrize(("seed", "node_count"), [(1, 3), (1, 5), (2, 3), (4, 3)])
def test_no_old_value_returns_and_no_new_one_is_lost(seed, node_count):
    vanished = TransferRun(seed, node_count).run()
    assert all(vanished.values())


class StaleSourceFirst(TransferRun):
    """One episode, whose restarted node has the old values before it reaches the source of the new ones."""

    def __init__(self):
        super().__init__(1, 3)
        self._current = ()

    def run(self):
        self.heal()
        self._play([b"%d" % number for number in range(20)], is_replaced=False)

    def _overwrite(self, writer, keys, copying_in_s):
        super()._overwrite(writer, keys, copying_in_s)
        self._current = {*self.ids} - {writer, *self.simulation.tcp_stalled}

    def start_all(self):
        self.simulation.tcp_stalled = dict.fromkeys(self._current, True)
        super().start_all()
        self.simulation.wait(2)
        self.simulation.tcp_stalled.clear()


def test_old_values_would_return_if_listed_versions_were_forgotten(monkeypatch):
    monkeypatch.setattr(transfer_scenarios, "REMOVED_SHARE", 1.0)
    StaleSourceFirst().run()
    monkeypatch.setattr(Transfer, "_remember_listed", lambda *_: None)
    with pytest.raises(AssertionError, match="overwritten value"):
        StaleSourceFirst().run()
