"""An owner acknowledges no write up to the version at which it has closed, and that fails no write."""

import pytest

from tests.support.replication.one_slot import IDS, KEY, OneSlot
from tests.support.replication.replicas import StoreNode, at
from zephyr.protocol.model import Failure, FlushMark, Instant, UpdateRequest, WriteRequest
from zephyr.protocol.operations.single_keys import RepairRecord, WriteRecord
from zephyr.replication.closing import INTERVAL_MAX_S, INTERVAL_MIN_S, LAG_MAX_S, LAG_MIN_S
from zephyr.store.record import CLOCK_DRIFT_MAX_MS, VERSION_ZERO, record_version, version_after

pytestmark = pytest.mark.smoke

NOW = at(10_000)


def ago(seconds, now=NOW):
    return version_after(now.unix_ms - round(1000 * seconds))


@pytest.fixture
def node():
    return StoreNode("n1")


@pytest.fixture
def closing(node):
    return node.transfers.closing


@pytest.mark.parametrize("is_own", [True, False], ids=["own ghost", "a peer's"])
@pytest.mark.parametrize(
    ("remembered_s", "lag_s", "interval_s"),
    [(5000, LAG_MAX_S, INTERVAL_MAX_S), (40, 20, 10), (0.5, LAG_MIN_S, INTERVAL_MIN_S)],
)
def test_the_lag_and_the_rounds_keep_ahead_of_forgetting(*, node, closing, is_own, remembered_s, lag_s, interval_s):
    version = ago(remembered_s + 0.001)
    if is_own:
        node.store.forgotten.add(version, 0)
    else:
        closing.note_forgotten(version)
    assert (closing.proposal(NOW), closing.interval_s(NOW)) == (ago(lag_s), interval_s)


def test_the_clock_of_a_check_stands_still_without_the_ownership_lease(closing):
    closing.follow_lease(0.0, NOW)
    assert closing.proposal(NOW) == version_after(0)
    end, later = at(10_005), at(10_100)
    closing.follow_lease(end.monotonic_s, NOW)
    closing.follow_lease(end.monotonic_s, end)
    assert closing.proposal(end) == closing.proposal(later) == ago(LAG_MAX_S)
    closing.follow_lease(later.monotonic_s + 1, later)
    assert closing.proposal(later) == ago(LAG_MAX_S, later)


def test_a_peer_whose_clock_is_ahead_does_not_shorten_the_lag(closing):
    closing.note_forgotten(ago(-10))
    assert closing.proposal(NOW) == ago(LAG_MAX_S)


@pytest.mark.parametrize(("beyond_ms", "lag_s"), [(0, LAG_MIN_S), (1, LAG_MAX_S)])
def test_a_peer_may_be_ahead_by_the_shortest_lag(closing, beyond_ms, lag_s):
    closing.note_forgotten(version_after(NOW.unix_ms + round(1000 * LAG_MIN_S) + beyond_ms - 1))
    assert closing.proposal(NOW) == ago(lag_s)


@pytest.mark.parametrize("is_own", [True, False], ids=["own ghost", "a peer's"])
def test_nothing_counts_as_forgotten_until_an_owner_forgets(node, closing, is_own):
    assert not closing.has_forgotten
    (node.store.watermarks.forget_everywhere if is_own else closing.note_forgotten)(ago(5))
    assert closing.has_forgotten


def test_a_clock_that_was_never_set_proposes_its_first_millisecond(closing):
    assert closing.proposal(Instant(5.0, 0)) == version_after(0)


def test_during_a_flush_the_owners_remember_only_for_the_grace_time(node, closing):
    closing._grace_s = 10
    assert closing.proposal(NOW) == ago(LAG_MAX_S)
    node.store.flush((FlushMark(b"", ago(0), NOW.unix_ms + 10_000),))
    assert closing.proposal(NOW) == ago(5)


