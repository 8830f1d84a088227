"""The simulation's own waits and faults, and the example of CONTRIBUTING.md."""

import inspect

import pytest

from tests.support.builds import TESTS
from tests.support.simulation.cluster import start_cluster
from tests.support.simulation.replication import stored_value
from zephyr.protocol.model import WriteRequest


def test_a_replica_that_was_cut_off_gets_the_write_that_it_missed():
    cluster = start_cluster(3)
    cluster.cut("n3", "n1", "n2")
    assert cluster.ask("n1", WriteRequest(b"key", b"value")).failure is None
    cluster.wait(1)
    assert stored_value(cluster, "n3", b"key") is None
    cluster.heal()
    cluster.until(lambda: stored_value(cluster, "n3", b"key") == b"value", within_s=10)


def test_the_guide_for_contributors_shows_that_test():
    example = inspect.getsource(test_a_replica_that_was_cut_off_gets_the_write_that_it_missed)
    assert example in (TESTS.resolve().parent / "CONTRIBUTING.md").read_text()


def test_a_wait_in_vain_fails_at_its_bound_and_shows_the_log():
    cluster = start_cluster(1, wait_s=0)
    with pytest.raises(AssertionError, match=r"(?s)at second 2, .* n1 started"):
        cluster.until(lambda: False, within_s=2, poll_s=0.5)


def test_a_request_must_end_within_a_fixed_wait_which_passes_whole():
    cluster = start_cluster(2, wait_s=4)
    assert cluster.ask("n1", WriteRequest(b"key", b"value"), wait_s=1).failure is None
    assert cluster.now_s == 5
    with pytest.raises(KeyError):
        cluster.ask("n1", WriteRequest(b"key", b"value"), wait_s=0)
