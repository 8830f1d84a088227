"""The write protocol keeps its guarantees in every order, and the explorer's shortcuts hide nothing."""

import pytest

from zephyr.chaos.explore.cases import STARTS, parse_case
from zephyr.chaos.explore.nodes import Memo
from zephyr.chaos.explore.parts import PARTS
from zephyr.chaos.explore.run import explore, main
from zephyr.chaos.explore.scripts import replay
from zephyr.chaos.explore.search import Bounds, Search
from zephyr.chaos.explore.world import FAULTS
from zephyr.replication.paxos import bypass
from zephyr.replication.paxos.promises import Promises
from zephyr.replication.paxos.receipts import ReceiptTable
from zephyr.replication.paxos.takeover import Takeover
from zephyr.replication.paxos.transitions import TAKEOVER_TRANSITIONS
from zephyr.replication.paxos.witness import Witness
from zephyr.replication.replica import Replica

EVERY_ORDER = Bounds(calls=20)
QUICK = {
    "set at n1, delete at n2; present; clocks n2 n1": EVERY_ORDER,
    "set at n2, incr at n1; n1 behind; clocks n2 n1": Bounds(3, may_overtake=True),
    "cas at n1, cas at n2; n2 missed a deletion": EVERY_ORDER,
    "delete at n2, get at n3; n2 behind; clocks n3 n2; idle n2": EVERY_ORDER,
    "getdel at n1, get at n2; last copy at n3": EVERY_ORDER,
    "incr at n1, incr at n2; just updated; clocks n1 n2; bypassers n2": Bounds(2, may_overtake=True),
    "set at n2, incr at n4; n1 behind; clocks n2 n4": Bounds(0, faults=FAULTS),
    "set at n4, getdel at n1, set at n2; absent; clocks n4 n1 n2": Bounds(1, may_overtake=True),
    "incr at n4, incr at n4, set at n3; present; together n4; then hang n1, return n1": Bounds(0),
    "incr at n4, incr at n3; present; then crash n1": Bounds(1),
    "incr at n4; present; then silence n1, silence n2": Bounds(0),
}


@pytest.mark.parametrize("case", QUICK)
def test_no_order_breaks_a_guarantee(case):
    result = explore(parse_case(case), QUICK[case])
    assert not result.violation, f"{result.violation}\n\n{result.script}"
    assert result.order_count > 10
    assert not result.is_cut


def searched(case, bounds, *, is_exact=False):
    search = Search(parse_case(case), bounds, Memo(is_exact=is_exact))
    assert search.run() == ""
    return search


def histories(search):
    """Return what the clients and the final reads have seen in all runs."""
    return {(log.events, reads) for log, reads, _ in search.judge.verdicts}


def test_two_calls_and_their_answers_have_six_orders_of_which_a_bound_leaves_some():
    counts = [searched("get at n4; present", bounds).order_count for bounds in (Bounds(), Bounds(0), Bounds(1))]
    assert counts == [6, 1, 3]


@pytest.mark.smoke
def test_beyond_the_bound_on_retries_a_run_is_still_judged():
    search = searched("set at n2, incr at n1; present; clocks n2 n1", Bounds(calls=1))
    assert search.cut_count > 0
    assert histories(search)


@pytest.mark.parametrize(
    ("fault", "outcomes", "values"),
    [("loss", {"ok"}, {"11"}), ("timeout", {"ok"}, {"11"}),
     ("eviction", {"ok"}, {"11", None}), ("crash", {"ok", "info"}, {"10", "11"})],
)  # fmt: skip
def test_each_fault_has_its_effects(fault, outcomes, values):
    search = Search(parse_case("incr at n4; present"), Bounds(0, faults=(fault,)), memo := Memo())
    assert search.run() == ""
    assert bool(memo.takeovers) == (fault != "eviction")
    seen = histories(search)
    assert {event.outcome for events, _ in seen for event in events if hasattr(event, "outcome")} == outcomes
    assert {read.replies[0] for _, reads in seen for read in reads} == values
    assert any("n2" in events for events, _ in seen) == (fault == "eviction")


@pytest.mark.parametrize(
    ("case", "bounds"),
    [
        ("set at n1, get at n2; n2 behind", Bounds()),
        pytest.param("set at n2, incr at n1; present; clocks n2 n1", Bounds(), marks=pytest.mark.nightly),
        pytest.param("incr at n2; present; then crash n1", Bounds(), marks=pytest.mark.nightly),
        pytest.param("incr at n2; n2 behind", Bounds(faults=("loss", "eviction")), marks=pytest.mark.nightly),
    ],
)
def test_delivering_idle_answers_at_once_loses_no_history(case, bounds):
    short, exact = searched(case, bounds), searched(case, bounds, is_exact=True)
    assert short.state_count < exact.state_count
    assert histories(short) == histories(exact)


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("start", "writer", "fetches"),
    [("large", "n1", False), ("large, n1 missed a delta", "n1", False), ("large, n1 missed two deltas", "n1", True),
     ("large, n1 lacks the body", "n1", True), ("large, n1 lacks the body; healing n1", "n2", True)],
)  # fmt: skip
def test_the_first_owner_has_a_body_or_fetches_it_or_passes_the_update_on(start, writer, fetches):
    script, violation = replay(f"hincr at n4; {start}")
    assert not violation
    assert {line.split()[0] for line in script.splitlines() if "ACCEPT record=head" in line} == {writer}
    assert ("PULL_BODY" in script) == fetches


