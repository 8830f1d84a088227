"""Large collections through the Redis port: long replies, pipelines, and copies."""

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until

COUNT = 4000
MEMBERS = [b"member-%05d" % number for number in range(COUNT)]


@pytest.fixture
async def filled(redis):
    pairs = [word for number, member in enumerate(MEMBERS) for word in (b"%d" % number, member)]
    fields = [word for member in MEMBERS for word in (member, member.upper())]
    assert await redis([b"zadd", b"z", *pairs], [b"sadd", b"s", *MEMBERS], [b"hset", b"h", *fields]) == [COUNT] * 3
    return redis


async def test_long_listings_arrive_whole_and_in_order_amid_other_replies(filled):
    replies = await filled(
        "zcard z", "zrange z 0 -1", "zscore z member-00007", "zrevrangebyscore z 3990 5 withscores limit 3 9999",
        "hlen h", "hgetall h", "get h", "hkeys h", "hvals h", "smembers s", "ttl s", "scard s",
    )  # fmt: skip
    scored = [word for number in range(3987, 4, -1) for word in (MEMBERS[number], b"%d" % number)]
    assert replies[:5] == [COUNT, MEMBERS, b"7", scored, COUNT]
    assert dict(zip(replies[5][::2], replies[5][1::2], strict=True)) == {name: name.upper() for name in MEMBERS}
    assert "WRONGTYPE" in replies[6]
    assert replies[7:9] == [replies[5][::2], replies[5][1::2]]
    assert [sorted(replies[9]), *replies[10:]] == [MEMBERS, -1, COUNT]


@pytest.mark.parametrize(
    ("command", "start"),
    [("hgetall h", b"%4000\r\n$12"), ("smembers s", b"~4000\r\n$12"), ("hkeys h", b"*4000\r\n$12"),
     ("zrange z 1 -1 withscores", b"*3999\r\n*2\r\n$12\r\nmember-00001\r\n,1\r\n*2")],
)  # fmt: skip
async def test_in_resp3_a_listing_has_the_bytes_that_a_transaction_gives_it(filled, command, start):
    filled.send("hello 3", "echo end", command, "echo end", "multi", command, "exec", "echo end")
    filled.reader._limit = 1 << 20
    _, alone, together = [await filled.reader.readuntil(b"$3\r\nend\r\n") for _ in range(3)]
    assert alone.startswith(start)
    assert together == b"+OK\r\n+QUEUED\r\n*1\r\n" + alone


async def test_commands_on_several_sets_read_large_ones(filled):
    _, common, left = await filled("sadd few member-00001 other", "sinter s few", "sdiff s few")
    assert (common, len(left)) == ([b"member-00001"], COUNT - 1)


async def test_rename_and_copy_keep_members_and_ttl_and_the_copies_part_ways(filled):
    replies = await filled("expire z 100", "copy z y", "copy z y", "zrem y member-00000", "rename z x", "exists z")
    assert replies == [1, 1, 0, 1, "+OK", 0]
    assert await filled("zcard x", "zcard y", "ttl x", "zrank y member-00005") == [COUNT, COUNT - 1, 100, 4]


async def test_a_random_read_that_shares_the_request_of_another_read_is_random(served, filled):
    chosen = set()
    for _ in range(8):
        served.holding.add(b"s")
        filled.send("sadd s other", "scard s", "srandmember s")
        await until(served.held)
        served.release()
        chosen.add((await filled.read(3))[2])
    assert len(chosen) > 1


@pytest.mark.parametrize("command", ["sinter", "sunion", "sdiff"])
async def test_reads_that_share_a_request_each_get_the_error_of_a_reply_that_is_too_large(command):
    async with serving(node_settings={"memory": 256 << 20}) as served:
        redis = await served.connect()
        for number in range(24):
            assert await redis([b"sadd", b"huge", b"%02d" % number * 450_000]) == 1
        line = f"{command} huge {'huge' if command == 'sinter' else 'small'}"
        alone = await redis(line)
        assert "exceed" in alone
        assert await redis(*[line] * 3, "scard huge") == [alone] * 3 + [24]


@pytest.mark.parametrize("name", ["rename", "renamenx"])
async def test_a_rename_goes_on_after_its_first_write_although_its_client_has_gone(served, redis, name):
    gone, served.holding = await served.connect(), {b"new"}
    assert await redis("hset old a 1") == 1
    gone.send(f"{name} old new")
    await until(served.held)
    assert await redis("hset old b 2", "client kill type normal skipme yes") == [1, 1]
    await until(lambda: len(served.api.listener.tasks) == 1)
    served.release()
    await until(lambda: not served.api.listener.tasks)
    assert await redis("exists old", "hlen new") == [0, 2]


async def test_no_client_can_send_the_command_that_lends_a_body(redis):
    replies = await redis("lend k", ["eval", "return redis.call('lend', KEYS[1])", 1, "k"])
    assert [reply[:4] for reply in replies] == ["-ERR"] * 2
