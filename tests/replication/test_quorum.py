"""The machines of one read and one write: every order of replies is an input."""

from hypothesis import given
from hypothesis import strategies as st

from zephyr.protocol.model import Failure
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.reads import NO_VERSION, Read
from zephyr.replication.requests import UNANSWERED
from zephyr.replication.updates import UpdateWrite
from zephyr.replication.writes import RESTAMPS_MAX, Change, Write
from zephyr.store.record import pack_record, record_version

OWNERS = ("n1", "n2", "n3")


def version(number: int) -> bytes:
    return number.to_bytes(8, "big") + bytes(8)


def record(number: int) -> bytes:
    return pack_record(version(number), b"value-%d" % number)


def test_a_read_asks_as_many_owners_as_it_needs_and_no_more():
    read = Read(OWNERS, 2)
    assert read.calls() == [("n1", Operation.READ), ("n2", Operation.DIGEST)]
    assert read.calls() == []


def test_a_read_asks_another_owner_for_each_that_fails():
    read = Read(OWNERS, 2)
    read.calls()
    read.on_failure("n1", "n1 is silent")
    assert read.calls() == [("n3", Operation.READ)], "the record is still to be had"
    read.on_found("n2", NO_VERSION)
    assert (read.calls(), read.outcome) == ([], None)
    read.on_found("n3", record(1))
    assert read.calls() == [("n2", Operation.REPAIR)]
    assert (read.calls(), read.outcome) == ([], None)
    read.on_repaired("n2")
    assert read.calls() == []
    assert read.outcome.failure is None
    assert read.outcome.record == record(1)
    assert (read.outcome.answered, read.outcome.asked) == (2, 3)


def test_a_read_does_not_depend_on_the_owner_that_it_repairs():
    read = Read(OWNERS, 2)
    read.calls()
    read.on_found("n1", record(2))
    read.on_found("n2", version(1))
    assert read.calls() == [("n2", Operation.REPAIR)]
    assert read.calls() == [("n3", Operation.DIGEST)]
    read.on_found("n3", version(2))
    assert read.calls() == []
    assert read.outcome.record == record(2)
    read.on_repaired("n2")
    assert read.calls() == []


def test_a_mark_above_what_all_have_makes_it_a_miss():
    read = Read(OWNERS, 2)
    read.calls()
    read.on_found("n1", record(1))
    read.on_found("n2", version(1), version(2))
    assert read.calls() == []
    assert read.outcome.record is None
    assert read.background == [(node_id, Operation.DROP, version(2)) for node_id in ("n1", "n2")]


def test_an_owner_that_received_an_older_record_does_not_count_for_a_newer_one_that_came_meanwhile():
    read = Read(OWNERS, 2)
    read.calls()
    read.hedge()
    read.on_found("n2", NO_VERSION)
    assert read.calls() == [("n3", Operation.READ)]
    read.on_found("n3", record(1))
    assert read.calls() == [("n2", Operation.REPAIR)]
    read.on_found("n1", record(2))
    read.on_repaired("n2")
    assert read.calls() == [("n2", Operation.REPAIR), ("n3", Operation.REPAIR)]


def test_a_read_that_runs_out_of_owners_says_why():
    read = Read(OWNERS, 2)
    read.calls()
    for node_id in OWNERS:
        read.on_failure(node_id, f"{node_id} is silent")
        read.calls()
    assert read.outcome.failure is Failure.UNAVAILABLE
    assert "n3 is silent" in read.outcome.detail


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
    read = Read(OWNERS, need)
    calls: list[tuple[str, Operation]] = []
    heard: dict[str, int] = {}
    while True:
        calls += read.calls()
        if not calls or read.outcome is not None:
            break
        node_id, operation = calls.pop(rng.randrange(len(calls)))
        number, mark, is_in_sync = state[node_id]
        if read.is_choice_left and rng.random() < 0.2:
            read.hedge()
        if rng.random() < lossy:
            read.on_failure(node_id, f"{node_id} is silent")
            heard.pop(node_id, None)
        elif operation is Operation.REPAIR:
            repaired = int.from_bytes(record_version(read.best)[:8], "big")
            if repaired > max(number, mark):
                state[node_id] = [repaired, 0, is_in_sync]
            read.on_repaired(node_id)
            heard[node_id] = repaired
        else:
            entry = record(number) if operation is Operation.READ else version(number)
            read.on_found(node_id, entry if number else NO_VERSION, version(mark), is_in_sync=is_in_sync)
            heard[node_id] = number
    outcome = read.outcome
    assert outcome is not None
    if outcome.failure is not None:
        assert outcome.failure is Failure.UNAVAILABLE
        return
    level = [node_id for node_id in heard if state[node_id][2]]
    assert len(level) >= need
    marks = [held[OWNERS.index(node_id)][1] for node_id in level if not held[OWNERS.index(node_id)][0]]
    newest = max(heard.values())
    if newest and newest >= max(marks, default=0):
        assert outcome.record == record(newest)
    else:
        assert outcome.record is None
    if need > 1 and outcome.record is not None:
        taken = [node_id for node_id in level if max(state[node_id][:2]) >= newest]
        assert len(taken) >= need, "a later quorum read is not older"


