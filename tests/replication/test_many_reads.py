"""A read of many keys returns what single reads return, or leaves a key to its own read."""

import pytest

from tests.support.replication.one_slot import IDS, KEY, SLOT, OneSlot
from zephyr.protocol.limits import READ_KEYS_MAX
from zephyr.protocol.model import Failure, ManyReadRequest, ReadRequest
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.single_keys import FoundKeys
from zephyr.protocol.peer import Operation
from zephyr.replication.many_reads import VALUES_BYTES_MAX
from zephyr.store.record import record_value

KEYS = [b"{slot}%d" % number for number in range(READ_KEYS_MAX)]
HOLDINGS = ("nothing", "old", "new", "evicted", "tombstone", "forgotten")


def filled(value=b"value", **settings):
    cluster = OneSlot(**settings)
    for key in KEYS[1:]:
        cluster.write(value, *IDS, key=key)
    return cluster


def values(outcome):
    """Return the value of each key, None for a miss, or an ellipsis for a key that is left undecided."""
    return [... if found is None else found.record and record_value(found.record) for found in outcome.replies]


def reading_calls(cluster):
    return [(node_id, operation) for node_id, operation, _ in cluster.calls if operation != Operation.BUSY]


@pytest.mark.parametrize(("quorum", "peer_count"), [("1", 0), (None, 1), ("all", 2)])
def test_each_peer_that_the_quorum_needs_gets_one_call(quorum, peer_count):
    cluster = filled()
    assert values(cluster.ask("n0", ManyReadRequest(KEYS, quorum))) == [None] + [b"value"] * (len(KEYS) - 1)
    assert [operation for _, operation in reading_calls(cluster)] == [Operation.READ_KEYS] * peer_count


def holding(holdings):
    """Return a cluster with a key for each triple of what the owners hold."""
    cluster = OneSlot()
    keys = [b"{slot}%d" % number for number in range(len(holdings))]
    for kind, value in {"old": b"old", "new": b"new", "forgotten": None, "tombstone": None}.items():
        record = cluster.stamp(value)
        for at, node_id in enumerate(IDS):
            for key, held in zip(keys, holdings, strict=True):
                if held[at] == kind or (held[at], kind) == ("evicted", "new"):
                    assert cluster.deliver(record, node_id, key=key)
                if (held[at], kind) == ("evicted", "tombstone"):
                    cluster[node_id].store.lose(SLOT, key)
            if kind == "forgotten" and any(held[at] == kind for held in holdings):
                cluster[node_id].forget()
    cluster.wait(10)
    return cluster, keys


@pytest.mark.parametrize("third", HOLDINGS)
@pytest.mark.parametrize("quorum", [None, "all"])
def test_whatever_the_owners_hold_a_decided_key_has_the_result_of_its_own_read(third, quorum):
    decided = 0
    for first in HOLDINGS:
        holdings = [(first, second, third) for second in HOLDINGS]
        (together, keys), (alone, _) = holding(holdings), holding(holdings)
        outcomes = together.ask("n0", ManyReadRequest(keys, quorum)).replies
        for key, held, found in zip(keys, holdings, outcomes, strict=True):
            single = alone.ask("n0", ReadRequest(key, quorum))
            if found is not None:
                decided += 1
                assert (found.failure, found.record, found.removal) == (None, single.record, single.removal), held
    assert decided or (quorum, third) == ("all", "evicted")


@pytest.mark.parametrize("reader", IDS)
def test_a_value_whose_deletion_is_forgotten_is_not_returned(reader):
    cluster = OneSlot()
    cluster.write(b"deleted", *IDS)
    cluster.wait(10)
    cluster.delete_and_forget("n1", "n2")
    assert values(cluster.ask(reader, ManyReadRequest([KEY]))) in ([None], [...])


@pytest.mark.smoke
def test_a_peer_that_hangs_is_replaced_by_one_more_call():
    cluster = filled()
    cluster.ask("n0", ManyReadRequest(KEYS))
    [(slow, _)] = reading_calls(cluster)
    cluster.hung.add(slow)
    began_s = cluster.second
    assert values(cluster.ask("n0", ManyReadRequest(KEYS)))[1:] == [b"value"] * (len(KEYS) - 1)
    assert reading_calls(cluster) == [(({"n1", "n2"} - {slow}).pop(), Operation.READ_KEYS)]
    assert cluster.second - began_s < 0.1


def test_without_any_peer_no_key_has_a_value():
    cluster = filled()
    cluster.hung.update(IDS[1:])
    outcomes = cluster.ask("n0", ManyReadRequest(KEYS)).replies
    assert {found and found.failure for found in outcomes} <= {None, Failure.UNKNOWN}
    assert not any(found and (found.record or not found.failure) for found in outcomes)


@pytest.mark.parametrize(
    "reply", [FoundKeys((), ()), FoundKeys((b"short",), (bytes(16),)), FoundKeys((b"",), (b"",))], ids=repr
)
def test_a_malformed_reply_decides_nothing(reply):
    cluster = OneSlot()
    cluster.intercept = lambda _call, _answer: (OK, reply.encode())
    assert values(cluster.ask("n0", ManyReadRequest([KEY]))) == [...]


def test_the_values_of_one_read_are_bounded():
    found = values(filled(bytes(50_000)).ask("n0", ManyReadRequest(KEYS)))
    assert {*found[1:]} == {bytes(50_000), ...}
    assert 50_000 * found.count(bytes(50_000)) <= VALUES_BYTES_MAX


def test_a_cluster_at_version_10_leaves_each_key_to_its_own_read():
    cluster = filled(version=10)
    assert values(cluster.ask("n0", ManyReadRequest(KEYS))) == [...] * len(KEYS)
    assert not cluster.calls
