"""Owners close for old writes, and yet no write fails: neither a late one, nor one after a clock was corrected."""

import pytest

from tests.support.simulation.cluster import start_cluster
from tests.support.simulation.directed import hold_calls
from tests.support.simulation.forgetting import (
    KEPT,
    delete_and_forget,
    forgetful_cluster,
    found,
    until_settled,
    write,
)
from zephyr.protocol.model import ReadRequest, WriteRequest
from zephyr.protocol.peer import Operation
from zephyr.store.record import record_value, version_after

HOUR_MS = 3_600_000


def closed(cluster, node_id):
    return cluster.node(node_id).store.watermarks.closed


def value_of(cluster, key):
    return record_value(cluster.ask("n2", ReadRequest(key, "all")).record)


@pytest.mark.parametrize("count", [1, 3])
def test_a_cluster_accepts_writes_as_soon_as_its_clocks_are_no_longer_an_hour_ahead(count):
    cluster = start_cluster(0, memory=128 << 10)
    cluster.poll_s, hosts = 0.02, ["n1", "n2", "n3"][:count]
    cluster.clock_offsets_ms = dict.fromkeys(hosts, HOUR_MS)
    cluster.start_nodes(*hosts)
    until_settled(cluster)
    delete_and_forget(cluster, KEPT, by="n1")
    cluster.wait(5)
    cluster.clock_offsets_ms = {}
    now = version_after(cluster.instant().unix_ms)
    assert all(cluster.node(host).store.watermarks.highest > now for host in hosts)
    write(cluster, KEPT, by="n1", quorum="all")
    assert found(cluster, KEPT) == KEPT


def test_a_node_that_has_started_an_hour_ahead_takes_part_once_its_clock_is_corrected():
    cluster = forgetful_cluster()
    cluster.clock_offsets_ms["n3"] = HOUR_MS
    cluster.restart("n3")
    cluster.wait(5)
    cluster.clock_offsets_ms["n3"] = 0
    until_settled(cluster)
    assert found(cluster, KEPT, "n3") == KEPT
    for node_id in cluster.hosts:
        write(cluster, KEPT, by=node_id, quorum="all")


def with_writes_behind_the_closed_version(keys):
    """Return the cluster, the tickets of writes through n1, and a function that lets them reach the other owners."""
    cluster = forgetful_cluster()
    delete_and_forget(cluster, by="n1")  # Owners that forget quickly close after a second.
    release = hold_calls(cluster, "n1", lambda call: call.operation in (Operation.WRITE, Operation.MANY))
    tickets = [cluster.submit("n1", WriteRequest(key, b"late", timeout_s=60.0)) for key in keys]
    stamped = version_after(cluster.instant().unix_ms)
    cluster.until(lambda: min(closed(cluster, "n2"), closed(cluster, "n3")) > stamped)
    assert not any(map(cluster.has_ended, tickets))
    return cluster, tickets, release


def test_a_write_that_arrives_after_the_owners_have_closed_succeeds():
    keys = [KEPT[0], b"new key"]
    cluster, tickets, release = with_writes_behind_the_closed_version(keys)
    release()
    assert [cluster.finish(ticket).failure for ticket in tickets] == [None, None]
    assert [value_of(cluster, key) for key in keys] == [b"late", b"late"]


@pytest.mark.smoke
def test_a_late_write_that_was_read_does_not_undo_a_later_one():
    cluster, [ticket], release = with_writes_behind_the_closed_version(KEPT[:1])
    assert value_of(cluster, KEPT[0]) == b"late"
    assert cluster.ask("n2", WriteRequest(KEPT[0], b"later")).failure is None
    release()
    assert cluster.finish(ticket).failure is None
    assert value_of(cluster, KEPT[0]) == b"later"
