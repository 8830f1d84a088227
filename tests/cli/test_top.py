"""`zephyr top`: the table that it makes of two answers, and the effect of each key."""

import pytest

from tests.support.api.complete import complete
from tests.support.cli.scripted_node import run
from zephyr.cli.top import COLUMNS, NodeTable, quantile_s, rows_of
from zephyr.documents.cluster import Cluster
from zephyr.documents.merges import merged_errors, merged_slow


def node(node_id, *, gets=0, hits=0, misses=0, epoch=1, copying=0, authority="both", slow=0, size=50):
    info = {
        "epoch": epoch, "requests": {"get": gets, "page": 1_000_000}, "hits": hits, "misses": misses, "items": 12_345,
        "bytes": size, "bytes_max": 100, "slots_pending": copying,
        "durations": {"0.001": gets - slow, "0.5": slow, "+Inf": 0},
    }  # fmt: skip
    views = {
        "authority": authority, "gossip": {"event_loop_lag_s": 0.002}, "ring": {"epoch": "7", "owners": ["n1", "n2"]},
    }  # fmt: skip
    return {"id": node_id, "reason": "", "views": views, "info": info}


def answer(at_ms, *nodes, not_asked=()):
    whole = complete({"node": nodes[0]["id"], "now_unix_ms": at_ms, "nodes": nodes, "not_asked": not_asked}, Cluster)
    return whole | {"troubles": merged_errors(whole["nodes"]), "slow": merged_slow(whole["nodes"])}


SILENT = {"id": "n9", "reason": "no response within 1 s", "views": None, "info": None}


def shown(table: NodeTable) -> list[str]:
    return [row.node for row in table.shown()]


def test_rates_are_those_between_two_answers_and_pages_do_not_count():
    before, now = answer(1000, node("n1", gets=10)), answer(3000, node("n1", gets=210, hits=30, misses=10, slow=50))
    [row] = rows_of(now, before)
    assert (row.requests_s, row.hit_ratio, row.memory_ratio) == (100.0, 0.75, 0.5)
    assert row.p99_s == 0.5


def test_a_node_that_restarted_has_no_rates_until_the_next_answer():
    [row] = rows_of(answer(3000, node("n1", gets=3, epoch=2)), answer(1000, node("n1", gets=500)))
    assert row.requests_s is None


@pytest.mark.parametrize(
    ("durations", "expected"), [({}, None), ({"0.1": 99, "1": 1}, 0.1), ({"0.1": 98, "1": 2}, 1.0)]
)
def test_the_quantile_is_the_bound_below_which_99_of_100_stay(durations, expected):
    assert quantile_s(durations) == expected


@pytest.fixture
def table():
    made = NodeTable()
    before = answer(0, node("a1"), node("b2"), node("a3"), SILENT)
    made.take(answer(1000, node("a1", gets=5), node("b2", gets=90, copying=3), node("a3", gets=7), SILENT), before)
    return made


def test_a_letter_sorts_by_its_column_and_turns_the_order_when_pressed_again(table):
    assert shown(table) == ["a1", "a3", "b2", "n9"]
    table.press("r")
    assert shown(table) == ["b2", "a3", "a1", "n9"], "the largest first, and unknown values last"
    table.press("r")
    assert shown(table) == ["a1", "a3", "b2", "n9"]


def test_a_filter_is_typed_kept_and_dropped(table):
    for key in "/aq":
        assert table.press(key), "a letter that is typed quits nothing"
    table.press("\x7f")
    assert shown(table) == ["a1", "a3"]
    table.press("\n")
    assert not table.press("q")
    assert shown(table) == ["a1", "a3"]
    table.press("/")
    table.press("\x1b")
    assert len(shown(table)) == 4


def test_every_column_has_a_key_of_its_own_that_does_nothing_else():
    keys = [column.key for column in COLUMNS.values()]
    assert len({*keys, "q", "/", " "}) == len(keys) + 3


def test_nothing_is_wider_than_80_characters_or_higher_than_the_terminal(table):
    nodes = [node("x" * 64, gets=10**9, slow=10**8, copying=16_384, authority="gossip") for _ in range(50)]
    table.take(answer(1000, *nodes, not_asked=["n"] * 150), answer(0, *[node("x" * 64) for _ in range(50)]))
    lines = [line for line, _ in table.lines(24)]
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert "150 not asked" in lines[0]


def test_a_hot_key_is_shown_with_the_node_that_it_burdens_most():
    one, two = node("n1"), node("n2")
    one["info"]["hot_keys"], two["info"]["hot_keys"] = {"a%20b": 0.2, "c": 0.1}, {"a%20b": 0.4}
    table = NodeTable()
    table.take(answer(0, one, two, SILENT), None)
    assert [line for line, _ in table.lines(24)][-1] == "Hot keys: a%20b (40 % at n2), c (10 % at n1)"


def test_the_database_of_a_hot_key_is_not_escaped_like_its_name():
    one, table = node("n1"), NodeTable()
    one["info"]["hot_keys"] = {"a%3A%20b (database 1)": 0.2}
    table.take(answer(0, one), None)
    assert table.hot_keys == "a:%20b (database 1) (20 % at n1)"


