"""The work at the end of a turn shares one callback, and cannot keep the loop from its sockets."""

import asyncio
from functools import partial
from itertools import product

import pytest

from zephyr.runtime import faults
from zephyr.system.turn import CLIENTS, CORE, OUTCOMES, PEERS, TurnEnd

STAGES = (OUTCOMES, CLIENTS, CORE, PEERS)


@pytest.mark.parametrize(("first", "second"), [*product(STAGES, repeat=2)])
async def test_work_that_a_stage_adds_runs_in_the_same_turn_only_if_its_stage_is_later(first, second):
    turn, ran = TurnEnd(), []
    turn.at_end(first, partial(turn.at_end, second, partial(ran.append, second)))
    await asyncio.sleep(0)
    assert ran == [second] * (second > first)
    await asyncio.sleep(0)
    assert ran == [second]


async def test_the_stages_keep_their_order_and_an_exception_ends_the_node(monkeypatch):
    turn, ran, errors = TurnEnd(), [], []
    monkeypatch.setattr(faults, "end_at_once", errors.append)
    asyncio.get_running_loop().set_exception_handler(faults.on_loop_error)
    for stage in reversed(STAGES):
        turn.at_end(stage, lambda stage=stage: ran.append(stage) or 1 // 0)
    await asyncio.sleep(0)
    assert (ran, [*map(type, errors)]) == ([*STAGES], [ZeroDivisionError] * len(STAGES))
