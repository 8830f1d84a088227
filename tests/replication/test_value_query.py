"""A value query asks about each value unverified once, in bounded steps, and no owner holds it up for long."""

from math import inf

import pytest

from tests.support.replication.replicas import StoreNode, at
from zephyr.config import SLOTS
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from zephyr.protocol.operations.repair import Confirmations, ConfirmValues
from zephyr.protocol.peer import Status
from zephyr.replication import pacing
from zephyr.replication.repair import value_query as query
from zephyr.replication.repair.value_query import (
    LEFT_OUT_S,
    PAGE_SLOTS_MAX,
    SLICE_STEPS,
    UnverifiedValue,
    ValueQuery,
    asked_values,
    keys_and_versions,
)
from zephyr.ring.slots import key_slot
from zephyr.store import tree
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO, version_after

PEERS = ("n2", "n3")


class Surveyor:
    """A judge that doubts all values, and notes what the value query tells it."""

    def __init__(self, keys=()):
        self.node, self.second = StoreNode("n1"), 1.0
        for key in keys:
            self.node.put(key, b"value")
        self.query = ValueQuery(self.node.store, self.node.transfers.calls, lambda _slot: PEERS, self)
        self.query.add(sorted(set(map(key_slot, keys))))
        self.seen, self.pages, self.ended, self.callees = [], [], [], []

    def is_unverified(self, _slot, key, _version):
        self.seen.append(key)
        return True

    def question(self, values, _now):
        return ConfirmValues(*keys_and_versions(values), VERSION_ZERO)

    def read(self, _node_id, payload):
        return Confirmations.decode(payload).statements

    def decide(self, values, _now):
        assert {value.slot for value in values}.isdisjoint(self.ended)
        self.pages.append({value.key: value.said for value in values})

    def end_slot(self, slot, _now):
        self.ended.append(slot)

    def poll(self, living=PEERS, *, has_time=True, after_s=0.01):
        self.second += after_s
        calls = self.query.poll(living, at(self.second), has_time=has_time)
        self.callees += [call.node_id for call in calls]
        return calls

    def answer(self, call, status=Status.OK):
        reply = Confirmations(bytes([PEERS.index(call.node_id)]) * len(call.arguments[0]), b"")
        self.node.transfers.calls.on_answered(PeerAnswered(call.call_id, status, reply.encode()), at(self.second))

    def run(self, living=PEERS, answering=PEERS):
        while self.query.has_slices or self.query.deadline() < inf:
            assert self.second < 60
            seen_count = len(self.seen)
            for call in self.poll(living):
                if call.node_id in answering:
                    self.answer(call)
            assert len(self.seen) - seen_count <= 2 * SLICE_STEPS


@pytest.mark.parametrize(
    ("name", "count"),
    [(b"{tag}%d", 2500), (b"%d", 1500), (b"{tag}%01000d", 400)],
    ids=["one large slot", "many slots", "long keys"],
)
def test_bounded_pages_name_each_value_once_before_its_slot_ends(name, count):
    keys = [name % number for number in range(count)]
    judge = Surveyor(keys)
    judge.run()
    assert sorted(key for page in judge.pages for key in page) == sorted(keys)
    assert sorted(judge.ended) == sorted(set(map(key_slot, keys)))
    for page in judge.pages:
        assert len(page) <= PAGE_KEYS_MAX
        assert sum(len(key) + VERSION_BYTES for key in list(page)[:-1]) < PAGE_BYTES_MAX
        assert all(said == {"n2": 0, "n3": 1} for said in page.values())


def test_a_search_needs_time_skips_tombstones_and_covers_few_slots_at_once():
    judge = Surveyor()
    judge.node.put(b"{3560}deleted", None)
    judge.query.add(range(SLOTS))
    judge.poll(has_time=False)
    assert judge.ended == []
    judge.poll()
    assert (key_slot(b"{3560}") in judge.ended, len(judge.ended) <= SLICE_STEPS, judge.seen) == (True, True, [])


def test_a_dead_owner_is_not_asked():
    judge = Surveyor([b"key"])
    judge.run(living=["n2"])
    assert (judge.callees, judge.pages) == (["n2"], [{b"key": {"n2": 0}}])


def test_a_silent_owner_delays_one_page_and_is_asked_again_later():
    judge = Surveyor([b"key"])
    judge.run(answering=["n2"])
    assert judge.pages == [{b"key": {"n2": 0}}]
    for pause_s, callees in (0, ["n2"]), (LEFT_OUT_S, list(PEERS)):
        judge.second, judge.callees, judge.ended = judge.second + pause_s, [], []
        judge.query.add([key_slot(b"key")])
        judge.run()
        assert judge.callees == callees


def test_the_judge_hears_nothing_of_a_slot_that_was_given_up_during_its_page():
    judge = Surveyor([b"kept", b"given up"])
    calls = judge.poll()
    judge.query.remove({key_slot(b"given up")})
    for call in calls:
        judge.answer(call)
    judge.run()
    assert ([list(page) for page in judge.pages], judge.ended) == ([[b"kept"]], [key_slot(b"kept")])


def test_copies_that_wait_outside_the_store_come_first():
    judge = Surveyor([b"stored"])
    judge.query.copies.append(UnverifiedValue(key_slot(b"copy"), b"copy", VERSION_ZERO, b"record"))
    calls = judge.poll()
    assert judge.query.has_copies
    for call in calls:
        judge.answer(call)
    judge.run()
    assert ([list(page) for page in judge.pages], judge.query.has_copies) == ([[b"copy"], [b"stored"]], False)


