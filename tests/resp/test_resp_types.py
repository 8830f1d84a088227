"""Keys of each type, as the commands on a whole database and HTTP see them."""

import aiohttp

WRITES = ["SET string v", "HSET hash f v", "SADD set m", "ZADD zset 1 m", "RPUSH list e"]
TYPES = [write.split()[1].encode() for write in WRITES]


async def test_a_scan_selects_each_type(redis):
    await redis(*WRITES)
    for name in TYPES:
        assert await redis(["SCAN", 0, "TYPE", name]) == [b"0", [name]]


async def test_http_refuses_to_read_a_collection_and_can_delete_it(served, redis):
    await redis(*WRITES)
    async with aiohttp.ClientSession(f"http://{served.http.bound_address}") as http:
        for name in TYPES[1:]:
            async with http.get(f"/kv/{name.decode()}") as read, http.delete(f"/kv/{name.decode()}") as deleted:
                assert (read.status, deleted.status) == (409, 204)
    assert await redis("KEYS *") == [b"string"]


async def test_a_random_key_is_any_of_its_database(redis):
    await redis("SELECT 1", "SET elsewhere v", "SELECT 0")
    assert await redis("RANDOMKEY") == "$-1"
    await redis("MSET b 1 f 2")
    assert {*await redis(*["RANDOMKEY"] * 30)} == {b"b", b"f"}


async def test_random_reads_in_one_pipeline_differ(redis):
    await redis("SADD set a b c")
    assert {*await redis(*["SRANDMEMBER set"] * 100)} == {b"a", b"b", b"c"}


async def test_msetnx_takes_one_key_only(redis):
    assert await redis("MSETNX a 1", "MSETNX a 2") == [1, 0]
    assert "nothing is atomic across keys" in await redis("MSETNX b 1 c 2")
    *_, aborted, count = await redis("MULTI", "MSETNX b 1 c 2", "SET d 1", "EXEC", "EXISTS b c d")
    assert (aborted[:10], count) == ("-EXECABORT", 0)