def write_to(owners: tuple[str, ...], need: int, *others: object, kind: type[Write] = Write) -> Write:
    write = kind(Change(b"value", b"", 0))
    write.use(owners, need, *others)
    return write


def test_a_write_is_done_at_its_quorum():
    write = write_to(OWNERS, 2)
    assert write.begin(version(5)) == [*OWNERS]
    write.on_reply("n1", applied=True, existed=False, newest=version(5))
    assert write.outcome() is None
    write.on_reply("n2", applied=True, existed=True, newest=version(5))
    outcome = write.outcome()
    assert outcome.failure is None
    assert outcome.existed
    assert outcome.version == version(5)


def test_a_write_that_nobody_can_have_applied_is_unavailable_and_otherwise_unknown():
    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.on_failure("n1", Status.UNCONFIRMED, "refused")
    write.on_failure("n2", Status.UNCONFIRMED, "refused")
    assert write.outcome().failure is Failure.UNKNOWN, "the third owner may still apply it"
    write.on_failure("n3", Status.UNCONFIRMED, "refused")
    assert write.outcome().failure is Failure.UNAVAILABLE

    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.on_failure("n1", Status.UNCONFIRMED, "refused")
    write.on_failure("n2", UNANSWERED, "connection lost")
    write.on_failure("n3", Status.UNCONFIRMED, "refused")
    assert write.outcome().failure is Failure.UNKNOWN


def test_owners_that_missed_a_write_are_named_once_and_those_that_refused_it_are_not():
    write = write_to(OWNERS, 1)
    write.begin(version(5))
    write.on_reply("n1", applied=True, existed=False, newest=version(5))
    write.on_failure("n2", UNANSWERED, "connection lost")
    write.on_failure("n3", Status.UNCONFIRMED, "refused")
    assert write.missed == ["n2", "n3"]
    write = write_to(OWNERS, 1)
    write.begin(version(5))
    write.on_failure("n2", Status.TOO_LARGE, "too large")
    assert write.missed == []


def test_an_update_that_an_owner_refuses_waits_for_no_other_owner():
    write = write_to(OWNERS, 2, kind=UpdateWrite)
    write.begin(version(5))
    write.on_reply("n2", applied=False, existed=True, newest=version(9))
    assert write.overtaken() is None
    assert write.outcome().failure is Failure.CONFLICT


def test_an_update_succeeds_if_the_refusal_comes_late_and_that_owner_gets_a_hint():
    write = write_to(OWNERS, 2, kind=UpdateWrite)
    write.begin(version(5))
    write.on_reply("n1", applied=True, existed=False, newest=version(5))
    write.on_reply("n3", applied=True, existed=False, newest=version(5))
    write.on_reply("n2", applied=False, existed=False, newest=version(9))
    assert (write.outcome().failure, write.outcome().answered, write.outcome().hinted) == (None, 2, ("n2",))


def test_a_write_overtaken_by_a_newer_version_is_to_be_stamped_above_it():
    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.on_reply("n1", applied=False, existed=True, newest=version(9))
    assert write.overtaken() == version(9)
    assert write.begin(version(10)) == [*OWNERS]
    write.on_reply("n1", applied=True, existed=True, newest=version(10))
    write.on_reply("n2", applied=True, existed=True, newest=version(10))
    assert write.outcome().version == version(10)


def test_a_write_that_most_owners_have_applied_is_not_put_above_a_later_deletion():
    write = write_to(OWNERS, 3)
    write.begin(version(5))
    write.on_reply("n1", applied=True, existed=True, newest=version(5))
    write.on_reply("n2", applied=True, existed=True, newest=version(5))
    write.on_reply("n3", applied=False, existed=True, newest=version(9))
    assert write.overtaken() is None
    assert (write.outcome().failure, write.outcome().version) == (None, version(5))
    assert write.missed == ["n3"], "it may have refused only because of a promise, and lack the record"


