"""INFO, as monitoring tools read it."""

from tests.support.resp.wire import serving


async def test_the_keyspace_has_a_row_for_each_database_with_keys():
    async with serving() as served:
        redis = await served.connect()
        assert await redis("INFO keyspace") == b"# Keyspace\r\n"
        await redis("MSET a 1 b 2 c 3", "EXPIRE a 600", "SET b 2 EX 600", "PERSIST b", "EXPIRE c 600", "DEL c")
        await redis("SELECT 15", "HSET a f 1", "SELECT 2", "SET a 1", "DEL a")
        rows = (await redis("INFO keyspace")).splitlines()[1:]
        assert rows == [b"db0:keys=2,expires=1,avg_ttl=0", b"db15:keys=1,expires=0,avg_ttl=0"]


async def test_each_command_of_a_pipeline_is_counted_with_its_own_status():
    async with serving() as served:
        redis = await served.connect()
        await redis("HSET h f 1")
        await redis("GET a", "GET b", "GET h", "GET c", "SET a 1", "SET b 1", "GET a")
        assert served.api.statistics.totals() == {"hset": 1, "get": 5, "set": 2}
        reads = dict(served.api.commands.counts.statuses())["get"]
        assert (reads[200], reads[400]) == (4, 1)


async def test_command_filters_its_list_and_finds_no_keys_in_a_script_that_lacks_some(redis):
    assert sorted(await redis("COMMAND LIST FILTERBY PATTERN GET*")) == b"get getdel getex getrange getset".split()
    assert {b"get", b"set"} & {*await redis("COMMAND LIST FILTERBY ACLCAT read")} == {b"get"}
    assert await redis("COMMAND LIST FILTERBY MODULE json", "COMMAND LIST FILTERBY x y") == [[], "-ERR syntax error"]
    assert await redis("COMMAND GETKEYS EVAL x 2 a", "COMMAND GETKEYS EVAL x 1 a b") == [[], [b"a"]]
