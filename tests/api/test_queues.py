"""Gates on a clock that the test moves: who waits, who goes first, and who is refused."""

import asyncio
import itertools
from collections import Counter
from math import inf

import pytest

from tests.support.api.http_server import until
from zephyr.api.admission import queues
from zephyr.api.admission.queues import (
    INTERVAL_S,
    SHED_PER_SWEEP_MAX,
    STUCK_S,
    AdmissionGate,
    InFlightLimit,
    QueuedWork,
    RequestStage,
    TurnBudget,
)
from zephyr.api.callbacks import do_nothing, never

SLICE_S = 0.005


class ClockedGate:
    def __init__(self):
        self.now_s, self.is_held = 100.0, False
        self.shed, self.started, self.refused = Counter(), [], []
        self.gate = AdmissionGate(
            self.shed, InFlightLimit(2, 1000), TurnBudget(SLICE_S, 4), lambda _stage: self.is_held
        )

    def waiter(self, name, timeout_s=2.0, cost_s=0.0):
        def resume():
            self.started.append(name)
            self.now_s += cost_s

        return QueuedWork(
            lambda: False,
            resume,
            lambda _: self.refused.append(name),
            self.now_s,
            timeout_s,
            on_progress=do_nothing,
            holds_memory=never,
        )


@pytest.fixture
def world(monkeypatch):
    made = ClockedGate()
    monkeypatch.setattr(queues, "monotonic_s", lambda: made.now_s)
    return made


async def test_a_gate_closes_after_its_slice_until_the_loop_has_turned(world):
    assert world.gate.is_open(RequestStage.NEW, 0.0)
    assert world.gate.is_open(RequestStage.NEW, SLICE_S / 2)
    assert not world.gate.is_open(RequestStage.NEW, SLICE_S)
    await asyncio.sleep(0)
    assert world.gate.is_open(RequestStage.NEW, SLICE_S)


@pytest.mark.parametrize(("cost_s", "count"), [(0.6 * SLICE_S, 2), (0.0, 4)])
async def test_one_turn_starts_a_bounded_part_of_the_queue(world, cost_s, count):
    for number in range(10):
        world.gate.wait(RequestStage.NEW, world.waiter(number, cost_s=cost_s))
    await asyncio.sleep(0)
    assert len(world.started) == count
    await until(lambda: world.started == list(range(10)), "all start in their order")


async def test_work_that_has_begun_goes_before_new_work_and_nobody_passes_the_queue(world):
    for stage in reversed(RequestStage):
        world.gate.wait(stage, world.waiter(stage))
    assert not world.gate.is_open(RequestStage.NEW, world.now_s)
    await asyncio.sleep(0)
    assert world.started == list(RequestStage)


async def test_a_burst_waits_and_a_standing_queue_sheds_new_work_early(world):
    world.is_held = True
    world.gate.wait(RequestStage.RUNNING, world.waiter("begun"))
    for name, timeout_s in (("patient", 60.0), ("usual", 2.0), ("hasty", 0.1)):
        world.gate.wait(RequestStage.NEW, world.waiter(name, timeout_s))
    world.now_s += 0.9 * INTERVAL_S
    await until(lambda: world.refused == ["hasty"], "only the deadline counts in a burst")
    world.now_s += 0.2 * INTERVAL_S
    await until(lambda: world.refused == ["hasty", "usual"], "the queue is a standing one")
    world.is_held = False
    await until(lambda: world.started == ["begun", "patient"], "the others start")
    assert world.shed == {"deadline": 1, "overload": 1}


async def test_early_refusals_are_paced(world, monkeypatch):
    monkeypatch.setattr(queues, "PUNCTUAL_S", inf)
    monkeypatch.setattr(queues, "thread_time", float)
    world.is_held = True
    for number in range(3 * SHED_PER_SWEEP_MAX):
        world.gate.wait(RequestStage.NEW, world.waiter(number))
    world.now_s += 1.1 * INTERVAL_S
    world.gate._sweep()
    assert world.refused == list(range(SHED_PER_SWEEP_MAX))


async def test_a_starved_node_refuses_in_proportion_to_its_cpu_time_but_never_forgets(world, monkeypatch):
    monkeypatch.setattr(queues, "PUNCTUAL_S", -inf)
    monkeypatch.setattr(queues, "thread_time", itertools.count(0, 5.1 * queues.CPU_S_PER_REFUSAL).__next__)
    for number in range(100):
        world.gate.wait(RequestStage.NEW, world.waiter(number))
    world.now_s += 2.0
    world.gate._sweep()
    assert world.refused == list(range(5))
    assert world.gate.is_open(RequestStage.NEW, world.now_s), "new work does not wait for the refusals"
    world.now_s += queues.OVERDUE_S_MAX + 1
    world.gate._sweep()
    assert (world.refused, world.started) == (list(range(100)), [])


@pytest.mark.parametrize("has_newer", [False, True])
async def test_a_standing_queue_passes_over_old_work_only_for_newer_work(world, has_newer):
    for name in "ab":
        world.gate.wait(RequestStage.NEW, world.waiter(name))
    assert world.gate.share() == 0
    world.now_s += 1.5
    assert world.gate.share() == 1
    if has_newer:
        world.gate.wait(RequestStage.NEW, world.waiter("new"))
    await until(lambda: len(world.started + world.refused) == 2 + has_newer, "all have their verdict")
    assert world.started == (["new"] if has_newer else ["a", "b"])


async def test_work_never_starts_after_its_deadline(world):
    world.gate.wait(RequestStage.RUNNING, world.waiter("late"))
    world.now_s += 2.0
    await until(lambda: world.refused == ["late"], "it is refused")
    assert world.started == []


async def test_operations_that_wait_for_a_silent_peer_do_not_keep_the_gate_closed(world):
    world.gate.window = InFlightLimit(0, 1000, world.now_s)
    world.gate.wait(RequestStage.NEW, world.waiter("next"))
    await asyncio.sleep(0)
    assert world.started == []
    world.now_s += STUCK_S
    await until(lambda: world.started == ["next"], "the gate has a new window")
