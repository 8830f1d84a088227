"""One read and one write, from a node that owns nothing: every order of replies is an input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.replication.replicas import RING_ONE, RING_TWO, UNIX_MS, at, build, sends, without_pings
from zephyr.protocol.model import UNANSWERED, Failure, ReadRequest, WriteRequest
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.miss_causes import OwnerCopy
from zephyr.replication.paxos.phases import Accept, Prepare
from zephyr.replication.peer_health import HEDGE_DELAY_UNKNOWN_S
from zephyr.replication.plain_writes import PlainWrite
from zephyr.replication.reads import NO_VERSION, QuorumRead
from zephyr.replication.write_states import RESTAMPS_MAX
from zephyr.store.record import VERSION_ZERO, HybridLogicalClock, ballot_above, pack_record, version_after

OWNERS = ("a", "b", "c")
READ, DIGEST, REPAIR, WRITE = Operation.READ, Operation.DIGEST, Operation.REPAIR, Operation.WRITE
DEADLINE_S = 2.0


def version(number: int) -> bytes:
    return number.to_bytes(8, "big") + bytes(8)


def record(number: int) -> bytes:
    return pack_record(version(number), b"value-%d" % number)


class Owners:
    """A ring in which all slots have the same owners."""

    def __init__(self, owners):
        self.owners = lambda _slot: owners
        self.members, self.replicas, self.owners_per_slot = owners, len(owners), len(owners)


class Played:
    """One job, whose peers the test plays."""

    def __init__(self, kind, request, first=OWNERS, second=None, unreachable=(), **fields):
        self.coordinator, self.now, self.open = build(), at(0), {}
        self.coordinator.use(Owners(first), RING_ONE, second and Owners(second))
        self.coordinator.routes.placements.set_unreachable(frozenset(unreachable))
        part = self.coordinator.updates if kind is PlainWrite else self.coordinator.context
        self.job = kind(part, request, 0, DEADLINE_S, **fields)
        self.job.start(self.now)
        self.first_calls = self._note(self.coordinator.end_turn(self.now))

    @property
    def outcome(self):
        return self.job.outcome

    def _note(self, effects):
        if isinstance(self.job, Accept):  # It has no round here, which the proposer would miss.
            self.coordinator.requests.check_invariants()
            assert self.outcome is None or not self.coordinator.context.abstentions.ballots
        else:
            self.coordinator.check_invariants()
        calls = sends(without_pings(effects))
        self.open |= {call.node_id: call for call in calls}
        return [(call.node_id, call.operation) for call in calls]

    def answer(self, node_id, status, *payload):
        """Answer a node's last call, and return the calls that follow."""
        return self._note(self.coordinator.replied(self.open.pop(node_id).call_id, status, payload, self.now))

    def found(self, node_id, entry, mark=NO_VERSION, *, is_in_sync=True):
        return self.answer(node_id, Status.OK, entry, is_in_sync, mark or VERSION_ZERO)

    def repaired(self, node_id):
        return self.answer(node_id, Status.OK, True)

    def applied(self, node_id, *, existed=False):
        return self.answer(node_id, Status.OK, True, existed, self.job.version, UNIX_MS)

    def overtaken(self, node_id, by_ms=100):
        return self.answer(node_id, Status.OK, False, True, version_after(UNIX_MS + by_ms), UNIX_MS)

    def lost(self, node_id):
        return self.answer(node_id, UNANSWERED, "connection lost")

    def refused(self, node_id):
        return self.answer(node_id, Status.UNREACHABLE)

    def wait_until(self, second):
        self.now = at(second)
        return self._note(self.coordinator.poll(self.now))

    def change_ring(self, owners, told_by):
        self.coordinator.use(Owners(owners), RING_TWO)
        return [node_id for node_id, _ in self.answer(told_by, Status.OTHER_RING, RING_TWO)]


def read_of(need: int) -> Played:
    return Played(QuorumRead, ReadRequest(b"key", str(need)))


def accept(context, request, slot, deadline_s, record):
    read = Prepare(context, ReadRequest(request.key), slot, deadline_s, ballot=record[:16])
    read.copies = {owner: OwnerCopy(NO_VERSION, NO_VERSION, True) for owner in OWNERS}  # All of them have promised.
    return Accept(read, request, lambda *_: None, record, None)


