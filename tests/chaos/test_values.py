"""The check by values accepts what the guarantees name, and nothing else."""

import itertools
import random
import re

import pytest

from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.history import (
    Fault,
    History,
    HistoryError,
    KeyFact,
    Recovered,
    Run,
    Sample,
    read_history,
    write_history,
)
from zephyr.chaos.checks.key_model import NEVER, run_step
from zephyr.chaos.checks.troubles import LOST_FILE
from zephyr.chaos.checks.values import check_values
from zephyr.cli import main

PAUSE = (Fault("pause", ("n1",), 0.0, 1.0), Recovered(1.0))
TWO_LOST = (Fault("kill", ("n1",), 0.025, 0.5), Fault("kill", ("n2",), 0.025, 0.5), Recovered(0.5))
WORDS = {"nil": None, "": ""}
OUTCOMES = {"?": "info", "refused": "fail", "unmet": "unmet"}


def call(number, line):
    """Read `FROM-UNTIL [CONDITION [#TAG]:] STEP[; STEP] -> REPLY[; REPLY]`, with times in ms."""
    begun, ended, condition, tag, steps, answer = re.fullmatch(
        r"(\d+)-(\d+) (?:(if-\w+)(?: #(\d+))?: )?(.*) -> ?(.*)", line.strip()
    ).groups()
    steps = tuple(tuple(step.split()) for step in steps.split("; "))
    key = "".join(steps[0][1:]) if steps[0][0] == "flush" else "key"
    steps = (("flush",),) if steps[0][0] == "flush" else steps
    replies = [int(word) if word.isdigit() else WORDS.get(word, word.strip("'")) for word in answer.split("; ")]
    outcome = OUTCOMES.get(answer, "ok")
    return Call(
        number, "redis", "n1", key, steps, condition or "", int(tag or 0), int(begun) / 1000, int(ended) / 1000,
        outcome, tuple(replies) if outcome == "ok" else (),
    )  # fmt: skip


def history_of(text, records=(), *, evicts=False, skew_ms=0, knows=False):
    history = History(Run("mixed", ("n1", "n2", "n3"), 3, 0, skew_ms, 2.0, 4.0, evicts=evicts, has_key_facts=knows))
    for record in (*records, *itertools.starmap(call, enumerate(text.split("|"), 1))):
        history.add(record)
    history.sort()
    return history


def violations(text, *records, **run):
    report = check_values(history_of(text, records, **run))
    assert report.verdict("values-decided").colour == "green"
    return report.verdict("values").violation_count


