"""Five nodes in virtual time, for the tests of membership."""

import gc

import pytest

from tests.support.simulation.membership import seeded_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.runtime.tuning import COLLECT_AFTER


@pytest.fixture(autouse=True)
def rare_collections():
    """Collect garbage as rarely as a real node does."""
    before = gc.get_threshold()
    gc.set_threshold(COLLECT_AFTER)
    yield
    gc.set_threshold(*before)


@pytest.fixture
def cluster() -> Simulation:
    return seeded_cluster()
