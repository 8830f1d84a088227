"""Glob patterns: what they match, and the work that they declare."""

import itertools
import random
import sys

import pytest

from zephyr.redis import globs
from zephyr.redis.globs import Glob
from zephyr.resources.slices import SLICE_WORK

TOKENS = {b"a": b"a", b"b": b"b", b"?": b"ab*", b"[^a]": b"b*", b"\\*": b"*", b"[b-a]": b"ab", b"[]": b"", b"*": None}
"""Token -> the bytes of `NAMES` that it matches."""
NAMES = [bytes(name) for size in range(5) for name in itertools.product(b"ab*", repeat=size)]
WORST = [
    b"*" + b"a" * 510 + b"b" + b"a" * 510 + b"*",
    b"*" + b"a?" * 255 + b"b*",
    b"*[ab]" * 204 + b"c",
    b"a*" * 511 + b"b",
]


def by_definition(tokens, name):
    if not tokens:
        return not name
    if TOKENS[tokens[0]] is None:
        return any(by_definition(tokens[1:], name[at:]) for at in range(len(name) + 1))
    return bool(name) and name[0] in TOKENS[tokens[0]] and by_definition(tokens[1:], name[1:])


def test_every_short_pattern_and_some_longer_ones_match_by_definition():
    rng = random.Random(1)
    short = [tokens for size in range(4) for tokens in itertools.product(TOKENS, repeat=size)]
    longer = [rng.choices([*TOKENS, b"*", b"*", b"a"], k=rng.randint(4, 7)) for _ in range(300)]
    plain = [tokens for size in (4, 5) for tokens in itertools.product((b"a", b"b", b"*"), repeat=size)]
    for tokens in (*short, *longer, *plain):
        glob = Glob(b"".join(tokens))
        assert [*filter(glob.matches, NAMES)] == [name for name in NAMES if by_definition(tokens, name)], tokens


@pytest.mark.parametrize(
    ("pattern", "members"), [(b"[\0-\xff]", range(256)), (b"[^\0\xff]", range(1, 255)), (b"\\\xff", [255])]
)
def test_the_first_and_the_last_byte_are_like_others(pattern, members):
    assert [byte for byte in range(256) if Glob(pattern).matches(bytes([byte]))] == [*members]


def test_a_pattern_may_tell_all_bytes_apart():
    name = bytes(range(256))
    glob = Glob(b"".join(b"\\%c" % byte for byte in name))
    assert (glob.matches(name), glob.matches(name[::-1])) == (True, False)


def lines_run(function, *arguments):
    lines = []

    def trace(frame, event, _argument):
        lines.append(event)
        return trace if frame.f_code.co_filename == globs.__file__ else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        function(*arguments)
    finally:
        sys.settrace(before)
    return len(lines)


@pytest.mark.parametrize("pattern", [*WORST, b"?*" + b"?" * 500, b"*?b*", b"*b*", b"a?*b"], ids=range(8))
@pytest.mark.parametrize("size", [1024, 10_000])
def test_a_test_runs_no_more_lines_than_it_declares(pattern, size):
    glob, line_work = Glob(pattern), 8
    for _first_and_later in range(2):
        declared = glob.work(size)
        assert lines_run(glob.matches, b"a" * size) * line_work <= declared


def test_no_test_of_a_channel_or_key_outlasts_half_a_turn():
    assert max(Glob(pattern).work(1024) for pattern in WORST) < SLICE_WORK // 2


def test_a_pattern_with_one_star_costs_the_same_for_any_long_name():
    assert [Glob(pattern).work(1 << 20) - Glob(pattern).work(1024) for pattern in (b"*:1", b"a?*[bc]")] == [0, 0]
