"""How far the service of a connection moves the deadlines of its writes."""

from zephyr.api.service_timer import ServiceTimer


def test_service_extends_a_deadline_only_until_the_next_silence_is_a_gap():
    timer = ServiceTimer(timeout_s=2.0)
    timer.start(10.0)
    timer.note_served(11.5)
    assert [timer.extension_s(10.0, now_s) for now_s in (13.5, 13.6)] == [1.5, 0.0]
