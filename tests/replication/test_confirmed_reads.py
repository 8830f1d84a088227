"""A client gets a value only if enough owners confirm it."""

import pytest

from tests.support.replication.one_slot import IDS, KEY, OTHER_KEY, SLOT, OneSlot
from tests.support.replication.peers import mark_unfit
from tests.support.replication.replicas import build
from zephyr.protocol.model import Failure, InspectRequest, ReadRequest, ScanCursor, ScanRequest, UpdateRequest
from zephyr.protocol.peer import Operation
from zephyr.protocol.slot_states import IN_SYNC, SlotState, pack_states
from zephyr.replication.queries.confirmations import Confirmers, SlotsSaid
from zephyr.store.record import VERSION_ZERO, record_value, record_version, version_after

pytestmark = pytest.mark.smoke

SCAN = ScanRequest(b"", 10, ScanCursor(SLOT, b"", 1), end_slot=SLOT + 1)
COUNT = ScanRequest(b"", 10, ScanCursor(SLOT, b"", 1), is_counting=True, end_slot=SLOT + 1)
INSPECT = InspectRequest(0, (KEY,))
QUERIES = {
    "scan": (SCAN, lambda page: len(page.keys)),
    "count": (COUNT, lambda page: page.count),
    "inspection": (INSPECT, lambda found: int(found.values != (None,))),
}
"""A request, and the number of keys in its result."""
each_query = pytest.mark.parametrize(("query", "count_of"), QUERIES.values(), ids=list(QUERIES))


def with_missed_deletion(**settings):
    """Return a cluster whose n0 has missed a deletion that the others have forgotten."""
    cluster = OneSlot(**settings)
    cluster.write(b"5", *IDS)
    cluster.wait(10)
    cluster.delete_and_forget("n1", "n2")
    return cluster


def with_last_copy(*, is_verified):
    """Return a cluster whose n0 has the last copy of a value that is older than what the others have forgotten."""
    cluster = OneSlot()
    cluster.write(b"last", *IDS)
    for node_id in "n1", "n2":
        cluster[node_id].store.lose(SLOT, KEY)
    cluster.wait(100)
    if is_verified:
        cluster.compare("n0")
    for node_id in "n1", "n2":
        cluster[node_id].forget()
    return cluster


def evict_something(node):
    node.store.memory.evictions += 1


def callees(cluster):
    return {node_id for node_id, operation, _ in cluster.calls if operation != Operation.BUSY}


@pytest.mark.parametrize("pair", [("n0", "n1"), ("n1", "n0")], ids=["from the holder", "from another owner"])
def test_a_read_misses_a_value_whose_deletion_is_forgotten_and_spreads_it_nowhere(pair):
    cluster = with_missed_deletion()
    assert cluster.read(*pair) is None
    assert [cluster[node_id].value for node_id in ("n1", "n2")] == [None, None]


def test_a_value_in_doubt_is_returned_if_the_remaining_owner_holds_it():
    cluster = OneSlot()
    cluster.write(b"value", "n0", "n2")
    cluster.delete_and_forget("n1", key=OTHER_KEY)
    assert cluster.read("n0", "n1") == b"value"
    assert callees(cluster) == {"n1", "n2"}


def test_the_remaining_owner_is_asked_also_if_it_is_known_to_be_slow():
    cluster = OneSlot()
    cluster.write(b"value", "n0", "n2")
    cluster.delete_and_forget("n1", key=OTHER_KEY)
    mark_unfit(cluster["n0"].coordinator, "n2")
    assert cluster.read("n0", "n1") == b"value"


def test_a_read_asks_no_third_owner_while_two_hold_the_value():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    cluster.delete_and_forget(*IDS, key=OTHER_KEY)
    assert cluster.read("n0", "n1") == b"value"
    assert callees(cluster) == {"n1"}


def test_an_owner_that_has_forgotten_only_older_versions_confirms_and_is_repaired():
    cluster = OneSlot()
    cluster.delete_and_forget(*IDS, key=OTHER_KEY)
    cluster.write(b"value", "n0", "n2")
    cluster.silent.add("n2")
    assert cluster.read("n0", "n1") == cluster["n1"].value == b"value"


def test_a_last_copy_is_returned_and_copied_if_it_was_verified_beyond_what_is_forgotten():
    cluster = with_last_copy(is_verified=True)
    cluster["n1"].watermarks.forget(SLOT, cluster["n0"].verified)
    assert cluster.read("n0", "n1") == cluster["n1"].value == b"last"


def test_a_ghost_of_the_value_does_not_confirm_it():
    cluster = OneSlot()
    value = cluster.write(b"value", *IDS)
    cluster["n0"].store.lose(SLOT, KEY)
    deletion = cluster.delete_and_forget("n2")
    cluster["n2"].store.remember_version(SLOT, KEY, record_version(value))
    assert cluster["n2"].store.ghost(SLOT, KEY)
    assert cluster.deliver(deletion, "n0") == ["n0"]
    assert cluster.read("n1", "n2") is None


def test_a_candidate_does_not_confirm():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    cluster.restart("n1")
    cluster.delete_and_forget("n1", "n2")
    cluster.silent.add("n2")
    assert not cluster.try_check("n1")
    assert cluster["n1"].value == b"value"
    cluster.silent.clear()
    assert cluster.ask("n0", ReadRequest(KEY)).failure is Failure.UNAVAILABLE
    cluster.check("n1")
    assert cluster.read("n0", "n1") is None


