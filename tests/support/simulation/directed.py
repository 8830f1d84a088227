"""For tests that arrange a race or a fault step by step, so that their result does not depend on the seed."""

from functools import partial

import pytest

from tests.support.simulation.cluster import node_ids, start_cluster
from zephyr.chaos.checks.history import Run
from zephyr.chaos.sim.judges.recorded import RecordedSimulation
from zephyr.protocol.events import TransactKey


def recorded_cluster(count=3, *, keys=(), evicts=False, **settings) -> RecordedSimulation:
    """Return a settled cluster whose history the checkers can judge. It has the evictions and owners of `keys`."""
    run = Run(
        "directed", tuple(node_ids(count)), replicas=3, unix_ms_at_zero=0, clock_skew_max_ms=0, request_timeout_s=2,
        settle_s=1, evicts=evicts,
    )  # fmt: skip
    return start_cluster(count, kind=partial(RecordedSimulation, run=run, keys=keys), wait_s=5, **settings)


def hold_calls(cluster, caller, is_held):
    """Keep some of a node's calls from arriving. Return a function that delivers them, and holds no further ones."""
    return _hold(cluster, "_arrive", lambda sender, call, _version: sender.host == caller and is_held(call))


def hold_ring_changes(cluster):
    """Like `hold_calls`, for the ring records that nodes send to etcd. These carry the marks of flushes."""
    return _hold(cluster, "_call_etcd", lambda _sender, call: isinstance(call, TransactKey) and call.tag == "ring")


def _hold(cluster, method, is_held):
    deliver, held, is_released = getattr(cluster, method), [], False

    def hold(*arguments):
        if not is_released and is_held(*arguments):
            held.append(arguments)
        else:
            deliver(*arguments)

    def release():
        nonlocal is_released
        is_released = True
        if not held:
            pytest.fail("there was no call to hold")  # An AssertionError would pass for the work of a mutant.
        for arguments in held:
            deliver(*arguments)

    setattr(cluster, method, hold)
    return release


def colour_of(name, verdicts):
    return next(verdict.colour for verdict in verdicts if verdict.name == name)
