"""No command and no documented limit escapes `tools.sweep`, and its verdicts can fail."""

import re

import pytest

from tests.support.builds import TESTS
from tools.sweep.case import Case, Expected, Form, Limit
from tools.sweep.data import KEY
from tools.sweep.selection import large_cases
from tools.sweep.shapes import BY_ENCODING, FLAGS, OF_THE_CONNECTION, SHAPES, UNORDERED, VARYING
from tools.sweep.small import WORDS
from tools.sweep.verdicts import Result, broken_promises, differences, failures
from tools.sweep.wire import CLOSED
from zephyr.chaos.redis_codec import ErrorReply

TOO_MUCH = ErrorReply("ERR too much work for one atomic step; nothing was changed")
INCR = [[b"incr", KEY]]


def result(reply, form=Form.ALONE, after="before"):
    return Result(form, [reply], [], "before", after, is_prelude_closed=False)


def case(expected=Expected.EITHER):
    return Case("incr", "", INCR.copy, expected=expected)


def test_each_declared_command_has_a_shape():
    assert set(SHAPES) == set(FLAGS), "give the command a row in tools/sweep/shapes.py"
    assert set(SHAPES) >= VARYING | UNORDERED | BY_ENCODING | OF_THE_CONNECTION


def test_each_kind_of_argument_has_small_values():
    assert {kind for shape in SHAPES.values() for kind in shape.kinds() if kind.islower()} == set(WORDS)


def test_each_limit_in_the_manual_has_cases():
    manual = (TESTS.parent / "docs/redis-reference.md").read_text()
    tables = re.findall(r"^\| \w+ \| Limit \|\n\|[-|]+\n((?:\|.*\n)+)", manual, re.MULTILINE)
    rows = [line.split("|")[1].strip() for table in tables for line in table.splitlines()]
    assert len(tables) == 3
    assert [row for row in rows if not row.startswith(tuple(Limit))] == [], "name the row in tools/sweep/case.py"
    assert {case.limit for case in large_cases()} >= set(Limit)


@pytest.mark.parametrize("reply", [ErrorReply("ERR internal error"), [1, [ErrorReply("ERR outcome unknown")]], CLOSED])
def test_a_failure_is_wrong_whatever_is_expected(reply):
    assert len([*failures(case(), result(reply))]) == 1


@pytest.mark.parametrize(
    ("expected", "wrong"),
    [
        (Expected.SUCCESS, result(TOO_MUCH)),
        (Expected.REFUSAL, result(1)),
        (Expected.REFUSAL, result(ErrorReply("ERR syntax error"))),
        (Expected.REFUSAL, result(TOO_MUCH, after="changed")),
    ],
)
def test_a_broken_promise_is_found(expected, wrong):
    assert len([*broken_promises(case(expected), 1, wrong)]) == 1


@pytest.mark.parametrize("form", [Form.PIPELINE, Form.MULTI, Form.SCRIPT])
def test_another_reply_or_state_in_a_further_form_is_found(form):
    others = [result(1, form), result(2, form), result(TOO_MUCH, form), result(1, form, "changed")]
    assert [len([*differences(case(), INCR, 2, result(1), other)]) for other in others] == [0, 1, 1, 1]


def test_a_script_that_is_refused_anyway_may_run_out_of_time_first():
    slow = ErrorReply("ERR the script exceeded 1000000 instructions or 0.1 s of CPU time; nothing was changed")
    pairs = [(TOO_MUCH, slow), (slow, TOO_MUCH), (1, slow), (TOO_MUCH, ErrorReply("ERR another"))]
    found = [[*differences(case(), INCR, 2, result(one), result(two, Form.PIPELINE))] for one, two in pairs]
    assert [*map(len, found)] == [0, 0, 1, 1]
