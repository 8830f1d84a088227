"""A node that drains, or cannot serve, sends its clients away. Both ports, with a real node."""

import asyncio
from dataclasses import replace

import aiohttp
import pytest

from tests.support.api.http_server import PATIENT
from tests.support.resp.wire import connected, serving
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.api import errors, listener
from zephyr.api.client_socket import ClientLimits
from zephyr.api.resp.cluster import masters
from zephyr.api.resp.cluster.masters import MasterCandidate, Masters
from zephyr.config import parse_address
from zephyr.node import Node
from zephyr.protocol.model import Failure


@pytest.fixture
async def served(monkeypatch):
    monkeypatch.setattr(listener, "QUIET_WAIT_S_MAX", NEVER_S)
    async with serving() as served:
        yield served


# --- draining -----------------------------------------------------------------------------------------


async def test_draining_finishes_the_pipelines_that_have_arrived(served, redis):
    served.holding, idle = {b"a"}, await served.connect()
    redis.send("INCR a", "MULTI", "INCR a", "EXEC")
    await until(lambda: served.asked)
    drained = asyncio.create_task(served.http.drain(WAIT_MAX_S))
    assert await idle.ended() == b""
    served.release()
    assert await redis.ended() == b":1\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n"
    await drained


async def test_a_draining_node_serves_a_client_until_it_is_quiet_or_time_runs_short():
    async with serving(replace(PATIENT, quiet_s=NEVER_S, burst_s=NEVER_S)) as served:
        redis = await served.connect()
        await redis("WATCH a")
        served.http.stop_accepting()
        await until(lambda: served.api.listener.is_hurried)
        assert [await redis(command) for command in ("MULTI", "INCR a", "EXEC")] == ["+OK", "+QUEUED", [1]]
        assert await redis.ended() == b""


async def test_a_busy_client_is_not_closed_after_a_reply_while_there_is_time(monkeypatch):
    monkeypatch.setattr(listener, "QUIET_WAIT_S_MAX", NEVER_S)
    async with serving(replace(PATIENT, quiet_s=NEVER_S, burst_s=NEVER_S)) as served:
        redis = await served.connect()
        await redis("PING")
        served.http.stop_accepting()
        assert [await redis("INCR a") for _ in range(5)] == [1, 2, 3, 4, 5]


def quiet_moments_ms(replies_ms):
    """Look at a client each millisecond of a second."""
    rhythm = listener.IdlePredictor(0)
    lasts = {now: max(at for at in replies_ms if at <= now) for now in range(1000)}
    return [now for now, last in lasts.items() if rhythm.is_quiet(last / 1000, now / 1000, ClientLimits())]


@pytest.mark.parametrize("pace_ms", [20, 50, 100, 250])
def test_a_client_with_a_steady_pace_is_closed_far_from_its_next_command(pace_ms):
    moments = quiet_moments_ms(range(0, 1000, pace_ms))
    assert moments[0] < 2 * pace_ms
    assert all(0 < now % pace_ms <= pace_ms / 2 for now in moments)


def test_a_client_is_not_closed_within_a_burst_but_after_it():
    assert 300 < quiet_moments_ms(range(0, 100, 3))[0] < 500


async def test_a_client_that_never_pauses_gets_the_reply_of_each_command_that_ran(served, redis):
    served.holding = {b"a"}
    redis.send("INCR a", "INCR b", "INCR a")
    await until(served.held)
    served.http.stop_accepting(0)
    await until(lambda: 'cause="stopping"} 1' in served.metrics())
    redis.send("INCR c")
    served.release()
    assert await redis.ended() == b":1\r\n:1\r\n:2\r\n"
    assert b"c" not in served.asked


