"""The scenario `transfers`, in which records vanish between a listing and its fetch."""

import pytest

from zephyr.chaos.sim.transfer_scenarios import TransferRun
from zephyr.replication.repair.transfer import Transfer

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.parametrize(("seed", "node_count"), [(1, 3), (1, 5), (2, 3), (4, 3)]),
]


def test_no_old_value_returns_and_no_new_one_is_lost(seed, node_count):
    vanished = TransferRun(seed, node_count).run()
    assert all(vanished.values())


def test_old_values_would_return_if_listed_versions_were_forgotten(seed, node_count, monkeypatch):
    monkeypatch.setattr(Transfer, "_remember_listed", lambda *_: None)
    with pytest.raises(AssertionError, match="overwritten value"):
        TransferRun(seed, node_count).run()