SET_A = "0-10 set a -> OK |"
GOOD = {
    "overlapping writes in either order": "0-10 set a -> OK | 5-15 set b -> OK | 20-30 get -> a",
    "a read during a write": SET_A + "20-50 set b -> OK | 21-22 get -> a | 23-24 get -> b",
    "increments in either order": "0-10 incr 1 -> 3 | 0-10 incr 2 -> 2 | 20-30 get -> '3'",
    "one of two creates wins": "0-10 setnx a -> nil | 0-10 setnx b -> OK",
    "a hash ends with its last field": "0-1 hset x 1 -> 1 | 2-3 get -> WRONGTYPE | 4-5 hdel x -> 1 | 6-7 exists -> 0",
    "a set has no order": "0-9 sadd b -> 1 | 0-9 sadd a -> 1 | 10-11 smembers -> a,b | 12-13 lrange -> WRONGTYPE",
    "scores order a sorted set": "0-1 zadd x 10 -> 1 | 2-3 zincr y 9 -> 9 | 4-5 zrank x -> 1 | 6-7 zpop -> y=9",
    "a list keeps its last items": "0-9 rpush a -> 2 | 0-9 rpush b -> 1 | 10-11 ltrim 1 -> OK | 12-13 lrange -> a",
    "any member is popped": "0-1 sadd a -> 1 | 2-3 sadd b -> 1 | 4-5 spop -> b | 6-7 smembers -> a",
    "an unknown pop takes any member": "0-1 sadd a -> 1 | 2-3 sadd b -> 1 | 4-5 spop -> ? | 6-7 smembers -> a",
    "a RENAME takes what an update left": "0-1 hset x 1 -> 1 | 2-9 take hash x=3 -> 1 | 3-4 hincr x 2 -> 3",
    "a write during a flush stays": "0-30 flush -> OK | 10-20 set a -> OK | 40-50 get -> a",
    "a write during a flush goes": "0-30 flush -> OK | 10-20 set a -> OK | 40-50 get -> nil",
    "reads during a flush differ": SET_A + "20-50 flush k -> OK | 21-22 get -> nil | 23-24 get -> a",
    "a flush of another prefix": SET_A + "20-30 flush other -> OK | 40-50 get -> a",
    "a value ends in time": "0-10 set a 100 -> OK | 90-95 get -> a | 112-120 get -> nil",
    "a miss while a TTL is being extended": "0-1 set a 100 -> OK | 95-120 expire 900 -> 1 | 105-106 get -> nil"
    "| 130-131 get -> a",
    "a tag holds": SET_A + "20-30 get -> a | 40-50 if-same #2: set b -> OK",
    "a tag changes with the TTL": SET_A + "20-30 watch -> OK | 31-32 expire 900 -> 1 | 40-50 if-same #2: del -> unmet",
    "a tag changes under an update that overlaps": SET_A + "15-35 setnx b -> nil | 20-30 watch -> OK"
    "| 40-50 if-same #3: del -> unmet",
    "an unknown write never happens": SET_A + "20-30 set b -> ? | 40-50 get -> a",
    "an unknown write happens late": SET_A + "20-30 set b -> ? | 40-50 get -> a | 9000-9010 get -> b",
    "an unknown write happens after a later one": "0-10 set a -> ? | 8000-8010 set b -> OK | 9000-9010 get -> a",
    "unknown updates add up": "0-10 incr 1 -> ? | 0-10 incr 2 -> ? | 0-10 incr 4 -> ? | 20-30 incr 8 -> 13",
}
BAD = {
    "a change on an older set": "0-1 sadd a -> 1 | 2-3 sadd b -> 1 | 4-5 sadd c -> 1 | 6-7 smembers -> a,c",
    "one member is popped twice": "0-1 zadd x 1 -> 1 | 2-9 zpop -> x=1 | 2-9 zpop -> x=1",
    "a member is popped that nobody added": "0-1 sadd a -> 1 | 2-3 spop -> b",
    "a RENAME loses an update": "0-1 hset x 1 -> 1 | 2-9 take hash x=1 -> 1 | 3-4 hincr x 2 -> 3",
    "a RENAME leaves the old key": "0-1 hset x 1 -> 1 | 2-9 take hash x=1 -> 1 | 10-11 hincr x 2 -> 3",
    "a COPY drops the TTL": "0-1 set a 900 -> OK | 2-9 holds string a -> 1",
    "a COPY extends the TTL": "0-1 set a 900 -> OK | 100-109 holds string a 900 -> 1",
    "an item is pushed twice": "0-1 rpush a -> ? | 2-3 lrange -> a,a",
    "a value that nobody wrote": "0-10 get -> a",
    "a stale read": SET_A + "20-30 set b -> OK | 40-50 get -> a",
    "a hit after a deletion": SET_A + "20-30 del -> 1 | 40-50 get -> a",
    "a hit after a deletion that found nothing": SET_A + "20-30 del -> 0 | 40-50 get -> a",
    "a hit after GETDEL found nothing": SET_A + "20-30 getdel -> nil | 40-50 get -> a",
    "a field after HDEL found nothing": "0-10 hset x 1 -> 1 | 20-30 hdel x -> 0 | 40-50 hget x -> '1'",
    "a hit after EXPIRE found nothing": SET_A + "20-30 expire 5 -> 0 | 40-50 get -> a",
    "the old value after a new counter": "0-10 set 7 -> OK | 20-30 incr 1 -> 1 | 40-50 get -> '7'",
    "a token is taken twice": "0-30 set a -> OK | 5-15 getdel -> a | 40-50 getdel -> a",
    "two increments build on one write": "0-30 set 10 -> OK | 5-15 incr 1 -> 11 | 40-50 incr 2 -> 12",
    "a session survives a flush": SET_A + "20-50 flush -> OK | 30-40 expire 900 -> 1 | 60-70 get -> a",
    "a counter survives a flush": "0-10 set 7 -> OK | 20-50 flush k -> OK | 30-40 incr 1 -> 8 | 60-70 incr 2 -> 10",
    "an update misses during a flush, and one hits": SET_A + "20-50 flush -> OK | 21-22 expire 900 -> 0"
    "| 23-24 expire 900 -> 1",
    "a transaction is not atomic": "0-10 incr 1; get -> 1; '3' | 0-10 incr 2 -> 3",
    "a value outlives its TTL": "0-10 set a 100 -> OK | 112-120 get -> a",
    "an increment removes the TTL": "0-10 set 1 100 -> OK | 20-30 incr 1 -> 2 | 40-50 ttl -> none",
    "a tag is used twice": SET_A + "20-30 get -> a | 40-50 if-same #2: set b -> OK | 40-50 if-same #2: set c -> OK",
    "a tag outlives a new TTL": SET_A + "20-30 watch -> OK | 31-32 expire 900 -> 1 | 40-50 if-same #2: del -> 1",
    "a refused write is seen": "0-10 set a -> refused | 20-30 get -> a",
    "a write is seen although its condition failed": SET_A + "20-30 if-absent: set b -> unmet | 40-50 get -> b",
    "an unknown write is seen before it began": "0-10 get -> a | 20-30 set a -> ?",
    "an unknown increment counts twice": "0-10 incr 1 -> ? | 20-30 incr 10 -> 11 | 40-50 incr 100 -> 112",
    "an unknown write is taken twice": "0-10 set a -> ? | 20-30 getdel -> a | 9000-9010 set b -> OK"
    "| 9020-9030 getdel -> a",
}
ONLY_IF_FULL = {
    "a miss": SET_A + "20-30 get -> nil",
    "a miss and then a hit": SET_A + "20-30 get -> nil | 40-50 get -> a",
    "a counter starts again": "0-10 incr 1 -> 1 | 20-30 incr 2 -> 2",
    "a lock is granted twice": "0-10 setnx a 100 -> OK | 70-80 setnx b 100 -> OK",
    "a tag is lost": SET_A + "20-30 get -> a | 40-50 if-same #2: set b -> unmet",
    "a write after a flush is gone": "0-10 flush -> OK | 20-30 set a -> OK | 40-50 get -> nil",
    "an expired value returns": "0-50 set a 100 -> OK | 105-106 get -> nil | 120-121 get -> a",
}
ONLY_IN_A_FAULT = {
    "reads see a, b, a": "0-90 set a -> OK | 10-20 get -> a | 30-40 set b -> OK | 50-60 get -> b | 100-110 get -> a",
    "an update that changes nothing sees a write early": "0-90 set a -> OK | 10-20 setnx c -> nil | 30-40 get -> nil",
}


