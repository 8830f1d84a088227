"""KEYS followed by one DEL, for more keys than fit into a command or a reply."""

import socket

import pytest

from tests.support.resp.wire import packed, serving
from tests.support.short_memory import limit
from tests.support.waiting import until
from zephyr.api.resp.wire.parser import RespParser, argv_bytes
from zephyr.protocol.model import Failure
from zephyr.resources.request_policy import take

NAMES = [b"region::%05d" % number for number in range(2500)]


@pytest.fixture
async def served():
    async with serving() as served:
        served.api.command_bytes_max = 100_000  # All names as words take 150,000 bytes.
        yield served


async def filled(served, names=NAMES):
    redis = await served.connect()
    for at in range(0, len(names), 500):
        assert await redis(["MSET", *(word for name in names[at : at + 500] for word in (name, "v"))]) == "+OK"
    return redis


def is_all_given_back(served):
    return served.admission.bodies.used_bytes + served.admission.responses.used_bytes == 0


async def test_one_del_takes_all_that_keys_returned_and_others_are_served_meanwhile(served):
    redis, other = await filled(served, [*NAMES, b"other"]), await served.connect()
    names = await redis("KEYS region::*")
    assert sorted(names) == NAMES
    served.holding = {names[1500]}
    redis.send(["DEL", *names, b"absent", names[0]], "KEYS *")
    await until(lambda: served.asked[-200:].count(names[1500]) and served.node.store.items < 1100)
    assert await other("GET other", ["EXISTS", names[0], names[-1]]) == [b"v", 1]
    assert served.admission.bodies.used_bytes < served.api.command_bytes_max
    served.release()
    assert await redis.read(2) == [len(NAMES), [b"other"]]
    await until(lambda: is_all_given_back(served))


async def test_a_long_deletion_that_is_invalid_or_breaks_off_deletes_nothing(served):
    served.api.key_list_bytes_max = 100_000
    redis = await filled(served, NAMES[:1])
    for words, error in [
        ([*NAMES, b""], "at least one byte"),
        ([*NAMES, bytes(100_000)], "the command is larger"),
        (NAMES * 4, "the keys exceed 100000 bytes"),
    ]:
        assert error in await redis(["UNLINK", *words])
    assert "without MULTI" in (await redis("MULTI", ["DEL", *NAMES], "EXEC"))[1]
    leaving = await served.connect()
    leaving.writer.write(packed(["DEL", *NAMES])[:-1])
    leaving.writer.write_eof()
    assert await leaving.ended() == b""
    assert await redis("MULTI", ["DEL", *NAMES[:1100]], "KEYS *", "EXEC") == ["+OK", "+QUEUED", "+QUEUED", [1, []]]
    await until(lambda: is_all_given_back(served))


async def test_a_long_deletion_in_a_transaction_holds_the_memory_of_its_words_before_it_is_unpacked(served):
    redis, bodies, words = await served.connect(), served.admission.bodies, [b"DEL", *NAMES[:1500]]
    assert await redis("MULTI") == "+OK"
    redis.writer.write(packed(words)[:-1])
    await until(lambda: bodies.used_bytes > 0.95 * argv_bytes(words))
    redis.writer.write(b"\n")
    assert (await redis.read(), await redis("EXEC")) == ("+QUEUED", [0])
    await until(lambda: is_all_given_back(served))


async def test_a_long_deletion_reports_its_failures_and_stops_when_nothing_succeeds(served):
    redis = await served.connect()
    served.failing = {NAMES[0]: Failure.UNAVAILABLE}
    assert await redis(["DEL", *NAMES]) == "-ERR outcome unknown: 1 of 2500 keys failed: by the test"
    served.failing, served.asked = dict.fromkeys(NAMES, Failure.UNAVAILABLE), []
    assert await redis(["DEL", *NAMES]) == "-TRYAGAIN unavailable: by the test"
    assert served.asked == NAMES[:1024]


async def test_keys_has_a_limit_and_only_one_reply_may_exceed_the_budget(served):
    redis, responses = await filled(served), served.admission.responses
    limit(responses, 20_000)
    assert take(responses, "another reply", 1 << 20)
    redis.send("KEYS *")
    await until(lambda: responses.waiting)
    responses.release("another reply")
    assert len(await redis.read()) == len(NAMES)
    served.api.key_list_bytes_max = 40_000
    assert "use SCAN" in await redis("KEYS *")
    await until(lambda: is_all_given_back(served))


async def test_an_unread_list_of_keys_keeps_its_room(served):
    names = [b"%01000d" % number for number in range(2000)]
    redis, slow = await served.connect(), await served.connect(4096)
    await redis(*(["SET", name, "v"] for name in names))
    for connection in served.api.listener.open:
        connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    slow.send("KEYS *")
    await until(lambda: any(connection.unread_bytes > 1 << 20 for connection in served.api.listener.open))
    assert served.admission.responses.used_bytes > 1 << 20
    assert sorted(await slow.read()) == sorted(names)
    await until(lambda: is_all_given_back(served))


@pytest.mark.parametrize("step", [7, 1000, 1 << 20])
def test_packing_does_not_depend_on_where_reads_end(step):
    parser, data = RespParser(100_000, 100_000), packed(["Del", *NAMES]) + packed("GET a")
    for at in range(0, len(data), step):
        assert not parser.feed(data[at : at + step])
    keys, following = parser.commands
    assert [name for part in keys.parts() for name in part] == NAMES
    assert (following, parser.size_bytes) == ([b"GET", b"a"], 0)