def write_to(need: int, *groups, **fields) -> Played:
    return Played(accept if fields else PlainWrite, WriteRequest(b"key", b"value", quorum=str(need)), *groups, **fields)


@pytest.mark.parametrize(("replaced", "calls"), [(4, [("c", REPAIR), ("a", DIGEST)]), (5, [])])
def test_a_recovering_round_spreads_no_record_that_it_is_about_to_replace(replaced, calls):
    read = Played(Prepare, ReadRequest(b"key"), ballot=version(6), replaced=version(replaced))
    assert read.found("b", record(5)) + read.found("c", version(1)) == calls


def test_a_read_asks_as_many_owners_as_it_needs_and_no_more():
    read = read_of(2)
    assert read.first_calls == [("a", READ), ("b", DIGEST)]
    assert read.found("b", version(1)) == read.found("a", record(1)) == []
    assert read.outcome.record == record(1)


def test_a_read_asks_another_owner_for_each_that_fails():
    read = read_of(2)
    assert read.lost("a") == [("c", READ)], "the record is still to be had"
    assert read.found("b", NO_VERSION) == []
    assert (read.found("c", record(1)), read.outcome) == ([("b", REPAIR)], None)
    assert read.repaired("b") == []
    assert (read.outcome.record, read.outcome.answered, read.outcome.asked) == (record(1), 2, 3)


def test_a_read_does_not_depend_on_the_owner_that_it_repairs():
    read = read_of(2)
    read.found("a", record(2))
    assert read.found("b", version(1)) == [("b", REPAIR), ("c", DIGEST)]
    read.found("c", version(2))
    assert read.outcome.record == record(2)
    assert read.repaired("b") == []


def test_the_mark_of_an_owner_with_a_value_is_no_floor():
    read = read_of(2)
    read.found("a", record(1))
    assert read.found("b", version(1), version(2)) == []
    assert read.outcome.record == record(1)


def test_an_owner_that_received_an_older_record_does_not_count_for_a_newer_one_that_came_meanwhile():
    read = read_of(2)
    assert read.wait_until(HEDGE_DELAY_UNKNOWN_S) == [("c", READ)]
    read.found("b", NO_VERSION)
    assert read.found("c", record(1)) == [("b", REPAIR)]
    assert read.found("a", record(2)) == [("c", REPAIR)]
    assert (read.repaired("b"), read.outcome) == ([("b", REPAIR)], None)


def test_a_read_that_runs_out_of_owners_says_why():
    read = read_of(2)
    for node_id in OWNERS:
        read.lost(node_id)
    assert read.outcome.failure is Failure.UNAVAILABLE
    assert "c: connection lost" in read.outcome.detail


@st.composite
def replicas(draw):
    """The state of each of three replicas: (version of its entry or 0, mark without one, whether it is in sync)."""
    held = []
    for _ in OWNERS:
        number = draw(st.integers(0, 4))
        mark = draw(st.integers(0, 4)) if not number else 0
        held.append([number, mark, draw(st.booleans())])
    return held


@given(replicas(), st.integers(1, 3), st.randoms(use_true_random=False), st.floats(0, 0.4))
def test_a_read_of_any_replicas_in_any_order_is_the_newest_that_a_quorum_knows(held, need, rng, lossy):
    """A model of three replicas answers in any order; some calls fail; one more owner may be asked on the way."""
    state = dict(zip(OWNERS, held, strict=True))
    read = read_of(need)
    heard: dict[str, int] = {}
    sent = [0]
    while read.job.state == "asking":
        if rng.random() < 0.2:
            read.wait_until(HEDGE_DELAY_UNKNOWN_S)
        node_id = rng.choice([*read.open])
        call, (number, mark, is_in_sync) = read.open[node_id], state[node_id]
        if rng.random() < lossy:
            read.lost(node_id)
            heard.pop(node_id, None)
        elif call.operation == REPAIR:
            heard[node_id] = int.from_bytes(call.arguments[1][:8], "big")
            if heard[node_id] > max(number, mark):
                state[node_id] = [heard[node_id], 0, is_in_sync]
            read.repaired(node_id)
        else:
            entry = record(number) if call.operation == READ else version(number)
            read.found(node_id, entry if number else NO_VERSION, version(mark), is_in_sync=is_in_sync)
            heard[node_id] = number
            sent.append(number if call.operation == READ else 0)
    level = [node_id for node_id in heard if state[node_id][2]]
    if len(level) < need:
        read.wait_until(DEADLINE_S)
        assert read.outcome.failure is Failure.UNAVAILABLE
        return
    assert read.outcome.failure is None
    marks = [held[OWNERS.index(node_id)][1] for node_id in level if not held[OWNERS.index(node_id)][0]]
    newest = max(*heard.values(), *sent)
    assert read.outcome.record == (record(newest) if newest and newest >= max(marks, default=0) else None)
    if need > 1 and read.outcome.record is not None:
        taken = [node_id for node_id in level if max(state[node_id][:2]) >= newest]
        assert len(taken) >= need, "a later quorum read is not older"


