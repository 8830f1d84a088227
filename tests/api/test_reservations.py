"""Who is asked to reserve room for a full stop, what the answers mean, and when the room is given back."""

import asyncio

import pytest

from tests.support.api.member_rows import a_node, a_row
from tests.support.waiting import until
from zephyr.api.admin import reservations
from zephyr.api.admin.reservations import DiskReservationResult, DiskReservations
from zephyr.node.view import NodeView
from zephyr.protocol.model import UNSENT
from zephyr.protocol.operations.cluster import PageText
from zephyr.protocol.operations.refusals import Refusal, bad_request


class Disk:
    def __init__(self):
        self.reserved_bytes = 0
        self.answers = asyncio.Event()
        self.answers.set()

    async def reserve(self, size_bytes):
        await self.answers.wait()
        self.reserved_bytes = size_bytes
        return "", ""

    async def unreserve(self):
        self.reserved_bytes = 0


class Links:
    def __init__(self, answer):
        self._answer = answer

    async def read(self, _member, _path, _timeout_s):
        if self._answer is None:
            raise TimeoutError
        return self._answer


def reservations_of(node, disk, links):
    return DiskReservations(lambda: NodeView(node), disk, links)


def test_only_members_that_own_data_and_run_are_asked():
    node = a_node(
        a_row("away", "", gossip="left", verdict="restarting"),
        a_row("just-gone", "", gossip="suspect", verdict="restarting"),
        a_row("back", "", verdict="restarting"),
        a_row("dead", "", gossip="dead"),
        a_row("slow", "", gossip="suspect"),
        a_row("drained", "", in_ring=False),
    )
    assert [member.id for member in reservations_of(node, Disk(), None).members()] == ["n1", "back", "slow"]


@pytest.mark.parametrize(
    ("answer", "outcome"),
    [
        (PageText(b'{"obstacle": "", "doubt": "", "later": 1}'), DiskReservationResult("")),
        (PageText(b'{"obstacle": "full"}'), DiskReservationResult("full")),
        (bad_request("it has no such page"), DiskReservationResult("it did not reply: it has no such page")),
        (Refusal(UNSENT, ("not connected",)), DiskReservationResult("it did not reply: not connected")),
        (None, DiskReservationResult("it did not reply within 8 s")),
        *(
            (PageText(text), DiskReservationResult("its reply cannot be parsed"))
            for text in (b"", b"{}", b"[]", b'{"obstacle": 0}')
        ),
    ],
)
async def test_only_a_clear_answer_is_no_obstacle(answer, outcome):
    row = a_row("n2", "")
    assert await reservations_of(a_node(row), Disk(), Links(answer)).reserve_at([row.member]) == {"n2": outcome}


async def test_the_room_is_kept_until_the_last_order_is_given_up():
    room = reservations_of(a_node(), disk := Disk(), None)
    for verb, by in (("reserve", "n2"), ("reserve", "n3"), ("release", "n2"), ("release", "n4")):
        await room.serve(verb, by)
        assert disk.reserved_bytes
    await room.serve("release", "n3")
    assert not disk.reserved_bytes


async def test_the_room_is_given_back_if_no_stop_follows(monkeypatch):
    monkeypatch.setattr(reservations, "KEPT_S", 0.01)
    room = reservations_of(a_node(), disk := Disk(), None)
    await room.serve("reserve", "n2")
    assert disk.reserved_bytes
    await until(lambda: not disk.reserved_bytes)


async def test_a_release_does_not_overtake_a_slow_reservation(monkeypatch):
    monkeypatch.setattr(reservations, "RESERVE_MAX_S", 0.01)
    room = reservations_of(a_node(), disk := Disk(), None)
    disk.answers.clear()
    assert (await room.reserve_at(room.members()))["n1"].obstacle
    release = asyncio.create_task(room.serve("release", "n1"))
    disk.answers.set()
    await release
    assert not disk.reserved_bytes
