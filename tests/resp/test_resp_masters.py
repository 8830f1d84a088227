"""When a node announces itself at `--redis`. Jedis leaves a dead master for no other reason."""

from types import SimpleNamespace

import pytest

from zephyr.api.resp.cluster.masters import SWITCH_MASTER, Masters
from zephyr.config import Settings
from zephyr.protocol.model import Member

FROM_C_TO_A = [(SWITCH_MASTER, b"mymaster c 1 a 1")]


@pytest.fixture
def events():
    """Return a function that sets the view of node a, and returns its new events."""
    members = [Member(name, "", "", "", 1).extended(sentinel=f"{name}:1") for name in "abc"]
    node = SimpleNamespace(member=members[0], settings=Settings(cluster="mymaster"))
    masters = Masters(node, "a:1")

    def with_view(reached, *, is_ready):
        rows = [SimpleNamespace(member=member, in_ring=True, routable=member.id in reached) for member in members]
        node.view, node.readiness = SimpleNamespace(members=rows, owners="abc"), lambda: "" if is_ready else "copying"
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