def test_a_write_is_done_at_its_quorum():
    write = write_to(2)
    assert write.first_calls == [(node_id, WRITE) for node_id in OWNERS]
    write.applied("a")
    assert write.outcome is None
    write.applied("b", existed=True)
    assert (write.outcome.failure, write.outcome.existed) == (None, True)
    assert write.outcome.version == write.open["c"].arguments[1][:16]


@pytest.mark.parametrize(("status", "hinted"), [(Status.UNCONFIRMED, ("b", "c")), (Status.TOO_LARGE, ("b",))])
def test_owners_that_missed_a_write_get_a_hint_unless_they_can_never_take_it(status, hinted):
    write = write_to(1)
    write.applied("a")
    write.lost("b")
    write.answer("c", status)
    assert write.coordinator.hints.targets_of(b"key") == hinted


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_an_update_that_one_owner_accepts_and_one_refuses_waits_for_no_other_owner(order):
    write = write_to(2, record=record(5))
    for node_id in order:
        assert write.outcome is None, "the first acknowledgement may decide the round"
        calls = write.applied("a") if node_id == "a" else write.answer("b", Status.OK, False, True, version(9), UNIX_MS)
        assert calls == []
    assert (write.outcome.failure, write.job.may_be_applied) == (Failure.CONFLICT, True)


@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_an_update_is_not_sent_again_by_another_ring(is_acknowledged):
    write = write_to(2, record=record(5))
    if is_acknowledged:
        write.applied("a")
    for node_id in ["c"] if is_acknowledged else OWNERS:
        assert write.change_ring(("a", "b", "d"), told_by=node_id) == []
    assert (write.outcome.failure, write.job.awaits_ring) == (Failure.CONFLICT, True)
    assert write.job.may_be_applied == is_acknowledged


def test_an_update_succeeds_if_the_refusal_comes_late_and_that_owner_gets_a_hint():
    write = write_to(2, record=record(5))
    write.applied("a")
    write.applied("c")
    write.answer("b", Status.OK, False, True, version(9), UNIX_MS)
    assert (write.outcome.failure, write.outcome.answered) == (None, 2)
    assert write.coordinator.hints.targets_of(b"key") == ("b",)


def test_a_write_overtaken_by_a_newer_version_is_stamped_above_it_and_ignores_answers_to_the_first_attempt():
    write = write_to(2)
    earlier = write.open["c"]
    assert write.overtaken("a") == [], "somebody may still see it at the other two"
    assert write.overtaken("b") == write.first_calls
    write.open["c"] = earlier
    write.applied("c")
    write.applied("a")
    assert write.outcome is None
    write.applied("b")
    assert write.outcome.version > version_after(UNIX_MS + 100)


@pytest.mark.parametrize(
    ("stamp", "calls"), [(HybridLogicalClock.stamp, []), (HybridLogicalClock.stamp_update, [("c", REPAIR)])]
)
def test_a_write_that_most_owners_have_applied_is_not_put_above_a_later_deletion(stamp, calls):
    """Only an update's version may be a promise, whose owner may lack the record."""
    write = write_to(3)
    first = write.job.version
    write.applied("a")
    write.applied("b")
    assert write.answer("c", Status.OK, False, True, stamp(HybridLogicalClock("c"), UNIX_MS + 100), UNIX_MS) == calls
    if calls:
        assert write.outcome is None
        write.repaired("c")
    assert (write.outcome.failure, write.outcome.version, write.outcome.hinted) == (None, first, ())


