"""The core hears of the long reads whose clients have gone."""

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until


@pytest.mark.parametrize("is_certain", [False, True], ids=["half-closed", "closed"])
async def test_only_the_read_of_the_client_that_has_left_is_abandoned(is_certain):
    async with serving() as served:
        calls = set()
        served.abandon = lambda request_id, _now, *, is_certain: calls.add((request_id, is_certain))
        served.holding.update([b"left", b"written", b"stays"])
        leaving, staying = await served.connect(), await served.connect()
        leaving.send("SMEMBERS left", "SADD written a")
        staying.send("SMEMBERS stays")
        await until(lambda: len(served.held()) == 3, "all have begun")
        if is_certain:
            next(iter(served.api.sessions.values())).caller.close()
        else:
            leaving.writer.write_eof()
        await until(lambda: calls, "the core is told")
        assert calls == {(-1 - served.asked.index(b"left"), is_certain)}
        served.release()
        assert await staying.read() is not None