def test_a_node_that_is_silent_says_why(table):
    assert "n9             no response within 1 s" in [line for line, _ in table.lines(24)]


def test_the_number_of_the_ring_does_not_read_as_a_share_of_its_owners(table):
    assert "ring 7 has 2 owners" in table.summary


@pytest.mark.parametrize(
    ("since_s", "words"), [(20, "1 of 1 nodes respond, n4 died;"), (3600, "1 of 1 nodes respond;")]
)
def test_the_summary_names_a_recent_death_after_its_row_has_gone(since_s, words):
    survivor, table = node("n1"), NodeTable()
    survivor["views"]["members"] = [{"id": "n4", "gossip": {"state": "dead", "since_s": since_s}}]
    table.take(answer(0, survivor), None)
    assert table.summary.startswith(words)


def troubled(node_id, *, recent=5, age_s=1.0, key="big%1B%5B2J%E2%80%AE", took_s=0.002):
    said, sent = node(node_id), {"protocol": "redis", "client": f"10.0.0.7:{recent}", "client_name": "shop"}
    said["info"]["troubles"] = [
        {**sent, "command": "LPOP", "reason": "unknown-command", "count": 100, "recent": recent, "age_s": age_s},
        {**sent, "command": "GET", "reason": "wrong-type", "count": 9999, "recent": 0, "age_s": 5000.0},
    ]
    large = {"command": "HGETALL", "key": key, "database": 2, "reply_bytes": 3 << 20, "is_large": True}
    said["info"]["slow"] = [
        {**sent, "command": "PUT /kv", "key": None, "count": 1, "age_s": 9.0, "took_s": 1.5, "wait_s": 1.4},
        {**sent, **large, "count": 4, "age_s": age_s, "took_s": took_s, "run_s": took_s},
    ]
    return said


def test_errors_and_slow_requests_are_summed_over_the_nodes_and_large_ones_come_first():
    table = NodeTable()
    table.take(answer(0, troubled("n1", age_s=8.0, took_s=0.004), troubled("n2", recent=7), node("n3"), SILENT), None)
    assert [" ".join(line.split()) for line, _ in table.lines(24)][-5:] == [
        "Errors/min Ago Command Reason Last client",
        "12 1 s LPOP unknown-command 10.0.0.7:7 shop",
        "Slow Ago Phase Size Times Request",
        "4.0 ms 1 s run 3 MiB 8 HGETALL big%1B%5B2J%E2%80%AE (database 2)",
        "1.5 s 9 s wait 0 B 2 PUT /kv",
    ]


def test_errors_that_have_stopped_share_one_line_and_a_summary_replaces_the_reason():
    said, table = troubled("n1"), NodeTable()
    lpop = said["info"]["troubles"][0]
    stopped = [{**lpop, "command": f"X{number}", "recent": 0, "age_s": 70.0} for number in range(20)]
    said["info"] |= {"slow": [], "troubles": [{**lpop, "summary": "not supported"}, *stopped]}
    table.take(answer(0, said), None)
    assert [" ".join(line.split()) for line, _ in table.lists(24)][1:] == [
        "5 1 s LPOP not supported 10.0.0.7:5 shop",
        "20 kinds of errors have stopped; see zephyr top --show errors",
    ]


@pytest.mark.parametrize("is_terminal", [False, True])
def test_many_nodes_leave_room_for_both_lists_and_their_text_stays_text(monkeypatch, is_terminal):
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    nodes, table = [troubled(f"n{number}", key=f"%0A%1B%E2%80%AE{number}" * 50) for number in range(50)], NodeTable()
    nodes[0]["info"]["troubles"][0] |= {"command": "\x1b[2J\n\u202e", "client": None}
    table.take(answer(0, *nodes), None)
    lines = [line for line, _ in table.lines(24)]
    assert (len(lines), max(map(len, lines)), all(map(str.isprintable, lines))) == (23, 80, True)
    assert all(word in "".join(lines) for word in ("LPOP", "HGETALL", "\\x1b[2J", "n0 "))


@pytest.mark.parametrize(
    ("table", "words"),
    [("errors", "    no \\x1b[2J pops"), ("errors", "9999 in all"), ("slow", "2.0 ms"), ("nodes", "50 %")],
)
def test_a_table_that_is_printed_once_fits_a_terminal(node, capfdbinary, monkeypatch, table, words):
    said = troubled("n1")
    said["info"]["troubles"][0]["detail"] = "no \x1b[2J\npops"
    for at_ms in (0, 1000) if table == "nodes" else (0,):  # Rates need two responses.
        node.will_answer(200, answer(at_ms, said))
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    code, out, _ = run(capfdbinary, "top", "--show", table, "--interval", "1ms")
    lines = out.decode().splitlines()
    assert (code, max(map(len, lines)) <= 80, any(words in line for line in lines)) == (0, True, True), lines


def test_a_row_for_programs_has_the_hottest_key_of_its_node():
    one, table = node("n1"), NodeTable()
    one["info"] |= {"hot_keys": {"user%3A1": 0.6, "other": 0.1}, "hot_key_ratio": 0.6}
    table.take(answer(0, one, node("n2")), None)
    assert [(row.hot_key, row.hot_key_ratio) for row in table.shown()] == [("user:1", 0.6), (None, None)]