def test_a_write_gives_up_racing_after_a_bounded_number_of_stamps():
    write = write_to(OWNERS, 1)
    for number in range(RESTAMPS_MAX):
        write.begin(version(number))
        write.on_reply("n1", applied=False, existed=True, newest=version(100 + number))
        assert write.overtaken() is not None
    write.begin(version(50))
    write.on_reply("n1", applied=False, existed=True, newest=version(200))
    assert write.overtaken() is None
    assert write.outcome().failure is None


@given(st.integers(1, 3), st.lists(st.sampled_from(["ack", "lost", "refused"]), min_size=3, max_size=3))
def test_a_write_succeeds_exactly_when_its_quorum_acknowledged(need: int, replies: list[str]):
    write = write_to(OWNERS, need)
    write.begin(version(5))
    for node_id, reply in zip(OWNERS, replies, strict=True):
        if reply == "ack":
            write.on_reply(node_id, applied=True, existed=False, newest=version(5))
        else:
            write.on_failure(node_id, UNANSWERED if reply == "lost" else Status.UNCONFIRMED, reply)
    outcome = write.outcome()
    if replies.count("ack") >= need:
        assert outcome.failure is None
    elif replies.count("refused") == len(replies):
        assert outcome.failure is Failure.UNAVAILABLE
    else:
        assert outcome.failure is Failure.UNKNOWN


groups = st.lists(st.sampled_from(["n1", "n2", "n3", "n4", "n5"]), min_size=1, max_size=3, unique=True).map(tuple)


@given(groups, groups, st.data())
def test_a_write_needs_the_quorum_of_each_group(first, second, data):
    need, second_need = data.draw(st.integers(1, len(first))), data.draw(st.integers(1, len(second)))
    write = write_to(first, need, (second, second_need))
    owners = write.begin(version(5))
    assert sorted(owners) == sorted({*first, *second}), "each owner is asked once"
    replies = {node_id: data.draw(st.sampled_from(["ack", "lost", "refused"])) for node_id in owners}
    taken, silent = set[str](), {*owners}
    for node_id in [*data.draw(st.permutations(owners)), ""]:
        outcome = write.outcome()
        groups = (first, need), (second, second_need)
        if all(len(taken.intersection(group)) >= count for group, count in groups):
            assert outcome.failure is None
        elif all(len((taken | silent).intersection(group)) >= count for group, count in groups):
            assert outcome is None
        else:
            is_nowhere = not taken and not silent and "lost" not in replies.values()
            assert outcome.failure is (Failure.UNAVAILABLE if is_nowhere else Failure.UNKNOWN)
        if not node_id:
            break
        silent.remove(node_id)
        if replies[node_id] == "ack":
            taken.add(node_id)
            write.on_reply(node_id, applied=True, existed=False, newest=version(5))
        else:
            write.on_failure(node_id, UNANSWERED if replies[node_id] == "lost" else Status.UNCONFIRMED, "refused")


def test_a_write_that_one_group_has_is_unknown_at_its_deadline():
    write = write_to(("n1", "n2"), 2, (("n3", "n4"), 2))
    write.begin(version(5))
    assert write.timed_out().failure is Failure.UNKNOWN
    for node_id in ("n1", "n2"):
        write.on_reply(node_id, applied=True, existed=False, newest=version(5))
    assert write.outcome() is None
    assert write.timed_out().failure is Failure.UNKNOWN
    assert "2 acknowledgements needed while the ring changes" in write.timed_out().detail


def test_a_value_copied_to_a_new_owner_between_rounds_does_not_count_as_having_existed():
    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.on_reply("n1", applied=True, existed=False, newest=version(5))
    write.use(("n1", "n8", "n9"), 2)
    assert write.begin(version(5)) == ["n8", "n9"]
    write.on_reply("n8", applied=True, existed=True, newest=version(5))
    write.on_reply("n9", applied=True, existed=True, newest=version(5))
    assert not write.outcome().existed


def test_a_value_that_an_earlier_round_wrote_does_not_count_as_having_existed():
    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.on_reply("n1", applied=True, existed=False, newest=version(5))
    write.use(("n1", "n2", "n4"), 2)
    assert write.begin(version(5)) == ["n2", "n4"]
    write.on_reply("n2", applied=True, existed=True, newest=version(5))
    assert not write.outcome().existed


def test_a_new_owner_decides_whether_a_key_existed_if_no_earlier_round_found_out():
    write = write_to(OWNERS, 2)
    write.begin(version(5))
    write.use(("n1", "n2", "n4"), 2)
    write.begin(version(5))
    write.on_reply("n4", applied=True, existed=True, newest=version(5))
    write.on_reply("n1", applied=True, existed=True, newest=version(5))
    assert write.outcome().existed