def test_an_owner_that_has_restarted_empty_does_not_confirm():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    cluster.write(None, "n1", "n2")
    cluster.restart("n1")
    assert cluster.read("n0", "n1") is None


def test_what_was_verified_by_a_clock_that_is_ahead_proves_nothing():
    cluster = with_missed_deletion()
    cluster["n0"].watermarks.verified[SLOT] = version_after(cluster.now.unix_ms + 3_600_000)
    assert cluster.read("n1", "n0") is None


def test_a_read_fails_if_only_a_silent_owner_could_confirm_unless_the_cache_evicts():
    cluster = with_missed_deletion()
    cluster.silent.add("n2")
    assert cluster.ask("n0", ReadRequest(KEY)).failure is Failure.UNAVAILABLE
    evict_something(cluster["n0"])
    assert cluster.read("n0", "n1") is None


def test_a_read_of_one_replica_asks_nobody_else():
    cluster = with_missed_deletion()
    assert cluster.read("n0", quorum="1") == b"5"
    assert callees(cluster) == set()


def test_with_a_write_quorum_of_one_all_owners_must_confirm():
    cluster = OneSlot(write_quorum="1")
    cluster.write(b"value", *IDS)
    cluster.delete_and_forget("n2")
    assert cluster.read("n0", quorum="all") is None


def test_owners_that_the_ring_has_lost_count_until_the_slot_has_healed():
    cluster = with_missed_deletion()
    cluster.change(remove=["n2"])
    cluster.settle()
    assert cluster.read("n0", "n1") is None


@pytest.mark.parametrize("coordinator", IDS[:2])
def test_an_update_does_not_build_on_a_value_whose_deletion_is_forgotten(coordinator):
    cluster = with_missed_deletion()
    assert record_value(cluster.ask(coordinator, UpdateRequest(KEY, "increment", step=1)).record) == b"1"


@each_query
def test_a_query_leaves_out_a_value_whose_deletion_is_forgotten(query, count_of):
    cluster = with_missed_deletion()
    result = cluster.ask("n0", query)
    assert (result.failure, count_of(result)) == (None, 0)


@each_query
def test_a_query_fails_if_only_a_silent_owner_could_confirm_unless_the_cache_evicts(query, count_of):
    cluster = with_missed_deletion()
    cluster.silent.add("n2")
    assert cluster.ask("n0", query).failure is Failure.UNAVAILABLE
    evict_something(cluster["n0"])
    result = cluster.ask("n0", query)
    assert (result.failure, count_of(result)) == (None, 0)


@each_query
def test_a_query_finds_a_value_that_two_owners_hold(query, count_of):
    cluster = OneSlot()
    cluster.write(b"value", "n0", "n2")
    cluster.delete_and_forget(*IDS, key=OTHER_KEY)
    assert count_of(cluster.ask("n1", query)) == 1


@pytest.mark.parametrize("is_verified", [True, False], ids=["verified", "not verified"])
def test_a_scan_lists_a_last_copy_only_if_it_is_verified_beyond_what_is_forgotten(is_verified):
    cluster = with_last_copy(is_verified=is_verified)
    for node_id in "n1", "n2":
        evict_something(cluster[node_id])
        cluster[node_id].watermarks.forget(SLOT, version_after(cluster.now.unix_ms - 90_000))
    assert cluster.ask("n1", SCAN).keys == (KEY,) * is_verified


def test_a_scan_leaves_out_a_value_whose_deletion_has_become_a_ghost():
    cluster = OneSlot()
    cluster.write(b"value", *IDS)
    cluster.write(None, "n1", "n2")
    for node_id in "n1", "n2":
        cluster[node_id].store.expire(cluster.now.unix_ms + 86_400_000, 10)
        assert cluster[node_id].store.ghost(SLOT, KEY)
    assert cluster.ask("n0", SCAN).keys == ()


def test_malformed_states_in_the_reply_to_a_query_raise_nothing():
    assert SlotsSaid(b"\xc1", ()).states == {}


def slots_said(forgotten=VERSION_ZERO, newest_ghost=b""):
    state = SlotState(IN_SYNC, 3, forgotten, VERSION_ZERO, VERSION_ZERO)
    return SlotsSaid(pack_states([(state, [SLOT])]), (), newest_ghost)


def confirmers(said, **settings):
    return Confirmers(build(*IDS, **settings).context, said)


def test_a_query_doubts_values_only_if_an_owner_has_forgotten_something_or_has_a_ghost():
    replies = slots_said(), slots_said(version_after(5)), slots_said(newest_ghost=version_after(5))
    assert [confirmers({"n0": said}).may_be_unverified for said in replies] == [False, True, True]


@pytest.mark.parametrize(("others", "is_confirmed"), [(["n1"], True), (["n1", "n2"], False)], ids=["two", "all"])
def test_newer_ghosts_speak_against_a_value_only_if_all_owners_have_answered(others, is_confirmed):
    said = {"n0": slots_said()} | dict.fromkeys(others, slots_said(newest_ghost=version_after(5)))
    assert confirmers(said).confirm(SLOT, version_after(1), {"n0": version_after(1)}) is is_confirmed


@pytest.mark.parametrize("is_in_sync", [True, False], ids=["in sync", "a candidate"])
def test_a_query_that_is_not_strict_needs_one_confirmation(is_in_sync):
    said = {"n0": SlotsSaid(b"", () if is_in_sync else (SLOT,)), "n1": slots_said(version_after(5))}
    assert confirmers(said, read_quorum="1").confirm(SLOT, version_after(1), {"n0": version_after(1)}) is is_in_sync
