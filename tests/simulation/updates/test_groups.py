"""The core's rules for the groups of an atomic database, on whole nodes."""

import pytest
from msgspec.msgpack import encode

from tests.support.simulation.cluster import start_cluster
from zephyr.chaos.sim.world.simulator import Simulation
from zephyr.protocol.keys import in_database
from zephyr.protocol.model import (
    Failure,
    Outcome,
    ReadRequest,
    UpdateRequest,
    WriteRequest,
)
from zephyr.protocol.operations.single_keys import WriteRecord
from zephyr.protocol.operations.table import OPERATION_OF
from zephyr.protocol.operations.updates import ForwardUpdate, ForwardUpdates
from zephyr.redis.blocks import BRIEF_REPLY_BYTES_MAX
from zephyr.redis.requests import replies_for, request_for
from zephyr.replication import jobs
from zephyr.replication.coordinator import NOT_FOR_GROUPS
from zephyr.replication.group_reads import GroupRead
from zephyr.ring.slots import key_slot
from zephyr.store.entry import UnpackedEntry, unpack_entry
from zephyr.store.group import cell_of, group_cells, group_entry, has_expired_keys, without_expired
from zephyr.store.record import record_version

TAG = b"{the tag}"
GROUP, UNTAGGED = in_database(16, TAG), in_database(16, b"the tag")
SLOT = key_slot(GROUP)
VALUE_MAX = 1 << 20
AHEAD_MS = 200


class Forwards(Simulation):
    """Notes the size of each reply to forwarded updates. It can hold them back, and keep writes from a node."""

    held = None
    misses_writes = None

    def __init__(self, *arguments, **settings):
        self.forwarded = []
        super().__init__(*arguments, **settings)
        self._calls = set()

    def _arrive(self, caller, effect, version):
        if effect.operation in (OPERATION_OF[ForwardUpdate], OPERATION_OF[ForwardUpdates]):
            self._calls.add((caller.host, effect.call_id))
        if (effect.node_id, effect.operation) != (self.misses_writes, OPERATION_OF[WriteRecord]):
            super()._arrive(caller, effect, version)

    def _return(self, caller, call_id, reply):
        if (caller.host, call_id) in self._calls:
            if self.held is not None:
                self.held.append((caller, call_id, reply))
                return
            self.forwarded.append(len(encode(reply[1])))
        super()._return(caller, call_id, reply)

    def let_go(self):
        held, self.held = self.held, None
        for arguments in held:
            self._return(*arguments)


def block_of(*commands):
    """Return commands in which `*` stands for the tag."""
    return [[word.replace(b"*", TAG) for word in command.encode().split()] for command in commands]


def run(cluster, node_id, *commands):
    block = block_of(*commands)
    request = request_for(GROUP, block, VALUE_MAX)
    outcome = cluster.ask(node_id, request)
    assert outcome.failure is None, outcome.detail
    return replies_for(request, block, outcome, cluster.instant(node_id).unix_ms, VALUE_MAX)


def stored(cluster):
    return [simulated.node.store.stored(SLOT, GROUP) for simulated in cluster.nodes.values()]


def owners(cluster):
    return cluster.node("n1").ring.owners(SLOT)


def with_an_expired_key(count=3):
    cluster = start_cluster(count)
    run(cluster, "n1", "set *kept 1", "set *lease 1 px 100")
    cluster.wait(0.2)
    return cluster


# --- what may change a group ------------------------------------------------------------------------------


@pytest.mark.smoke
def test_only_a_block_of_commands_changes_a_group_and_no_record_lies_beside_it():
    cluster, inner = start_cluster(1), in_database(16, TAG + b"a")
    run(cluster, "n1", "set *a 1")
    before = stored(cluster)
    for request in (
        WriteRequest(GROUP, b"v"), WriteRequest(GROUP, None), WriteRequest(GROUP, b"v", is_sloppy=True),
        UpdateRequest(GROUP, "put", value=b"v"), UpdateRequest(GROUP, "delete"), UpdateRequest(GROUP, "increment"),
        UpdateRequest(GROUP, "expire", ttl_ms=1),
        ReadRequest(inner), WriteRequest(inner, b"v"), UpdateRequest(inner, "commands", commands=block_of("incr *a")),
    ):  # fmt: skip
        assert cluster.ask("n1", request).detail == NOT_FOR_GROUPS, request
    assert (stored(cluster), cluster.node("n1").store.items) == (before, 1)


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_removal_that_finds_nothing_still_writes_the_group(has_keys):
    cluster = start_cluster(1)
    if has_keys:
        run(cluster, "n1", "set *kept 1")
    [before] = stored(cluster)
    assert run(cluster, "n1", "del *absent", "exists *kept") == [0, has_keys]
    assert record_version(stored(cluster)[0] or b"") > record_version(before or b"")


