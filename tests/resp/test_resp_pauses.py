"""After a pause of the node, nothing begins that a client may have given up. Both ports, with a real node."""

import asyncio
import json

import aiohttp
import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import NEVER_S, until
from zephyr.api.commands import CommandLayer
from zephyr.system.clock import monotonic_s

KEYS = [f"k{number}" for number in range(1200)]
MSET = ["MSET", *(word for key in KEYS for word in (key, "old"))]
FLUSH_STAMP = b"\0"
ABANDONED = {
    "MSET": (b"k0", [MSET]),
    "DEL": (b"k0", [["DEL", *KEYS]]),
    "pipeline on one key": (b"k0", ["SET k0 old"] * 100),
    "scripts on one key": (b"k0", [["EVAL", "return redis.call('incr', KEYS[1])", 1, "k0"]] * 5),
    "MULTI": (b"k0", ["MULTI", *(f"SET {key} old" for key in KEYS), "EXEC"]),
    "MULTI with steps": (b"k0", ["MULTI", "SET k0 old", "FLUSHALL", "SET k1 old", "EXEC"]),
    "RENAME before it writes": (b"from", ["RENAME from to"]),
    "RENAME before it deletes": (b"to", ["RENAME from to"]),
    "FLUSHALL": (FLUSH_STAMP, ["FLUSHALL"]),
}
"""The key that the node waits for when it is paused, and the commands."""


@pytest.fixture
async def served():
    async with serving() as served:
        served.paused_until_s = monotonic_s() + 100 * NEVER_S  # No real stall of this machine counts.
        served.api.commands.pauses.tick(served.paused_until_s)
        yield served


def pause(served, deadlines):
    served.paused_until_s += deadlines * NEVER_S
    served.api.commands.pauses.tick(served.paused_until_s)


async def pause_at(served, key):
    """Pause the node beyond the deadline while it waits for a key. Return the number of requests that had begun."""
    await until(lambda: key in served.asked)
    pause(served, 2)
    begun = len(served.asked)
    served.release()
    return begun


async def begun_after_a_pause(served, key, commands):
    """Return the requests that reach the cluster after the pause, and the last reply."""
    redis = await served.connect()
    await redis("SET from v")
    served.asked.clear()
    served.holding = {key}
    redis.send(*commands)
    begun = await pause_at(served, key)
    replies = await redis.read(len(commands))
    return served.asked[begun:], replies[-1]


@pytest.mark.parametrize("case", ABANDONED)
async def test_nothing_of_an_abandoned_command_begins(served, case):
    late, reply = await begun_after_a_pause(served, *ABANDONED[case])
    assert late == []
    assert "paused" in str(reply)
    assert await (await served.connect())("SET k0 new") == "+OK"


@pytest.mark.parametrize("case", ["pipeline on one key", "RENAME before it writes", "RENAME before it deletes"])
async def test_the_mutant_that_submits_without_the_check_is_found(served, monkeypatch, case):
    submit = CommandLayer.submit

    def unchecked(self, *arguments):
        with monkeypatch.context() as patch:
            patch.setattr(CommandLayer, "begin", lambda *_: 0.0)
            return submit(self, *arguments)

    monkeypatch.setattr(CommandLayer, "submit", unchecked)
    late, _ = await begun_after_a_pause(served, *ABANDONED[case])
    assert late


@pytest.mark.parametrize(
    ("case", "error"),
    [
        ("MSET", "-ERR outcome unknown"),
        ("DEL", "-ERR outcome unknown"),
        ("RENAME before it deletes", "-ERR outcome unknown"),
        ("RENAME before it writes", "-TRYAGAIN deadline passed"),
        ("FLUSHALL", "-TRYAGAIN deadline passed"),
        ("pipeline on one key", "-ERR deadline passed"),
    ],
)
async def test_only_a_command_of_which_nothing_ran_says_so(served, case, error):
    _, reply = await begun_after_a_pause(served, *ABANDONED[case])
    assert reply.startswith(error)


async def stall_at_each(served, keys):
    """Stall the node for 0.4 deadlines while it waits for each of these keys."""
    for at, key in enumerate(keys):
        await until(lambda key=key: key in served.asked)
        pause(served, 0.4)
        await asyncio.sleep(0.02)
        served.release()
        served.holding = set(keys[at + 1 :])


@pytest.mark.parametrize("commands", [[MSET], [f"SET {key} old" for key in KEYS]], ids=["MSET", "pipeline"])
@pytest.mark.parametrize("is_served", [True, False])
async def test_short_stalls_add_up_only_since_the_last_service(served, monkeypatch, commands, is_served):
    monkeypatch.setattr("zephyr.system.pauses.CATCH_UP_MAX_S", NEVER_S)
    redis, keys = await served.connect(), [key.encode() for key in KEYS[:1000:200]]
    served.holding = set(keys)
    redis.send(*commands)
    if not is_served:
        await until(served.held)
        pause(served, 0.4)
        pause(served, 0.4)
    await stall_at_each(served, keys if is_served else keys[:1])
    replies = await redis.read(len(commands))
    assert (set(replies) == {"+OK"}) is is_served


async def over_http(served, method, path, body=None):
    async with (
        aiohttp.ClientSession() as session,
        session.request(method, f"http://{served.http.bound_address}{path}", data=body) as response,
    ):
        return response.status, await response.json(content_type=None)


@pytest.mark.parametrize(("catch_up_s", "is_served"), [(0.001, True), (NEVER_S, False)])
async def test_in_http_short_stalls_add_up_if_they_follow_each_other(served, monkeypatch, catch_up_s, is_served):
    monkeypatch.setattr("zephyr.system.pauses.CATCH_UP_MAX_S", catch_up_s)
    keys = [key.encode() for key in KEYS[:1000:200]]
    served.holding = set(keys)
    body = json.dumps([{"op": "put", "key": key, "text": "old"} for key in KEYS[:1000]])
    response = asyncio.create_task(over_http(served, "POST", "/batch", body))
    await stall_at_each(served, keys if is_served else keys[:3])
    assert ({row["status"] for row in (await response)[1]} == {201}) is is_served


async def test_the_rest_of_an_http_batch_does_not_begin(served):
    served.holding = {b"k0"}
    body = json.dumps([{"op": "put", "key": "k0", "text": "old"}] * 3)
    response = asyncio.create_task(over_http(served, "POST", "/batch", body))
    begun = await pause_at(served, b"k0")
    _, rows = await response
    assert [row.get("type") for row in rows] == [None, *["urn:zephyr:problem:deadline-passed"] * 2]
    assert len(served.asked) == begun


async def test_an_http_flush_does_not_go_on(served):
    served.holding = {FLUSH_STAMP}
    response = asyncio.create_task(over_http(served, "DELETE", "/kv/?prefix="))
    begun = await pause_at(served, FLUSH_STAMP)
    assert (await response)[0] == 503
    assert len(served.asked) == begun


async def test_a_pause_within_the_clients_own_deadline_refuses_nothing():
    async with serving(request_timeout=1.0) as served:
        served.holding, pauses = {b"k0"}, served.api.commands.pauses
        body = json.dumps([{"op": "put", "key": "k0", "text": "old"}] * 2)
        response = asyncio.create_task(over_http(served, "POST", "/batch?timeout=60s", body))
        await until(lambda: served.asked)
        for second in (0, 30):
            pauses.tick(monotonic_s() + NEVER_S + second)
        served.release()
        assert [row["status"] for row in (await response)[1]] == [201, 204]
