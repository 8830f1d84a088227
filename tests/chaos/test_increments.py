"""How the demo, `zephyr chaos run` and the scripts judge the replies of a counter. All have the same rule."""

import subprocess
from pathlib import Path

import pytest

from zephyr.local.increments import judge

WATCH = Path(__file__).parents[2] / "chaos/watch.sh"
RESULTS = {"refused": "failed 503", "unknown": "unknown 504"}


def script_verdict(replies, facts=""):
    program = f"""
        set -euo pipefail; . "{WATCH}"
        nodes=(a) url[a]=a replicas=3 ttl_s=900 written=1 intact=1 evictions_before[a]=5 evicted=5 {facts}
        fetch() {{ printf '"evictions": %s, ' "$evicted"; }}
        printf '%s\\n' 0.008000 1.250400 0.090000 >"$work/durations"
        cat >"$work/counts"; judge_counters; give_verdict fault
    """
    lines = "".join(f"POST 3001 {RESULTS.get(reply, f'ok {reply}')}\n" for reply in replies)
    done = subprocess.run(["bash", "-c", program], input=lines, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    return done.returncode, done.stdout


@pytest.mark.parametrize(
    ("replies", "lost", "doubled"),
    [
        ([2, 1, 3], 0, 0),
        ([1, "unknown", 2], 0, 0),
        ([1, "unknown", 3], 0, 0),
        ([1, "unknown", 4], 0, 1),
        ([1, "refused", 3], 0, 1),
        ([1, 2, 1], 2, 0),
        ([1, 1, "unknown", 3], 1, 0),
        (["unknown", "unknown", 3, 2], 1, 0),
    ],
)
def test_each_acknowledged_increment_counts_once_and_an_unknown_one_at_most_once(replies, lost, doubled):
    counts = judge(replies)
    assert (counts.lost, counts.doubled, bool(counts.failure())) == (lost, doubled, bool(lost or doubled))
    code, report = script_verdict(replies)
    assert f"{counts.refused} refused, {counts.unknown} of unknown outcome, {lost} lost, {doubled} doubled\n" in report
    assert "Slowest      1251 ms\n" in report
    assert (code, report.splitlines()[-1][:4]) == ((3, "FAIL") if lost or doubled else (0, "PASS"))


def test_a_counter_that_cannot_be_read_back_fails():
    assert judge([1, "refused"]).failure() == "1 of 2 increments were not read back"
    assert judge(["refused", "refused"]).failure() == "", "as with a token that cannot write"


@pytest.mark.parametrize(("facts", "code"), [("evicted=9", 0), ("replicas=1 victim_tags[1]=y", 0), ("replicas=1", 3)])
def test_the_guarantees_excuse_some_losses_but_no_doubling(facts, code):
    assert script_verdict([1, 2, 1], facts)[0] == code
    assert script_verdict([1, 3], facts)[0] == 3
    assert [bool(judge(replies).failure(may_lose=True)) for replies in ([1, 2, 1], [1, 3])] == [False, True]