@pytest.mark.parametrize("name", GOOD)
def test_what_one_server_could_answer_is_accepted(name):
    assert violations(GOOD[name]) == 0


@pytest.mark.parametrize("name", BAD)
def test_neither_a_full_cache_nor_a_fault_excuses_a_broken_guarantee(name):
    assert violations(BAD[name]) == violations(BAD[name], *PAUSE, evicts=True) == 1


@pytest.mark.parametrize("name", ONLY_IF_FULL)
def test_only_a_full_cache_may_lose_a_value(name):
    text = ONLY_IF_FULL[name]
    assert (violations(text), violations(text, *PAUSE), violations(text, evicts=True)) == (1, 1, 0)


@pytest.mark.parametrize("name", ONLY_IN_A_FAULT)
def test_only_a_write_that_overlaps_a_fault_may_be_seen_early(name):
    text, later = ONLY_IN_A_FAULT[name], Fault("pause", ("n1",), 5.0, 6.0)
    assert (violations(text), violations(text, later), violations(text, *PAUSE)) == (1, 1, 0)


def test_a_ttl_is_as_exact_as_the_clocks():
    early, late = "0-10 set a 100 -> OK | 70-80 get -> nil", "0-10 set a 100 -> OK | 130-140 get -> a"
    assert [violations(text, skew_ms=skew_ms) for skew_ms in (5, 20) for text in (early, late)] == [1, 1, 0, 0]


