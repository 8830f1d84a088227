"""A command's outcome depends on neither its neighbours in a pipeline, nor the role that its client had earlier."""

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.protocol.model import Failure, Outcome
from zephyr.protocol.tokens import Role, TokenLine
from zephyr.redis.replies import Error


@pytest.mark.parametrize(
    "outcome",
    [Outcome(replies=Error("ERR too much work")), Outcome(Failure.TOO_LARGE, "too large")],
    ids=["limit", "memory"],
)
async def test_updates_run_one_by_one_if_together_they_meet_a_limit(served, redis, outcome):
    submit = served.submit

    def limited(request, *arguments):
        return outcome if len(getattr(request, "commands", ())) > 1 else submit(request, *arguments)

    served.submit, served.holding = limited, {b"a"}
    redis.send(*["INCR a"] * 40, "GET a", "EXPIRE a 100", "INCR a")
    await until(served.held)
    served.release()
    assert await redis.read(43) == [*range(1, 41), b"40", 1, 41]


async def test_each_command_of_a_pipeline_has_the_whole_limit_of_work(served, redis, monkeypatch):
    await redis(["RPUSH", "l", *range(2000)])
    monkeypatch.setattr("zephyr.redis.draft.WORK_MAX", 1 << 20)
    served.holding = {b"l"}
    redis.send(*[f"LREM l 1 {1999 - number}" for number in range(33)], "EXPIRE l 100")
    await until(served.held)
    served.release()
    assert await redis.read(34) == [1] * 34


@pytest.mark.smoke
async def test_a_read_of_several_sets_holds_no_more_than_the_limit_of_their_replies(served, redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.run.fan_out.SETS_BYTES_MAX", 1 << 20)
    monkeypatch.setattr("zephyr.api.resp.run.fan_out.VALUES_BYTES_MAX", 0)
    await redis(["SADD", "s", *(b"%03d" % number * 1000 for number in range(100))], "SADD t x")
    assert await redis("SINTER s s s t") == []
    assert "exceed" in await redis(["SINTER", *"s" * 20, "t"])
    await until(lambda: served.admission.responses.used_bytes == 0)


async def test_a_queued_command_needs_its_role_when_it_runs():
    async with serving(tokens="file") as served:
        served.api.commands.access.load([TokenLine("app", Role.ADMIN, "the-secret-of-app")])
        redis = await served.connect()
        queued = ["CLIENT KILL TYPE pubsub", ["EVAL", "return 1", 0], "SCRIPT FLUSH", "SLOWLOG GET", "GET a", "KEYS *"]
        await redis("AUTH the-secret-of-app", "MULTI", *queued, "PING")
        served.api.commands.access.load([TokenLine("app", Role.MONITOR, "the-secret-of-app")])
        assert [str(reply).split()[0] for reply in await redis("EXEC")] == ["-NOPERM"] * len(queued) + ["+PONG"]