@pytest.mark.parametrize(
    ("start", "lacks_base"), [("text", False), ("text, n3 behind", True), ("text, evicted at n3", True)]
)
def test_an_owner_gets_a_difference_and_then_the_record_if_it_lacks_the_base(start, lacks_base):
    script, violation = replay(f"append at n1; {start}")
    assert not violation
    assert "n1 calls n3: ACCEPT_DIFFERENCE" in script
    assert ("no base" in script) == ("record=ttt" in script) == lacks_base


def test_the_parts_reach_each_result_of_a_takeover():
    cases = {
        "incr at n4; present; then crash n1": 1,
        "getdel at n4; long; then silence n1": 0,
        "getdel at n4, set at n3; present; clocks n3 n1; then hang n1": 0,
        "incr at n4; present; then restart n2, silence n1": 0,
    }
    reached = set()
    for case, reorderings in cases.items():
        assert any(case in part.always and reorderings <= part.bounds.reorderings for part in PARTS.values())
        result = explore(parse_case(case), Bounds(reorderings))
        assert not result.violation, f"{result.violation}\n\n{result.script}"
        reached |= result.takeovers
    assert reached == {name for row in TAKEOVER_TRANSITIONS.values() for name in row} - {*TAKEOVER_TRANSITIONS}


@pytest.mark.parametrize(
    ("script", "line"),
    [
        ("incr at n4; present; then reorder\nreorder", "n4 calls n2: UPDATE"),
        ("incr at n4; present; then removal n1\nremoval at n1\n#1 begins at n4", "n1 answers n4: other ring"),
        ("incr at n4; present; then join\njoin", "n1 calls n4: ACCEPT"),
        ("incr at n4; present; then flush\nflush", "n1 answers n4: record=1@"),
        ("incr at n4; present; then hang n1\nhang at n1", "n2 answers n1: fenced"),
        ("incr at n4, incr at n4; present; together n4", "ACCEPT record=13@0.0u/n1"),
        ("hincr at n4; large, evicted at n1; full n1", "n1 calls n2: UPDATE"),
        ("incr at n2; present; apart n2", "n2 calls n3: WRITE_GUESS"),
        ("incr at n1; present; wary n1", "n1 calls n2: DIGEST"),
    ],
)
def test_each_incident_and_each_role_has_its_effect(script, line):
    played, violation = replay(script)
    assert not violation
    assert line in played


@pytest.mark.parametrize(
    ("owner", "name", "returned", "case", "finding"),
    [
        (ReceiptTable, "may_be_fenced", False, "incr at n4; present; then hang n1", "key: "),
        (ReceiptTable, "may_be_forgotten", False, "incr at n4; present; then forget, crash n1", "key: "),
        (Witness, "_predates_start", False, "incr at n4; present; then restart n2, silence n1", "key: "),
        (Takeover, "_is_quorum", True, "incr at n4; present; then silence n1", "key: "),
        (bypass, "is_worth_a_takeover", False, "incr at n4; present; then hang n1", "the first owner's trouble"),
    ],
)
def test_a_broken_takeover_is_found(monkeypatch, *, owner, name, returned, case, finding):
    with monkeypatch.context() as changed:
        changed.setattr(owner, name, lambda *_: returned)
        result = explore(parse_case(case), Bounds(1))
        assert result.violation.startswith(finding)
        assert replay(result.script).violation == result.violation
    assert not replay(result.script).violation


def test_a_failure_prints_a_script_that_fails_alike_until_the_bug_is_gone(monkeypatch, tmp_path, capsys):
    path = tmp_path / "script.txt"
    with monkeypatch.context() as changed:
        changed.setattr(Promises, "add", lambda *_: None)
        result = explore(parse_case("incr at n2, incr at n1; absent; clocks n1 n2; bypassers n2; wary n1"), Bounds(2))
        assert "no order of the calls explains" in result.violation
        assert "n1 calls n2: READ" in result.script or "n1 calls n2: DIGEST" in result.script
        assert replay(result.script) == (result.script, result.violation)
        path.write_text(result.script)
        assert main(["--replay", str(path)]) == 1
    assert main(["--replay", str(path)]) == 0
    assert capsys.readouterr().out.endswith("No violation.\n")


@pytest.mark.smoke
def test_an_exception_in_a_node_is_a_failure_with_a_script(monkeypatch):
    monkeypatch.setattr(Replica, "serve_write", lambda *_: 1 // 0)
    result = explore(parse_case("set at n4; absent"), Bounds())
    assert "ZeroDivisionError" in result.violation
    assert result.script.splitlines()[1:] == ["#1 begins at n4: set 100", "n4 calls n1: WRITE record=100@0.0/n4"]


@pytest.mark.smoke
def test_the_command_prints_a_row_for_each_part_and_refuses_wrong_arguments(capsys):
    assert main(["--part", "pairs", "--case", "get at n4; absent", "--jobs", "1"]) == 0
    assert capsys.readouterr().out.splitlines()[1].split()[:3] == ["pairs", "1", "0"]
    for wrong in (["--case", "put at n4; absent"], ["--every", "0"], ["--replay", "no such file"]):
        with pytest.raises(SystemExit):
            main(wrong)


def test_the_offset_chooses_the_share(capsys):
    count = len(PARTS["duels"].cases())
    for offset in (count - 1, count, 2 * count):
        assert main(f"--part duels --calls 1 --jobs 1 --every {count + 1} --offset {offset}".split()) == 0
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()[1::2]] == ["1", "0", "1"]


def test_enough_variants_give_each_case_once_and_its_text_names_it():
    cases = PARTS["pairs"]._replace(variants=1_000_000, always=()).cases()
    assert len({*cases}) == len(cases) == 20 * 26 * len(STARTS)
    assert all(parse_case(case.text()) == case for part in PARTS.values() for case in part.cases())
