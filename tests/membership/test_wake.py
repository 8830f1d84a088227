"""When a node that has woken from a long pause may propose a ring record again."""

import pytest

from tests.support.membership.fake_sources import SETTINGS, Etcd, Gossip, at, ring
from zephyr.membership.ownership import LongPause
from zephyr.membership.wake import FIRST_ROUND_S, WakeWait


@pytest.mark.parametrize("has_etcd", [True, False], ids=["etcd", "gossip"])
def test_half_of_the_voters_first_listen_for_a_newer_record_unless_etcd_would_refuse_theirs(has_etcd):
    gossip, record = Gossip("n2"), ring("n1", "n2")
    wait = WakeWait(SETTINGS, Etcd(record, "n1") if has_etcd else None, gossip, gossip.progress)
    wait.on_pause(LongPause(20, at(20).unix_ms, 15), record)
    wait.observe(record, at(20))
    assert (wait.blocks_proposals, wait.announced) == (not has_etcd, None)
    assert wait.due_s == 20 + FIRST_ROUND_S
    wait.observe(record, at(wait.due_s))
    assert not wait.blocks_proposals
