"""An exception that a signal handler raises once, such as a task's time limit, leaves a cached function."""

import dataclasses
import itertools
import json
import sys
from pathlib import Path

import pytest

import zephyr.client
from tests.support.clients.near_model import ModelNode

SWALLOWING = {
    str(Path(zephyr.client.__file__).parent / name)
    for name in (
        "_memoize/policy.py", "_memoize/decorator.py", "_typed/serializer.py", "_typed/lossless.py",
        "_typed/records.py", "_near/results.py",
    )
}  # fmt: skip
"""The modules whose work runs under an `except Exception`."""


class TimeLimitError(Exception):
    pass


@dataclasses.dataclass
class Row:
    tags: list[str]


def swallowed_at(step, call):
    """Raise at the start of one function call in those modules. Return its name, "" if that got out, or None."""
    steps, places = itertools.count(), []

    def trace(frame, _event, _argument):
        code = frame.f_code
        is_generator = code.co_name == "<genexpr>"  # Python ignores an exception while it closes one.
        if code.co_filename in SWALLOWING and not is_generator and next(steps) == step:
            places.append(code.co_name)
            raise TimeLimitError

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    except TimeLimitError:
        return ""
    finally:
        sys.settrace(earlier)
    return places[0] if places else None


@pytest.mark.smoke
@pytest.mark.parametrize("earlier_calls", [0, 1, 2], ids=["miss", "hit", "near hit"])
def test_no_step_of_a_call_swallows_a_time_limit(earlier_calls):
    @ModelNode().client().cached(near=True, typed=True, shared=True)
    def row(_number: int) -> Row:
        return Row(["a"])

    def outcome(step):
        for _ in range(earlier_calls):
            row(step)
        return swallowed_at(step, lambda: row(step))

    assert {*iter(map(outcome, itertools.count()).__next__, None)} == {""}


def test_the_key_of_a_near_call_swallows_no_time_limit():
    function = ModelNode().client().cached(near=True)(swallowed_at)
    assert swallowed_at(1, lambda: function(1, 2)) == ""


def test_invalidate_swallows_no_time_limit():
    @ModelNode().client().cached(ignore="database")
    def orders(database, page=1): ...

    outcomes = (swallowed_at(step, lambda: orders.invalidate(2)) for step in itertools.count())
    assert {*iter(outcomes.__next__, None)} == {""}


def test_a_time_limit_in_a_validator_is_not_blamed_on_it():
    errors = [TimeLimitError()]

    @dataclasses.dataclass
    class Checked:
        id: int

        def __post_init__(self):
            if errors:
                raise errors.pop()

    @ModelNode().client().cached(typed=True)
    def load() -> Checked:
        return {"id": 1}

    with pytest.raises(TimeLimitError):
        load()


@pytest.mark.parametrize("interrupted", [0, 1])
def test_a_time_limit_gets_out_although_the_value_is_unreadable(interrupted):
    node, attempts = ModelNode(), itertools.count()

    class Serializer:
        dumps = staticmethod(json.dumps)

        def loads(self, text):
            if next(attempts) == interrupted:
                raise TimeLimitError
            return json.loads(text)

    node.write(b"k", b"{")
    with pytest.raises(TimeLimitError):
        node.client(near=None).get_or_set("k", int, serializer=Serializer())


def test_an_argument_whose_hash_always_fails_still_has_near_hits():
    @dataclasses.dataclass
    class Unsaved:
        def __hash__(self):
            raise RuntimeError

    @ModelNode().client().cached(near=True)
    def load(_item):
        return 1

    assert [load(Unsaved()) for _ in range(3)] == [1, 1, 1]
    assert load.stats().near_hits == 1
