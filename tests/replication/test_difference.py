"""An update of a long record travels as a difference, from which a peer makes exactly that record or none."""

import random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.replication.one_slot import IDS, KEY, SLOT, OneSlot
from tests.support.replication.replicas import at
from zephyr.protocol.model import UpdateRequest
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.updates import AcceptDifference
from zephyr.protocol.peer import Status
from zephyr.replication.paxos.difference import RECORD_BYTES_MIN, difference_of, patched
from zephyr.store.record import HybridLogicalClock, pack_record

NOW_MS = at(1050).unix_ms
CLOCK = HybridLogicalClock("n0")
VALUE = random.Random(1).randbytes(50_000)
OLD, NEW = (pack_record(CLOCK.stamp(NOW_MS), value) for value in (VALUE, VALUE + b"more"))
EDITS = st.lists(st.tuples(st.floats(0, 1), st.integers(0, 300), st.binary(max_size=300)), max_size=40)


@given(st.integers(RECORD_BYTES_MIN, 200_000), st.sampled_from([1, 7, 1000, 200_000]), EDITS)
def test_any_edits_of_any_value_give_a_difference_that_restores_the_record_or_none(size, period, edits):
    old = value = (random.Random(period).randbytes(period) * (size // period + 1))[:size]
    for place, removed, added in edits:
        at = int(place * len(value))
        value = value[:at] + added + value[at + removed :]
    old, new = pack_record(CLOCK.stamp(NOW_MS), old), pack_record(CLOCK.stamp(NOW_MS), value)
    difference = difference_of(old, new)
    assert not difference or patched(old, difference) == new
    assert len(difference) < len(new)


@pytest.mark.parametrize(
    "value",
    [VALUE, b"head" + VALUE, VALUE[100:], VALUE[:20_000] + b"middle" + VALUE[20_010:], b"head" + VALUE[:-100]],
    ids=["an expiry", "a push", "a pop", "a change within", "a push and a trim"],
)
def test_a_small_change_has_a_short_difference(value):
    assert 0 < len(difference_of(OLD, pack_record(CLOCK.stamp(NOW_MS), value, expires_unix_ms=9000))) < 500


def test_a_new_value_has_no_difference():
    assert difference_of(OLD, pack_record(CLOCK.stamp(NOW_MS), random.Random(2).randbytes(50_000))) == b""


def with_parts(*parts):
    return msgpack.packb([*msgpack.unpackb(difference_of(OLD, NEW))[:2], parts])


@pytest.mark.parametrize(
    ("stored", "difference"),
    [
        (OLD[:-1] + b"!", difference_of(OLD, NEW)),
        (pack_record(CLOCK.stamp(NOW_MS), VALUE), difference_of(OLD, NEW)),
        (b"", difference_of(OLD, NEW)),
        (OLD, b"\xc1"),
        (OLD, with_parts(*[(0, len(OLD))] * 90)),
        (OLD, with_parts((-5, 3))),
    ],
    ids=["other bytes", "another version", "no record", "malformed", "repeated ranges", "a negative range"],
)
def test_a_peer_stores_nothing_unless_the_result_has_its_checksum(stored, difference):
    cluster = OneSlot()
    if stored:
        cluster.deliver(stored, "n1")
    assert cluster.call("n1", AcceptDifference(KEY, difference, b"", b"", b"")) == Refusal(Status.NO_BASE)
    assert (cluster["n1"].store.stored(SLOT, KEY) or b"") == stored


def bytes_sent_by_append(cluster):
    """Return the size of what each peer gets."""
    outcome = cluster.ask("n0", UpdateRequest(KEY, "commands", commands=[[b"append", KEY, b"more"]]))
    assert outcome.replies == [len(VALUE) + 4]
    assert [cluster[node_id].value for node_id in IDS] == [VALUE + b"more"] * 3
    sent = dict.fromkeys(IDS[1:], 0)
    for node_id, _, arguments in cluster.calls:
        sent[node_id] += len(msgpack.packb(arguments))
    return sent


@pytest.mark.parametrize("lack", ["evicted", "outdated"])
def test_only_a_peer_without_the_base_gets_the_whole_record(lack):
    cluster = OneSlot()
    cluster.write(VALUE[::-1], *IDS)
    cluster.write(VALUE, "n0", "n1", *["n2"] * (lack == "evicted"))
    if lack == "evicted":
        cluster["n2"].store.lose(SLOT, KEY)
    sent = bytes_sent_by_append(cluster)
    assert sent["n1"] < 1000 < len(VALUE) < sent["n2"]


def test_a_cluster_at_version_10_sends_whole_records():
    cluster = OneSlot(version=10)
    cluster.write(VALUE, *IDS)
    assert min(bytes_sent_by_append(cluster).values()) > len(VALUE)