def test_a_node_does_not_close_at_a_version_from_its_future_and_never_reopens(node, closing):
    for version in ago(30), ago(40), ago(-2 * CLOCK_DRIFT_MAX_MS / 1000):
        closing.close(version, NOW)
    assert node.store.watermarks.closed == ago(30)


def test_a_new_ring_closes_nothing_by_this_nodes_clock_alone(node, closing):
    closing.on_new_ring(NOW)
    assert node.store.watermarks.closed == VERSION_ZERO
    closing.close(ago(LAG_MAX_S), NOW)
    closing.on_new_ring(Instant(NOW.monotonic_s + 5, NOW.unix_ms + 3_600_000))
    assert node.store.watermarks.closed <= ago(LAG_MAX_S - 5.001)


def test_a_new_ring_closes_further_by_the_time_since_the_closed_version_last_rose(node, closing):
    for second in 10_000, 10_003:
        closing.close(ago(2 * LAG_MAX_S), at(second))
    closing.on_new_ring(at(10_005))
    assert node.store.watermarks.closed == ago(2 * LAG_MAX_S - 5.001)


def test_each_change_of_the_ring_closes_at_the_lag():
    cluster = OneSlot()
    old = cluster.stamp(None)
    cluster.wait(LAG_MAX_S + 1)
    recent = cluster.stamp(None)
    cluster.change(put=["n3"], remove=["n0"])
    assert (cluster.deliver(old, *IDS), cluster.deliver(recent, *IDS)) == ([], list(IDS))


def test_a_write_that_was_accepted_before_the_closing_is_acknowledged_again_until_a_new_ring_closes():
    cluster = OneSlot(["n0"])
    record = cluster.write(b"value", "n0")
    watermarks = cluster["n0"].watermarks
    watermarks.close(record_version(record))
    assert cluster.call("n0", WriteRecord(KEY, record)).applied
    watermarks.closed_by_ring = watermarks.closed
    reply = cluster.call("n0", WriteRecord(KEY, record))
    assert (reply.applied, reply.newest > record) == (False, True)


def test_nor_is_one_whose_copy_has_come_after_the_closing():
    cluster = OneSlot(["n0", "n1"])
    record = cluster.write(b"value", "n1")
    cluster["n0"].watermarks.close(record_version(record))
    assert cluster.call("n0", RepairRecord(KEY, record)).has_changed
    assert not cluster.call("n0", WriteRecord(KEY, record)).applied


@pytest.mark.parametrize("closed", [IDS, IDS[1:]], ids=["all owners", "the peers"])
@pytest.mark.parametrize(
    "request_of", [lambda: WriteRequest(KEY, b"1"), lambda: UpdateRequest(KEY, "increment", step=1)], ids=["set", "add"]
)
def test_a_refused_write_takes_effect_once_above_the_closed_version(closed, request_of):
    cluster = OneSlot()
    version = ago(-0.3, cluster.now)
    for node_id in closed:
        cluster[node_id].repair.transfers.closing.close(version, cluster.now)
    outcome = cluster.ask("n0", request_of())
    assert (outcome.failure, outcome.version > version) == (None, True)
    assert cluster.read("n1", "n2") == b"1"


@pytest.mark.parametrize("is_forgotten", [True, False], ids=["maybe deleted", "never seen"])
def test_a_round_applies_a_contested_write_anew_only_if_the_owners_would_remember_it(is_forgotten):
    cluster = OneSlot()
    sent = cluster.stamp(b"value")
    if is_forgotten:
        cluster.delete_and_forget(*IDS)
    outcome = cluster.ask("n0", UpdateRequest(KEY, "put", value=b"value", sent_version=record_version(sent)))
    expected = (Failure.UNKNOWN, None) if is_forgotten else (None, b"value")
    assert (outcome.failure, cluster.read("n0", "n1")) == expected


def test_a_node_accepts_writes_again_after_its_clock_was_set_back():
    cluster = OneSlot(["n0"])
    cluster["n0"].watermarks.close(ago(-3600, cluster.now))
    assert cluster.deliver(cluster.stamp(b"value"), "n0") == ["n0"]
