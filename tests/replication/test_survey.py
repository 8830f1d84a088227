"""A survey asks about each value in doubt once, in bounded steps, and no owner holds it up for long."""

from math import inf

import pytest

from tests.support.replication.replicas import StoreNode, at
from zephyr.config import SLOTS
from zephyr.protocol.events import PeerAnswered
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from zephyr.protocol.operations import Confirmations, ConfirmValues
from zephyr.protocol.peer import Status
from zephyr.replication.repair.survey import LEFT_OUT_S, SLICE_STEPS, DoubtedValue, Survey, keys_and_versions
from zephyr.ring.slots import key_slot
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO

PEERS = ("n2", "n3")


class Surveyor:
    """A judge that doubts all values, and notes what the survey tells it."""

    def __init__(self, keys=()):
        self.node, self.second = StoreNode("n1"), 1.0
        for key in keys:
            self.node.put(key, b"value")
        self.survey = Survey(self.node.store, self.node.transfers.calls, lambda _slot: PEERS, self)
        self.survey.add(sorted(set(map(key_slot, keys))))
        self.seen, self.pages, self.ended, self.callees = [], [], [], []

    def is_in_doubt(self, _slot, key, _version):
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

    def poll(self, living=PEERS, *, has_time=True):
        self.second += 0.01
        calls = self.survey.poll(living, at(self.second), has_time=has_time)
        self.callees += [call.node_id for call in calls]
        return calls

    def answer(self, call):
        reply = Confirmations(bytes([PEERS.index(call.node_id)]) * len(call.arguments[0]), b"")
        self.node.transfers.calls.on_answered(PeerAnswered(call.call_id, Status.OK, reply.encode()), at(self.second))

    def run(self, living=PEERS, answering=PEERS):
        while self.survey.has_slices or self.survey.deadline() < inf:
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
    judge.survey.add(range(SLOTS))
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
        judge.survey.add([key_slot(b"key")])
        judge.run()
        assert judge.callees == callees


def test_the_judge_hears_nothing_of_a_slot_that_was_given_up_during_its_page():
    judge = Surveyor([b"kept", b"given up"])
    calls = judge.poll()
    judge.survey.remove({key_slot(b"given up")})
    for call in calls:
        judge.answer(call)
    judge.run()
    assert ([list(page) for page in judge.pages], judge.ended) == ([[b"kept"]], [key_slot(b"kept")])


def test_copies_that_wait_outside_the_store_come_first():
    judge = Surveyor([b"stored"])
    judge.survey.copies.append(DoubtedValue(key_slot(b"copy"), b"copy", VERSION_ZERO, b"record"))
    calls = judge.poll()
    assert judge.survey.has_copies
    for call in calls:
        judge.answer(call)
    judge.run()
    assert ([list(page) for page in judge.pages], judge.survey.has_copies) == ([[b"copy"], [b"stored"]], False)