def test_a_change_of_a_group_is_in_no_journal():
    cluster = start_cluster(1)
    journal = cluster.node("n1").store.journal
    journal.open()
    before = journal.end()
    run(cluster, "n1", "set *a 1")
    assert (journal.is_open, journal.end()) == (True, before)


# --- the expiry of a key inside its group -----------------------------------------------------------------


@pytest.mark.parametrize("others", [["set *kept 1"], []], ids=["inner", "last"])
def test_a_key_that_one_read_has_missed_does_not_return_at_a_slower_clock(others):
    cluster = start_cluster(4)
    for fast in cluster.nodes:
        ends_ms = cluster.instant().unix_ms + AHEAD_MS
        run(cluster, "n1", *others, f"set *lease 1 pxat {ends_ms}")
        cluster.wait(0.01)
        cluster.clock_offsets_ms[fast] = AHEAD_MS
        seen = [run(cluster, node_id, "exists *lease")[0] for node_id in (fast, *owners(cluster))]
        assert cluster.instant().unix_ms < ends_ms
        assert seen == sorted(seen, reverse=True), fast
        assert seen[0] == 0 or fast != owners(cluster)[0], "the owner that runs the update has the fast clock"
        cluster.clock_offsets_ms[fast] = 0
        cluster.wait(2 * AHEAD_MS / 1000)


def test_a_read_without_an_expired_key_writes_nothing():
    cluster = start_cluster(1)
    run(cluster, "n1", "set *lease 1 px 60000")
    before = stored(cluster)
    assert cluster.submit("n1", ReadRequest(GROUP)).record == before[0], "a lone node answers at once"
    assert stored(cluster) == before


@pytest.mark.parametrize(("count", "quorum"), [(1, None), (3, None), (3, "1")])
def test_reads_that_drop_an_expired_key_together_each_return_the_rest(count, quorum):
    cluster = with_an_expired_key(count)
    request, block = ReadRequest(GROUP, quorum), block_of("get *kept", "get *lease")
    tickets = [cluster.submit(node_id, request) for node_id in [*cluster.nodes] * 2]
    ids = [ticket for ticket in tickets if not isinstance(ticket, Outcome)]
    assert len(set(ids)) == len(ids) == (0 if count == 1 else len(tickets)), "a lone node answers at once"
    for ticket in tickets:
        assert replies_for(request, block, cluster.finish(ticket), 0, VALUE_MAX) == [b"1", None]
    cluster.wait(0.1)
    assert [b"lease" in record for record in stored(cluster)] == [False] * count


@pytest.mark.parametrize("is_known", [False, True], ids=["owners are silent", "owners are dead"])
def test_a_read_fails_if_it_cannot_drop_an_expired_key(is_known):
    cluster = with_an_expired_key()
    if is_known:
        cluster.crash("n2")
        cluster.crash("n3")
        cluster.wait(0.1)
    else:
        cluster.split("n1")
    outcome = cluster.ask("n1", ReadRequest(GROUP, quorum="1"))
    assert (outcome.failure, outcome.record) == (Failure.UNAVAILABLE, None)
    assert "a key of the group has expired" in outcome.detail


def test_a_key_is_gone_in_the_millisecond_of_its_expiry():
    ends_ms = 1000
    cells = {name: cell_of(UnpackedEntry(b"1", b"", ends_ms + more_ms)) for name, more_ms in ((b"a", 0), (b"b", 1))}
    group = group_entry(cells)
    assert without_expired(group, ends_ms - 1) is group
    assert [*group_cells(without_expired(group, ends_ms))] == [b"b"]
    assert without_expired(group, ends_ms + 1) is None


@pytest.mark.smoke
def test_many_readers_share_one_update_whose_reply_has_no_value():
    cluster = start_cluster(3, kind=Forwards)
    run(cluster, "n1", "set *kept " + "x" * 10_000, "set *lease 1 px 100")
    cluster.wait(0.2)
    cluster.forwarded.clear()
    tickets = [cluster.submit(owners(cluster)[1], ReadRequest(GROUP)) for _ in range(50)]
    assert [b"lease" in cluster.finish(ticket).record for ticket in tickets] == [False] * 50
    assert len(cluster.forwarded) == 1
    assert max(cluster.forwarded) < BRIEF_REPLY_BYTES_MAX


