"""The table of refused and failed requests."""

import pytest

from zephyr.telemetry.error_stats import OTHERS, RECENT_S, ROWS_MAX, ErrorStats, Sender

APPLICATION = Sender("redis", "10.0.0.1:1000")


def counts(troubles):
    return {row.command: row.count for row in troubles.rows()}


def test_a_row_tells_recent_requests_from_old_ones_and_keeps_few_steps():
    troubles = ErrorStats()
    for second in range(1000):
        troubles.count(APPLICATION, "GET", "wrong-type", "", second)
    (row,) = troubles.rows()
    assert (row.count, row.recent(999), row.recent(1000 + RECENT_S), len(row.steps)) == (1000, RECENT_S, 0, 12)


@pytest.mark.parametrize("repeats", [1, 3])
def test_a_flood_of_names_neither_grows_the_table_nor_hides_a_later_error(repeats):
    troubles, flooder = ErrorStats(), Sender("redis", "10.0.0.1:2000")
    for number in range(1000):
        troubles.count(flooder, f"X{number}", "unknown-command", "", number / 100, count=repeats, is_public=False)
        if number in (500, 700):
            troubles.count(APPLICATION, "MINE", "unknown-command", "", number / 100, is_public=False)
    assert (len(troubles.rows()), counts(troubles)["MINE"]) == (ROWS_MAX + 1, 2)
    assert troubles.by_reason() == {("redis", "unknown-command"): 1000 * repeats + 2}
    assert sum(row.recent(10) for row in troubles.rows()) == 1000 * repeats + 2


def test_a_flood_from_many_connections_does_not_hide_a_command_of_redis():
    troubles = ErrorStats()
    troubles.count(APPLICATION, "LPOP", "unknown-command", "", 0)
    for number in range(200):
        troubles.count(Sender("redis", f"10.0.0.2:{number}"), f"X{number}", "unknown-command", "", 1, is_public=False)
    assert counts(troubles)["LPOP"] == 1


def test_old_rows_make_room_before_recent_ones():
    troubles = ErrorStats()
    for number in range(ROWS_MAX):
        troubles.count(Sender("redis", str(number)), f"OLD{number}", "wrong-type", "", number, count=100)
    for name in ("A", "B"):
        troubles.count(APPLICATION, name, "unknown-command", "", 1000, is_public=False)
    assert [counts(troubles).get(name) for name in ("A", "B", "OLD0", "OLD2", OTHERS)] == [1, 1, None, 100, 200]
