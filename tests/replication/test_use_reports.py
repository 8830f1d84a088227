"""The pace of use reports follows that of writes."""

import pytest

from tests.support.replication.replicas import RING_ONE, StoreNode, at, ring
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.repair import MissingKeys
from zephyr.replication.repair.retention.use_reports import CALM_SHARE, UseReports
from zephyr.version_10.unchecked import UncheckedValues


@pytest.mark.parametrize(("written_share", "pause_s"), [(0, 1.5), (CALM_SHARE, 0.15)])
def test_a_batch_waits_longer_only_while_little_is_written(written_share, pause_s):
    side = StoreNode("n1")
    side.rebalancing.ring_changed(ring("n1", "n2"), RING_ONE, at(0), None)
    reports, store = UseReports(side.transfers, side.rebalancing, UncheckedValues()), side.transfers.store
    for key in (b"first", b"second"):
        side.put(key, b"value")
    side.value(b"first")
    [call] = reports.poll({"n2"}, at(0))
    side.transfers.calls.on_answered(PeerAnswered(call.call_id, OK, MissingKeys(()).encode()), at(0))
    side.value(b"second")
    store.uses.count_written(int(written_share * store.bytes_max))
    assert [len(reports.poll({"n2"}, at(pause_s + delta_s))) for delta_s in (-0.01, 0.01)] == [0, 1]