def test_the_loss_of_two_owners_excuses_a_key_only_until_its_next_write():
    lost = SET_A + "40-50 get -> nil | 1000-1010 set b -> OK"
    assert (violations(lost, *TWO_LOST[1:]), violations(lost, *TWO_LOST)) == (1, 0)
    assert violations(lost + "| 1020-1030 get -> a", *TWO_LOST) == 1


def evicted(at_ms, key="key"):
    return KeyFact("evicted", key, "n1", at_ms / 1000)


def owned_by(*owners):
    return KeyFact("owners", "key", "n1", 0.0, owners)


@pytest.mark.parametrize(
    ("facts", "count"),
    [((), 1), ((evicted(35, "other"),), 1), ((evicted(15),), 1), ((evicted(51),), 1), ((evicted(35),), 0)],
)
def test_with_facts_only_an_eviction_of_this_value_excuses_a_miss(facts, count):
    assert violations(SET_A + "20-30 append b -> 2 | 40-50 get -> nil", *facts, evicts=True, knows=True) == count


@pytest.mark.parametrize(("owners", "count"), [(("n1", "n2", "n3"), 0), (("n1", "n3", "n4"), 1)])
def test_with_facts_two_lost_nodes_excuse_only_the_keys_that_both_have_owned(owners, count):
    assert violations(SET_A + "40-50 get -> nil", *TWO_LOST, owned_by(*owners), knows=True) == count


@pytest.mark.parametrize(("owners", "count"), [(("n1", "n2", "n3"), 0), (("n2", "n3", "n4"), 1)])
def test_with_facts_a_lost_file_excuses_only_the_keys_of_its_node(owners, count):
    records = Fault(LOST_FILE, ("n1",), 0.02, 0.02), Recovered(0.03), owned_by(*owners)
    assert violations(SET_A + "40-50 get -> nil", *records, knows=True) == count


@pytest.mark.parametrize(("replies", "count"), [((6, 7), 0), ((1, 2), 1), ((6, 6), 1)])
def test_updates_are_judged_again_as_soon_as_the_owners_agree(replies, count):
    text = "0-10 incr 9 -> 9 | 600-610 incr 1 -> {} | 620-630 incr 1 -> {}".format(*replies)
    agreed = KeyFact("agreed", "key", "", 0.5, ("put", "string", "5"))
    assert violations(text, *TWO_LOST, owned_by("n1", "n2", "n3"), agreed, knows=True) == count


@pytest.mark.parametrize("knows", [True, False])
def test_two_rings_excuse_nothing(knows):
    nodes = ("n1", "n2", "n3")
    samples = [*(Sample(node, 0.015, "", nodes) for node in nodes), Sample("n1", 0.02, "", (*nodes, "n4"))]
    assert violations(SET_A + "40-50 get -> nil", *samples, knows=knows) == 1


def test_a_file_keeps_the_facts_of_keys(tmp_path):
    path, history = tmp_path / "history.jsonl", history_of("0-1 get -> nil", [evicted(1), owned_by("n1")], knows=True)
    write_history(path, history)
    assert read_history(path) == history


@pytest.mark.parametrize("answer", ["?", "refused"])
def test_only_a_fault_excuses_an_error(answer):
    text = f"0-10 set a -> {answer} | 0-10 flush -> OK | 9000-9010 set b -> {answer}"
    counts = [check_values(history_of(text, records)).verdict("calm").violation_count for records in ((), PAUSE)]
    assert counts == [2, 1]