def test_a_question_pairs_each_key_with_its_version():
    values = [UnverifiedValue(0, b"key %d" % number, version_after(number)) for number in range(3)]
    assert asked_values(*keys_and_versions(values)) == [(value.key, value.version) for value in values]


def test_a_slot_that_was_given_up_before_its_search_is_not_searched():
    judge = Surveyor([b"given up"])
    judge.query.remove({key_slot(b"given up")})
    judge.run()
    assert judge.seen == judge.ended == []


def test_a_single_copy_is_due_at_once_and_a_stored_value_is_no_copy():
    judge = Surveyor([b"stored"])
    judge.poll()
    assert not judge.query.has_copies
    judge = Surveyor()
    judge.query.copies.append(UnverifiedValue(key_slot(b"copy"), b"copy", VERSION_ZERO, b"record"))
    assert (judge.query.has_copies, judge.query.deadline()) == (True, -inf)


# --- pace ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("steps", "count"), [(SLICE_STEPS, PAGE_SLOTS_MAX), (8, 8)], ids=["slots", "steps"])
def test_a_slice_of_empty_slots_ends_at_the_first_limit_that_it_reaches(monkeypatch, steps, count):
    monkeypatch.setattr(query, "SLICE_STEPS", steps)
    judge = Surveyor()
    judge.query.add(range(2 * SLICE_STEPS))
    judge.poll()
    assert judge.ended == list(range(count))


@pytest.mark.parametrize(("spare_bytes", "counts"), [(0, [2, 1]), (1, [3])])
def test_a_page_ends_with_the_value_that_fills_it(monkeypatch, spare_bytes, counts):
    monkeypatch.setattr(query, "PAGE_BYTES_MAX", 2 * (1 + VERSION_BYTES) + spare_bytes)
    judge = Surveyor([b"a", b"b", b"c"])
    judge.run()
    assert [len(page) for page in judge.pages] == counts


def test_the_search_of_a_large_slot_goes_on_only_when_all_that_it_has_found_is_decided(monkeypatch):
    monkeypatch.setattr(tree, "LEAF_ENTRIES_MAX", 16)
    monkeypatch.setattr(query, "SLICE_STEPS", 8)
    monkeypatch.setattr(query, "PAGE_KEYS_MAX", 2)
    judge = Surveyor([b"{tag}%d" % number for number in range(40)])
    searches = 0
    while not judge.ended:
        assert judge.second < 60
        seen_count, decided_count = len(judge.seen), sum(map(len, judge.pages))
        for call in judge.poll() + judge.poll():
            judge.answer(call)
        if len(judge.seen) > seen_count:
            assert decided_count == seen_count or decided_count < sum(map(len, judge.pages)) == seen_count
            searches += 1
    assert searches > 1


def test_a_full_page_is_followed_by_a_pause_as_long_as_it_took(monkeypatch):
    monkeypatch.setattr(query, "PAGE_KEYS_MAX", 1)
    judge = Surveyor([b"first"])
    for call in judge.poll(after_s=0):
        judge.answer(call)
    judge.poll(after_s=0.5)
    assert (judge.query.has_slices, judge.query.deadline()) == (False, inf), "nothing is left to do"
    judge.node.put(b"second", b"value")
    judge.query.add([key_slot(b"second")])
    assert (judge.query.has_slices, judge.query.deadline()) == (False, judge.second + 0.5)
    assert judge.poll(after_s=0.25) == []
    assert len(judge.poll(after_s=0.25)) == len(PEERS)


def test_a_search_asks_for_time_and_sets_no_timer():
    judge = Surveyor()
    assert not judge.query.has_slices
    judge.query.add([0])
    assert (judge.query.has_slices, judge.query.deadline()) == (True, inf)


def test_a_slot_ends_although_the_values_that_it_has_waited_for_were_given_up(monkeypatch):
    monkeypatch.setattr(query, "PAGE_KEYS_MAX", 1)
    first, second = sorted([b"a", b"b"], key=key_slot)
    judge = Surveyor([first, second])
    judge.poll(living=())
    judge.query.remove({key_slot(second)})
    judge.run()
    assert judge.ended == [key_slot(first)]


# --- owners that fail ---------------------------------------------------------------------------------


def test_a_refusal_is_no_statement_and_the_owner_is_left_out_after_a_few_of_them():
    judge = Surveyor([b"key"])
    for _ in range(pacing.VALUE_QUERY.tries_max + 1):
        for call in judge.poll(after_s=0.125):
            judge.answer(call, Status.OK if call.node_id == "n2" else Status.OVERLOADED)
    assert (judge.callees.count("n3"), judge.pages) == (pacing.VALUE_QUERY.tries_max, [{b"key": {"n2": 0}}])


def test_each_silent_owner_is_left_out_for_its_own_time(monkeypatch):
    monkeypatch.setattr(query, "LEFT_OUT_S", 16)
    judge = Surveyor([b"key"])

    def callees_at(second, living=PEERS):
        judge.ended = []
        judge.query.add([key_slot(b"key")])
        return [call.node_id for call in judge.poll(living, after_s=second - judge.second)]

    for second, owner in (2, "n2"), (8, "n3"):
        assert callees_at(second, [owner]) == [owner]
        judge.poll([owner], after_s=4)
    assert (callees_at(21), callees_at(22)) == ([], ["n2"])
