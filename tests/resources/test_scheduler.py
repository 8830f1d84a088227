"""One allowance for each turn, and equal shares of it."""

from collections import Counter
from math import inf

from zephyr.config import Settings
from zephyr.protocol.model import Instant
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import REST_S, SHARE_WORK_MIN, TURN_WORK_MAX, Scheduler, Task, WorkClass
from zephyr.resources.slices import SLICE_WORK


class Loop(Scheduler):
    def __init__(self):
        super().__init__(MemoryLedger(Settings()))
        self.now_s = 0.0
        self.done = Counter()

    def turns(self, count):
        end = self.turn + count
        while self.turn < end:
            self.now_s += REST_S
            self.end_turn(Instant(self.now_s, 0))


class Load(Task):
    def __init__(self, loop, kind, work=SLICE_WORK, slices=inf):
        super().__init__()
        self.loop, self.kind, self.work, self.slices = loop, kind, work, slices
        loop.add(kind, self)

    def advance(self, _now):
        self.loop.spend(self.work)
        self.loop.done[self.kind] += self.work
        self.slices -= 1
        return not self.slices


def test_kinds_get_equal_shares_whatever_their_tasks():
    loop = Loop()
    Load(loop, WorkClass.LONG_UPDATES)
    for _ in range(300):
        Load(loop, WorkClass.LONG_READS)
        Load(loop, WorkClass.READS, SLICE_WORK // 8, 1)
    loop.turns(60)
    assert len(loop.done) == 3
    assert max(loop.done.values()) - min(loop.done.values()) <= SLICE_WORK


def test_a_kind_that_was_idle_has_saved_nothing_up():
    loop = Loop()
    Load(loop, WorkClass.LONG_UPDATES)
    loop.turns(50)
    Load(loop, WorkClass.LONG_READS)
    loop.turns(10)
    assert loop.done[WorkClass.LONG_READS] == 5 * SLICE_WORK


def test_the_run_queue_leaves_time_for_short_requests():
    loop = Loop()
    for kind in WorkClass:
        Load(loop, kind)
    for _ in range(20):
        loop.turns(1)
        assert (loop.work, loop.has_time()) == (SLICE_WORK, True)


def test_a_share_has_its_minimum_in_each_turn_that_others_have_used_up():
    loop = Loop()
    share = loop.shares[WorkClass.MESSAGES]
    for _ in range(2):
        loop.spend(TURN_WORK_MAX)
        assert share.has_time()
        share.spend(SHARE_WORK_MIN)
        assert not share.has_time()
        loop.turns(1)


def test_a_share_has_at_most_one_slice_of_a_turn_and_leaves_the_rest_to_others():
    loop = Loop()
    share = loop.shares[WorkClass.MESSAGES]
    for _ in range(2):
        share.spend(SLICE_WORK - 1)
        assert share.has_time()
        share.spend(1)
        assert (share.has_time(), loop.shares[WorkClass.BODIES].has_time(), loop.has_time()) == (False, True, True)
        loop.turns(1)


def test_the_events_of_one_moment_do_not_renew_the_allowance():
    loop = Loop()
    loop.spend(TURN_WORK_MAX)
    for now_s in (0, 0, 5, 5, 5):
        loop.end_turn(Instant(now_s, 0))
    assert (loop.has_time(), loop.deadline()) == (False, 5 + REST_S)