async def test_a_transaction_whose_reply_has_begun_is_finished(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.parts.PART_COMMANDS_USUAL", 1)
    served.holding = {b"a"}
    await redis("MULTI", "INCR a", "INCR b", "INCR c")
    redis.send("EXEC", "INCR d")
    await until(served.held)
    served.http.stop_accepting(0)
    await until(lambda: 'cause="stopping"} 1' in served.metrics())
    served.release()
    assert await redis.ended() == b"*3\r\n:1\r\n:1\r\n:1\r\n"


async def follower_of(served, monkeypatch):
    """Return a subscriber of Sentinel at a node that has had a peer."""
    for peers in ([MasterCandidate("n2", "n2:1")], []):
        monkeypatch.setattr(Masters, "peers", lambda _self, peers=peers: peers)
        served.api.masters.events()
    follower = await served.connect()
    await follower("SUBSCRIBE +switch-master")
    return follower


async def test_sentinel_announces_a_peer_only_when_no_reply_can_be_on_its_way(monkeypatch):
    async with serving(replace(PATIENT, last_read_s=NEVER_S, close_s=NEVER_S)) as served:
        follower, redis = await follower_of(served, monkeypatch), await served.connect()
        served.holding = {b"a"}
        redis.send("INCR a")
        await until(served.held)
        served.http.stop_accepting()
        await until(lambda: served.api.listener.is_hurried)
        assert await follower("PING") == [b"pong", b""]
        served.release()
        assert await redis.ended() == b":1\r\n"
        served.api.listener._look_for_ends()
        assert await follower("PING") == [b"pong", b""]
        redis.writer.close()
        assert [text.split()[-2:] for *_, text in await follower.read(2)] == [[b"n2", b"1"]] * 2
        assert await follower.ended() == b""
        follower.writer.close()


@pytest.mark.parametrize(("left_s", "close_s"), [(0, NEVER_S), (NEVER_S, 0)])
async def test_a_command_that_does_not_end_cannot_keep_that_announcement_back(monkeypatch, left_s, close_s):
    monkeypatch.setattr(listener, "QUIET_WAIT_S_MAX", 0)
    async with serving(replace(PATIENT, last_read_s=0, close_s=close_s)) as served:
        follower, redis = await follower_of(served, monkeypatch), await served.connect()
        served.holding = {b"a"}
        redis.send("INCR a")
        await until(served.held)
        served.http.stop_accepting(left_s)
        for _ in range(2):  # The second look comes before the announcement is written.
            served.api.listener._look_for_ends()
        assert (await follower.ended()).count(b"+switch-master") == 2
        served.release()


async def test_the_node_does_not_end_before_a_client_can_have_read_its_last_reply():
    async with serving(replace(PATIENT, last_read_s=NEVER_S, close_s=NEVER_S)) as served:
        redis = await served.connect()
        await redis("INCR a")
        closed = asyncio.create_task(served.http.close())
        assert await redis.ended() == b""
        assert not (await asyncio.wait([closed], timeout=0.1))[0]
        redis.writer.close()
        await asyncio.wait_for(closed, WAIT_MAX_S)


# --- without a confirmed ring -------------------------------------------------------------------------


@pytest.fixture(params=[2.0, 4.0], ids=["briefly", "for long"])
def is_cut_off(request, served, monkeypatch):
    served.failing = {b"down": Failure.UNAVAILABLE, b"lost": Failure.UNKNOWN}
    monkeypatch.setattr(Node, "unconfirmed_s", lambda *_: request.param)
    return request.param > 3


@pytest.mark.parametrize("commands", [["GET down"], ["INCR lost"], ["MGET a down"], ["MULTI", "INCR down", "EXEC"]])
async def test_a_refusal_of_a_node_that_is_cut_off_ends_a_redis_connection(served, redis, is_cut_off, commands):
    assert (await redis("GET a", "INFO", "NONSENSE"))[0] == "$-1"
    assert "by the test" in str(await redis(*commands))
    if is_cut_off:
        assert await redis.ended() == b""
        assert 'cause="cut-off"} 1' in served.metrics()
    else:
        assert await redis("PING") == "+PONG"


@pytest.mark.parametrize(
    ("method", "path", "body", "is_refused"),
    [
        ("GET", "/kv/down", None, True),
        ("PUT", "/kv/lost", "v", True),
        ("POST", "/batch", '[{"op": "get", "key": "down"}]', True),
        ("GET", "/kv/a?r=1", None, False),
        ("GET", "/readyz", None, False),
    ],
)
async def test_a_refusal_of_a_node_that_is_cut_off_ends_an_http_connection(
    served, is_cut_off, *, method, path, body, is_refused
):
    async with (
        aiohttp.ClientSession() as session,
        session.request(method, f"http://{served.http.bound_address}{path}", data=body) as response,
    ):
        assert (response.headers.get("Connection") == "close") is (is_refused and is_cut_off)


# --- clients that ask another node only if this one seems down -----------------------------------------


def refuse(problem):
    def refusing(*_arguments):
        raise errors.RefusedError(problem, "by the test")

    return refusing


@pytest.mark.parametrize("problem", [None, errors.NOT_READY, errors.OVERLOADED, errors.DEADLINE_PASSED])
async def test_a_client_gets_the_slot_map_or_the_end_of_its_connection(monkeypatch, problem):
    async with serving(redis_cluster_port="127.0.0.1:0", redis_standalone="off") as served:
        served.api.topology = None
        redis = await served.connect()
        assert (await redis("MULTI", "CLUSTER SLOTS", "EXEC"))[2][0].startswith("-CLUSTERDOWN")
        if problem is not None:
            monkeypatch.setattr(served.api.commands, "begin", refuse(problem))
        redis.send("PING", "CLUSTER SLOTS", "PING", "INCR a")
        assert await redis.ended() == b"+PONG\r\n"
        assert not served.asked


async def test_a_node_without_cluster_support_says_so(redis):
    assert await redis("CLUSTER SLOTS", "PING") == ["-ERR This instance has cluster support disabled", "+PONG"]


async def is_welcome(port, host):
    async with connected(port, source=host) as redis:
        redis.send("HELLO 2", "QUIT")
        return bool(await redis.ended())


async def test_a_sentinel_port_that_knows_no_master_completes_no_hello():
    async with serving(redis_sentinel_port="127.0.0.1:0") as served:
        port = parse_address(served.api.sentinel_address)[1]
        assert not await is_welcome(port, "127.0.0.1")
        async with connected(port) as sentinel:
            assert await sentinel("PING") == "+PONG"
        served.api.balancer.masters = [MasterCandidate("n2", "n2:1")]
        assert await is_welcome(port, "127.0.0.1")


async def test_the_redis_port_does_so_only_for_the_last_hosts_that_have_asked_in_vain(served, monkeypatch):
    port, hosts = parse_address(served.api.bound_address)[1], [f"127.0.1.{number}" for number in range(1, 5)]
    known = [None]
    monkeypatch.setattr(masters, "UNANSWERED_HOSTS_MAX", 2)
    monkeypatch.setattr(Masters, "master", lambda _self: known[0])
    for host in hosts[:3]:
        async with connected(port, source=host) as redis:
            assert (await redis("SENTINEL GET-MASTER-ADDR-BY-NAME any")).startswith("-IDONTKNOW")
    assert [await is_welcome(port, host) for host in hosts] == [True, False, False, True]
    known[0] = MasterCandidate("n2", "n2:1")
    assert await is_welcome(port, hosts[2])
    served.api.push_events()
    known[0] = None
    assert await is_welcome(port, hosts[2])
