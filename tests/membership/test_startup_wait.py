"""Whose packets end the wait of a node whose state file is older than a stop that etcd may have missed."""

from dataclasses import replace
from math import inf

import pytest

from tests.support.membership.fake_sources import SETTINGS, Gossip, at, ring
from zephyr.membership.startup_wait import StartupWait
from zephyr.protocol.model import Member

SAVED_UNIX_MS = 500_000


def process(node_id, started_unix_ms):
    return Member(node_id, "h:1", "h:2", "h:3", started_unix_ms)


@pytest.mark.parametrize(
    ("started_unix_ms", "state", "heard_s", "is_over"),
    [
        pytest.param(SAVED_UNIX_MS, "alive", 1.0, True, id="it has run since then"),
        pytest.param(SAVED_UNIX_MS + 1, "alive", 1.0, False, id="it has started later"),
        pytest.param(SAVED_UNIX_MS, "alive", -inf, False, id="it is only a rumour"),
        pytest.param(SAVED_UNIX_MS, "suspect", 1.0, False, id="it has fallen silent"),
    ],
)
def test_only_a_process_from_before_its_own_stop_ends_the_wait_of_a_node_with_a_file(
    started_unix_ms, state, heard_s, is_over
):
    """A later process may itself have missed the stop, in which n4 has saved."""
    gossip = Gossip("n2", "n3")
    gossip.change("n2", member=process("n2", SAVED_UNIX_MS + 1))
    gossip.change("n3", member=process("n3", started_unix_ms), state=state, heard_s=heard_s)
    wait = StartupWait(replace(SETTINGS, state_dir="state"), None, gossip)
    wait.expect_others(SAVED_UNIX_MS)
    wait.observe(ring("n1", "n2", "n3", "n4"), at(1))
    assert (wait.heard_half_s, wait.is_over) == (1, is_over)
