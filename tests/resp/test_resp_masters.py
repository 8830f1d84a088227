"""When a node announces itself at `--redis`. Jedis leaves a dead master for no other reason."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest

from zephyr.api.resp.cluster.masters import SWITCH_MASTER, Masters
from zephyr.api.resp.server import RedisApi
from zephyr.config import MEMBERS_MAX, Settings
from zephyr.protocol.model import Member

FROM_C_TO_A = [(SWITCH_MASTER, b"mymaster c 1 a 1")]


def member(name):
    return Member(name, "", "", "", 1).extended(sentinel=f"{name}:1")


@pytest.fixture
def node():
    return SimpleNamespace(member=member("a"), settings=Settings(cluster="mymaster"))


@pytest.fixture
def masters(node):
    return Masters(node, "a:1")


@pytest.fixture
def events(node, masters):
    """Return a function that sets the view of node a, and returns its new events."""

    def with_view(reached, *, is_ready, ring="abc"):
        rows = [SimpleNamespace(member=member(name), in_ring=True, routable=name in reached) for name in ring]
        node.view, node.readiness = SimpleNamespace(members=rows, owners=ring), lambda: "" if is_ready else "copying"
        return masters.events()

    assert with_view("abc", is_ready=True) == []
    return with_view


@pytest.mark.parametrize("unready_polls", range(3))
def test_a_lost_peer_is_announced_once_as_soon_as_the_node_is_ready(events, unready_polls):
    for _ in range(unready_polls):
        assert events("ab", is_ready=False) == []
    assert events("ab", is_ready=True) == FROM_C_TO_A
    assert events("ab", is_ready=True) == []


def test_a_peer_that_is_back_by_then_keeps_its_clients(events):
    assert events("ab", is_ready=False) == []
    assert events("abc", is_ready=True) == []


def test_a_node_that_stays_unready_remembers_a_bounded_number_of_replaced_peers(events, masters):
    for number in range(2 * MEMBERS_MAX):
        ring = ["a", "b", f"c{number}"]
        assert events(ring, is_ready=False, ring=ring) == []
    assert len(masters.unannounced) == MEMBERS_MAX
    assert events(ring, is_ready=True, ring=ring) == FROM_C_TO_A


async def test_the_announcement_does_not_wait_for_another_change_of_the_view(events, masters, node):
    assert events("ab", is_ready=False) == []
    pushed = asyncio.Queue()
    api = SimpleNamespace(
        view_changed=asyncio.Event(),
        push_events=lambda: pushed.put_nowait(masters.events()),
        masters=masters,
        balancer=SimpleNamespace(due_s=inf),
        sample=lambda _now_s: None,
        samples=SimpleNamespace(due_s=inf),
        topology=None,
    )
    following = asyncio.create_task(RedisApi.follow(api))
    try:
        async with asyncio.timeout(10):
            assert await pushed.get() == []
            node.readiness = lambda: ""
            assert await pushed.get() == FROM_C_TO_A
    finally:
        following.cancel()
        await asyncio.wait([following])
