"""An exception in the code that serves one client ends that request or connection, wherever it is raised."""

import asyncio
import contextlib
import gc
import itertools
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

import zephyr.api
from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.api.admission.queues import InFlightLimit

API = Path(zephyr.api.__file__).parent
SERVING = tuple(
    str(API / name) for name in ("resp/run/", "resp/wire/", "resp/connection.py", "connection.py", "commands.py")
)
COMMANDS = [
    "INCR a", "INCR a", "INCR a", "GET a", "GET a", "GETSET a 1", "MGET a b", ["EVAL", "return 1", 1, "a"],
    "MSET a 1 b 2", "MULTI", "INCR a", "PUBLISH news 1", "EXEC", "RENAME a b", "NONSENSE", "PUBLISH news 2",
    ["SMISMEMBER", "none", *range(1100)], "QUIT",
]  # fmt: skip


class Injection:
    """Notes the functions that are entered, and lets the first call of one of them raise."""

    def __init__(self, place=None):
        self.place, self.places, self.has_raised = place, {}, False

    def __call__(self, frame, _event, _argument):
        code = frame.f_code
        if code.co_filename.startswith(SERVING) and "<" not in code.co_name:
            self.places[code] = None
            if code is self.place and not self.has_raised:
                self.has_raised = True
                raise LookupError("injected")


async def play(injection):
    """Return what has reached the loop's handler, and what the node has logged and counted."""
    escaped = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: escaped.append(context))
    async with serving() as served:
        redis, other, gate = await served.connect(), await served.connect(), served.admission.light
        await until(lambda: len(served.api.sessions) == 2)
        gate.window, window, served.holding = InFlightLimit(0, 0, float("inf")), gate.window, {b"a"}
        tracer = sys.gettrace()
        with capture_logs() as logs, contextlib.suppress(ConnectionError):
            sys.settrace(injection)
            try:
                redis.send(*COMMANDS)
                ending = asyncio.create_task(redis.ended())
                while not ending.done():
                    await asyncio.sleep(0)
                    if gate.waiting:
                        gate.window = window
                        gate.wake()
                    elif served.held():
                        served.release_one(b"a")
                await ending
            finally:
                sys.settrace(tracer)
        gate.window = window
        served.release()
        assert await other("SET c 1", "MGET c c") == ["+OK", [b"1", b"1"]]
        redis.writer.transport.abort()
        await until(lambda: len(served.api.sessions) == 1 and not served.api.listener.tasks)
        assert served.admission.responses.used_bytes + served.admission.bodies.used_bytes == 0
        assert not served.api.commands._operations._in_flight
        is_counted = 'reason="internal-error"' in served.metrics()
        return escaped, "request-failed" in [entry["event"] for entry in logs], is_counted


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # It was on its way to the function that raised.
@pytest.mark.parametrize("share", [0, *(pytest.param(share, marks=pytest.mark.nightly) for share in range(1, 8))])
async def test_a_fault_in_any_function_is_logged_and_counted_and_ends_no_other_client(share):
    survey = Injection()
    assert await play(survey) == ([], False, False)
    assert len(survey.places) > 100
    for place in itertools.islice(survey.places, share, None, 8):
        injection = Injection(place)
        result = await play(injection)
        assert not injection.has_raised or result == ([], True, True), place.co_qualname
    gc.collect()


async def test_a_fault_in_a_draft_is_logged_and_counted(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.redis.draft.Draft.open", None)
    with capture_logs() as logs:
        assert all("internal error" in reply for reply in await redis("HLEN a", "HSET a b c"))
    assert [entry["event"] for entry in logs] == ["request-failed"] * 2
    assert 'reason="internal-error"} 2' in served.metrics()