@pytest.mark.smoke
def test_a_purge_also_serves_the_reads_that_are_still_asking():
    """Otherwise its write overtakes them, and each holds a copy of the group while it repairs an owner."""
    cluster = with_an_expired_key(4)
    [reader] = {*cluster.nodes} - {*owners(cluster)}
    tickets = [cluster.submit(reader, ReadRequest(GROUP)) for _ in range(20)]
    records = [cluster.finish(ticket).record for ticket in tickets]
    assert (len({*map(id, records)}), b"lease" in records[0]) == (1, False)


@pytest.mark.smoke
def test_the_version_of_a_read_belongs_to_its_value():
    """The read finds an expired key, and another update drops it first."""
    cluster = with_an_expired_key()
    first, second, _ = owners(cluster)
    ticket = cluster.submit(second, ReadRequest(GROUP, "1"))
    cluster.submit(first, request_for(GROUP, block_of("incr *kept"), VALUE_MAX))
    record = cluster.finish(ticket).record
    cluster.wait(0.1)
    assert [record] * 3 == stored(cluster)


@pytest.mark.smoke
def test_a_read_that_begins_during_a_purge_waits_for_it_and_then_reads_by_itself():
    cluster = start_cluster(3, kind=Forwards)
    reader = owners(cluster)[1]
    at_ms = cluster.instant().unix_ms + 200
    run(cluster, "n1", "set *kept 1", f"set *first 1 pxat {at_ms - 10}", f"set *second 1 pxat {at_ms + 15}")
    cluster.wait((at_ms - cluster.instant().unix_ms) / 1000)
    cluster.held = []
    early = cluster.submit(reader, ReadRequest(GROUP))
    cluster.wait(0.02)
    late = cluster.submit(reader, ReadRequest(GROUP))
    running = cluster.node(reader).coordinator.requests.running.values()
    assert [job.state for job in running if type(job) is GroupRead] == ["idle"] * 2
    cluster.wait(0.01)
    assert (b"first" in stored(cluster)[0], b"second" in stored(cluster)[0]) == (False, True)
    cluster.let_go()
    assert cluster.finish(early).failure is None
    assert b"second" not in cluster.finish(late).record
    cluster.node(reader).coordinator.check_invariants()


@pytest.mark.smoke
def test_reads_that_wait_for_a_purge_count_towards_the_limit_of_requests(monkeypatch):
    cluster = with_an_expired_key()
    cluster.split("n1")
    monkeypatch.setattr(jobs, "REQUESTS_MAX", 10)
    tickets = [cluster.submit("n1", ReadRequest(GROUP, "1")) for _ in range(11)]
    assert (cluster.has_ended(tickets[1]), cluster.finish(tickets[-1]).failure) == (False, Failure.OVERLOADED)


@pytest.mark.smoke
def test_a_reader_that_waits_for_a_shared_update_keeps_its_own_deadline():
    cluster = with_an_expired_key()
    cluster.split("n1")
    patient = cluster.submit("n1", ReadRequest(GROUP, "1", 2.0))
    hasty = cluster.submit("n1", ReadRequest(GROUP, "1", 0.05))
    cluster.wait(0.1)
    assert (cluster.has_ended(hasty), cluster.has_ended(patient)) == (True, False)
    assert "a key of the group has expired" in cluster.outcome(hasty).detail


def test_reads_succeed_while_a_key_expires_in_each_millisecond():
    cluster = start_cluster(4)
    run(cluster, "n1", "set *kept 1", *[f"set *{ttl_ms} 1 px {ttl_ms}" for ttl_ms in range(1, 500)])
    for node_id in [*cluster.nodes] * 3:
        began_ms = cluster.instant().unix_ms
        outcome = cluster.ask(node_id, ReadRequest(GROUP))
        assert outcome.failure is None, outcome.detail
        assert not has_expired_keys(unpack_entry(outcome.record), began_ms)
    assert len(group_cells(unpack_entry(outcome.record))) > 1, "keys were expiring until the end"


@pytest.mark.smoke
def test_with_a_write_quorum_of_one_a_read_finds_the_owner_that_has_dropped_the_key():
    cluster = start_cluster(3, kind=Forwards, read_quorum="1", write_quorum="1")
    run(cluster, "n1", "set *kept 1", "set *lease 1 px 100")
    cluster.wait(0.2)
    reader = cluster.misses_writes = owners(cluster)[1]
    assert b"lease" not in cluster.ask(reader, ReadRequest(GROUP)).record