@pytest.mark.smoke
def test_the_answer_to_a_repair_counts_as_late_as_any_other_answer():
    write = write_to(3)
    write.applied("a")
    write.applied("b")
    write.answer("c", Status.OK, False, True, HybridLogicalClock("c").stamp_update(UNIX_MS + 100), UNIX_MS)
    write.now = at(DEADLINE_S)
    write.repaired("c")
    assert write.outcome.failure is None


def test_a_restarting_node_does_not_wait_for_its_own_acknowledgement():
    write = Played(PlainWrite, WriteRequest(b"key", b"value"), ("a",), ("n1",), unreachable=["n1"])
    assert write.job.state == "ring"


def test_a_write_that_no_round_can_take_gives_up_racing_after_a_bounded_number_of_stamps():
    write = Played(PlainWrite, WriteRequest(b"key", b"value", quorum="1"), unreachable=["b", "c"])
    for number in range(RESTAMPS_MAX):
        assert write.overtaken("a", by_ms=number)
    assert write.overtaken("a") == []
    assert write.outcome.failure is None


groups = st.lists(st.sampled_from("abcde"), min_size=1, max_size=3, unique=True).map(tuple)


@given(groups, st.none() | groups, st.data())
def test_a_write_needs_the_quorum_of_each_group_and_is_unknown_unless_all_refused(first, second, data):
    need = data.draw(st.integers(1, len(first)))
    write = write_to(need, first, second)
    owners = [node_id for node_id, _ in write.first_calls]
    assert sorted(owners) == sorted({*first, *(second or ())}), "each owner is asked once"

    def is_quorum(nodes):
        return all(len(nodes.intersection(group)) >= min(need, len(group)) for group in (first, second or ()))

    replies = {}
    for node_id in data.draw(st.permutations(owners)):
        assert write.outcome is None
        replies[node_id] = data.draw(st.sampled_from(["applied", "lost", "refused"]))
        getattr(write, replies[node_id])(node_id)
        taken = {node_id for node_id, reply in replies.items() if reply == "applied"}
        if is_quorum(taken):
            assert write.outcome.failure is None
            return
        if not is_quorum(taken | {*write.open}):
            break
    is_only_second = len((taken | {*write.open}).intersection(first)) >= need
    assert (write.outcome is None) is is_only_second, "the next ring may do without the new owners"
    write.wait_until(DEADLINE_S)
    is_nowhere = [*replies.values()] == ["refused"] * len(owners)
    assert write.outcome.failure is (Failure.UNAVAILABLE if is_nowhere else Failure.UNKNOWN)


def test_a_write_that_one_group_has_is_unknown_at_its_deadline():
    write = write_to(2, ("a", "b"), ("c", "d"))
    write.applied("a")
    write.applied("b")
    write.wait_until(DEADLINE_S)
    assert write.outcome.failure is Failure.UNKNOWN
    assert "2 acknowledgements needed while the ring changes" in write.outcome.detail


@pytest.mark.parametrize("others", [["x", "y"], ["b", "d"]])
def test_a_value_that_an_earlier_attempt_wrote_does_not_count_as_having_existed_nor_does_its_copy(others):
    write = write_to(2)
    write.applied("a")
    assert write.change_ring(("a", *others), told_by="c") == ["a", *others]
    write.applied(others[0], existed=True)
    assert write.outcome is None, "an acknowledgement by the last ring does not count"
    write.applied("a", existed=True)
    assert (write.outcome.failure, write.outcome.existed) == (None, False)


def test_a_new_owner_decides_whether_a_key_existed_if_no_earlier_attempt_found_out():
    write = write_to(2)
    write.change_ring(("a", "b", "d"), told_by="c")
    write.applied("d", existed=True)
    write.applied("a", existed=True)
    assert write.outcome.existed


def test_a_write_that_one_owner_has_stored_gets_no_new_version_when_the_others_have_closed():
    write = write_to(2)
    closed = ballot_above(write.job.version)
    write.applied("a")
    calls = [call for owner in "bc" for call in write.answer(owner, Status.OK, False, False, closed, UNIX_MS)]
    assert calls
    assert WRITE not in [operation for _, operation in calls], "a read may have returned it, so a round must decide"
