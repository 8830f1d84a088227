"""The mixed workload sends every command that writes, and the model of a key knows what each of them does."""

import contextlib
import random

import pytest

from zephyr.api.resp.run.table import TABLE
from zephyr.chaos.checks.calls import MOVES, Call
from zephyr.chaos.checks.key_model import choices, is_step, run_step
from zephyr.chaos.mixed.redis_words import commands_of, step_reply
from zephyr.chaos.mixed.workload import Workload
from zephyr.config import Settings
from zephyr.redis.blocks import run_block
from zephyr.redis.draft import Draft


@pytest.fixture(scope="module")
def calls():
    """Return the Redis calls of about four runs, each answered as if it had found nothing."""
    workload, found = Workload(random.Random(1), ["n1", "n2"], has_scripts=False, is_simulated=True), []
    for number in range(1000):
        for client in workload.burst(0.0) if number % 20 else workload.big_burst(300):
            with contextlib.suppress(StopIteration):
                wish = next(client)
                while True:
                    found.append(wish)
                    wish = client.send(wish._replace(replies=(None,))) if isinstance(wish, Call) else next(client)
    return [call for call in found if isinstance(call, Call) and call.protocol == "redis"]


def test_each_declared_command_that_writes_is_sent(calls):
    sent = {call.steps[0][0].encode() for call in calls if call.steps[0][0] in MOVES}
    sent |= {words[0] for call in calls if call.steps[0][0] not in MOVES for words in commands_of(call, 0)}
    writing = {name for name, spec in TABLE.items() if "write" in spec.flags}
    assert not writing - sent, "give each a step in mixed/steps.py and checks/key_model.py of zephyr/chaos"


def test_one_call_after_the_other_the_model_replies_as_the_commands_do(calls):
    entries, helds = {}, {}
    for call in calls:
        if call.is_flush or call.steps[0][0] in {*MOVES, "watch"}:
            continue
        draft = Draft(entries.get(call.key), 0, Settings().value_max, call.number)
        entries[call.key], replies = run_block(draft, commands_of(call, 0), None)
        for step, reply in zip(call.steps, replies, strict=True):
            assert is_step(step)
            held = helds.get(call.key)
            results = [run_step(held, choice, lambda ms: (ms, ms)) for choice in choices(held, step)]
            helds[call.key] = {modelled: after for after, modelled in results}[step_reply(step, reply)]
