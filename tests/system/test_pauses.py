"""How long a socket is charged with a pause."""

import socket

from tests.support.waiting import NEVER_S, until
from zephyr.system.clock import monotonic_s
from zephyr.system.pauses import Backlog, Pauses


def paused_for(duration_s: float) -> Pauses:
    """Return the pauses of a process that has had exactly one, however busy this machine is."""
    pauses, start_s = Pauses(), round(monotonic_s() + NEVER_S)
    pauses.tick(start_s)
    pauses.tick(start_s + duration_s)
    return pauses


async def test_a_socket_keeps_the_reading_from_before_a_pause_until_it_is_empty(monkeypatch):
    monkeypatch.setattr("zephyr.system.pauses.CATCH_UP_MAX_S", NEVER_S)
    sender, receiver = socket.socketpair()
    with sender, receiver:
        sender.send(b"x")
        pauses = paused_for(3)
        backlog = Backlog(pauses, receiver.fileno)
        backlog.update()
        await until(lambda: pauses.polled_s == 3)
        assert backlog.reading_s == 0
        receiver.recv(1)
        backlog.update()
        assert backlog.reading_s == 3


async def test_a_socket_that_is_never_empty_is_not_charged_with_old_pauses(monkeypatch):
    monkeypatch.setattr("zephyr.system.pauses.CATCH_UP_MAX_S", 0.01)
    backlog = Backlog(paused_for(3))
    backlog.update(is_unfinished=True)
    assert backlog.reading_s == 0
    await until(lambda: backlog.reading_s == 3)