@pytest.mark.parametrize("fault", ["leave", "restart"])
@pytest.mark.parametrize("stopped", [("n1",), ("n2",), ("n2", "n3")])
def test_a_planned_stop_excuses_only_what_guarantee_9_names(fault, stopped):
    records = (Fault(fault, stopped, 0.0, 1.0), Recovered(1.0))
    for at_ms, answer, has_rival in itertools.product((500, 3900, 4100), ("?", "refused"), (False, True)):
        period = f"{at_ms}-{at_ms + 10}"
        text = f"{period} set a -> {answer}" + f" | {period} set b -> OK" * has_rival
        cannot_serve = at_ms < 1000 and stopped != ("n2",)
        is_excused = cannot_serve or (at_ms < 4000 and answer == "?" and has_rival)
        assert check_values(history_of(text, records)).verdict("calm").violation_count == (not is_excused), text


def test_the_check_goes_on_after_a_violation_with_calls_that_overlap_the_next_write():
    text = "0-10 get -> x | 1000-1010 set a -> OK | 1005-1015 set b -> OK | 1020-1030 get -> b | 1040-1050 get -> a"
    first, second = check_values(history_of(text)).verdict("values").violations
    assert ("#1 " in first.text, "#5 " in second.text) == (True, True)


def test_a_search_without_enough_budget_is_no_pass():
    reads = "".join(f"{at}-{at} get -> nil |" for at in range(200))
    history = history_of(
        reads + "|".join(f"300-310 append {letter} -> ?" for letter in "abcd") + "| 320-330 get -> dcba"
    )
    assert check_values(history).verdict("values").colour == "green"
    report = check_values(history, positions_max=3)
    assert [verdict.colour for verdict in report.verdicts[:2]] == ["unknown", "red"]


@pytest.mark.parametrize(("last", "count"), [("a", 0), ("b", 1)])
def test_many_reads_that_see_a_write_early_do_not_exhaust_the_search(last, count):
    text = "0-90 set a -> OK |" + "10-20 get -> a |" * 30 + f"30-40 get -> nil | 100-110 get -> {last}"
    report = check_values(history_of(text, PAUSE), positions_max=100)
    assert report.verdict("values-decided").colour == "green"
    assert report.verdict("values").violation_count == count


def has_an_order(calls):
    """Try every order, which only a few calls allow."""

    def fits(order):
        held = None
        for at, one in enumerate(order):
            held, reply = run_step(held, one.steps[0], lambda _ms: NEVER)
            if (reply,) != one.replies or any(other.completed_s < one.invoked_s for other in order[at:]):
                return False
        return True

    return any(map(fits, itertools.permutations(calls)))


def test_the_search_agrees_with_trying_every_order():
    rng, found = random.Random(1), []
    answers = ["set a -> OK", "set b -> OK", "get -> a", "get -> nil", "getdel -> b", "del -> 1", "setnx a -> OK"]
    for _ in range(300):
        begins = [rng.randrange(20) for _ in range(5)]
        text = "|".join(f"{at}-{at + rng.randrange(15)} {rng.choice(answers)}" for at in begins)
        found.append(has_an_order(history_of(text).calls))
        assert (violations(text) == 0) == found[-1], text
    assert 50 < sum(found) < 250


@pytest.mark.smoke
def test_the_command_judges_a_file_of_calls_and_shows_the_key_s_history(tmp_path, capfd):
    path, history = tmp_path / "history.jsonl", history_of(BAD["a token is taken twice"])
    write_history(path, history)
    assert read_history(path).calls == history.calls
    assert main(["chaos", "check", str(path)]) == 1
    out, err = capfd.readouterr()
    assert "values\tred" in out
    assert [line.split(": ")[1] for line in err.splitlines()[1:4]] == ["set a -> OK", "getdel -> a", "getdel -> a"]


@pytest.mark.parametrize("steps", ['[["pop"]]', '[["incr","x"]]', '[["set"]]', "[[]]", "[]", '["get"]'])
def test_a_file_with_a_malformed_step_is_refused(tmp_path, steps):
    path = tmp_path / "history.jsonl"
    write_history(path, history_of("0-10 get -> nil"))
    path.write_text(path.read_text().replace('[["get"]]', steps))
    with pytest.raises(HistoryError, match="line 2: steps"):
        read_history(path)
