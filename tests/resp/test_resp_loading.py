"""PING at a node that has no ring yet."""

from types import SimpleNamespace

import pytest

from tests.support.resp.wire import connected, serving
from zephyr.config import parse_address
from zephyr.node.view import NodeView

LOADING = "-LOADING this node has no ring yet; /readyz says why"


@pytest.fixture
async def loading(monkeypatch):
    """A node whose view has no ring, until the test undoes its patches."""
    async with serving(redis_sentinel_port="127.0.0.1:0", redis_cluster_port="127.0.0.1:0") as served:
        view = served.api.commands.node.view
        monkeypatch.setattr(NodeView, "view", SimpleNamespace(members=view.members, owners=()))
        yield served


async def test_ping_says_loading_until_the_first_ring(loading, monkeypatch):
    redis = await loading.connect()
    async with connected(parse_address(loading.api.cluster_address)[1]) as cluster:
        assert [*await redis("PING", "PING text"), await cluster("PING")] == [LOADING] * 3
    monkeypatch.undo()
    assert await redis("PING") == "+PONG"
    assert b"errorstat_LOADING:count=3" in await redis("INFO errorstats")
    assert "not-ready" not in loading.metrics(), "waiting for a start is no failure"


async def test_ping_says_loading_while_the_node_reads_its_state_file(served, redis, monkeypatch):
    monkeypatch.setattr(served.api.commands, "node", None)
    assert await redis("PING") == LOADING


async def test_a_sentinel_needs_no_ring_to_answer_a_ping(loading):
    async with connected(parse_address(loading.api.sentinel_address)[1]) as sentinel:
        assert await sentinel("PING") == "+PONG"


@pytest.mark.parametrize(("protocol", "pong"), [(2, [b"pong", b""]), (3, "+PONG")])
async def test_a_subscriber_needs_no_ring_to_get_a_pong(loading, protocol, pong):
    redis = await loading.connect()
    await redis(f"HELLO {protocol}", "SUBSCRIBE +switch-master")
    assert await redis("PING") == pong
