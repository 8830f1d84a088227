"""The date of data that a connection reads while it is behind."""

import pytest

from zephyr.api.arrivals import IN_TRANSIT_BYTES_MAX, ArrivalTimes


def behind(request_count=9):
    arrivals = ArrivalTimes(timeout_s=2)
    arrivals.fall_behind(100)
    arrivals.request_count = request_count
    return arrivals


def after_wait(arrivals, emptied_s, waited_s, *, begins_request=True, is_idle=True):
    arrivals.note_empty(emptied_s)
    return arrivals.date(emptied_s + waited_s, 100, begins_request=begins_request, is_idle=is_idle)


def test_a_short_delay_ends_with_the_first_wait_between_requests():
    assert after_wait(behind(), 101, 0.5**10) == 101 + 0.5**10


def test_short_delays_add_up_unless_the_network_is_slower_than_the_node():
    arrivals = behind()
    dates = [after_wait(arrivals, 100 + second, 0.001, begins_request=False) for second in range(1, 9)]
    assert dates[-1] == pytest.approx(100, abs=0.01)
    assert after_wait(behind(), 100.25, 0.5, begins_request=False) == 100.75


def test_a_backlog_that_trickles_in_keeps_its_date_until_the_waits_between_requests_add_up():
    arrivals = behind()
    assert {after_wait(arrivals, second, 0.9, begins_request=False) for second in range(105, 120)} == {100}
    assert [after_wait(arrivals, second, 0.1) for second in (120, 121, 122)] == [100, 100, 122.1]


@pytest.mark.parametrize(("request_count", "is_idle", "date"), [(1, True, 105.125), (1, False, 100), (2, True, 100)])
def test_a_client_that_waits_for_each_reply_has_no_backlog(request_count, is_idle, date):
    assert after_wait(behind(request_count), 105, 0.125, is_idle=is_idle) == date


def test_the_time_in_which_the_node_does_not_read_is_no_wait_for_the_client():
    arrivals = behind()
    arrivals.note_empty(101)
    arrivals.fall_behind(101)
    assert arrivals.date(110, 100, begins_request=True, is_idle=True) == 100


def test_the_date_of_an_endless_pipeline_stays_behind_by_more_than_sockets_hold():
    arrivals, size_bytes = behind(), IN_TRANSIT_BYTES_MAX // 10
    ages = [now - arrivals.date(now, size_bytes, begins_request=True, is_idle=False) for now in range(101, 200)]
    assert 10 <= min(ages[10:]) < max(ages) < 25
