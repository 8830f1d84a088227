"""INFO, as monitoring tools read it."""

import asyncio
import os

import pytest

from tests.support.resp.wire import serving
from tests.support.waiting import until
from zephyr.api.resp import samples


async def fields(redis):
    return dict(line.split(":", 1) for line in (await redis("INFO")).decode().splitlines() if ":" in line)


@pytest.mark.parametrize(("memory", "human"), [(256 << 20, "256.00M"), (3 << 29, "1.50G")])
async def test_sizes_have_the_units_of_redis(monkeypatch, memory, human):
    monkeypatch.setattr("zephyr.api.resp.commands.info.resident_bytes", lambda: 100 << 10)
    async with serving(memory=memory) as served:
        redis = await served.connect()
        await redis(["SET", "a", os.urandom(10_000)])
        found = await fields(redis)
    assert (found["maxmemory_human"], found["used_memory_rss_human"]) == (human, "100.00K")
    assert found["used_memory_peak_human"] == found["used_memory_human"] == f"{int(found['used_memory']) / 1024:.2f}K"
    assert found["mem_fragmentation_ratio"] == f"{(100 << 10) / int(found['used_memory']):.2f}"


async def test_what_the_system_does_not_measure_is_left_out(redis, monkeypatch):
    monkeypatch.setattr("zephyr.api.resp.commands.info.resident_bytes", lambda: None)
    await redis("SET a 1")
    assert [name for name in await fields(redis) if "rss" in name or "fragmentation" in name] == []


async def test_the_peak_of_the_memory_outlasts_the_keys_although_nobody_has_asked(served, redis, monkeypatch):
    monkeypatch.setattr(samples, "SAMPLE_S", 0.01)
    await redis(["SET", "a", os.urandom(100_000)])
    following = asyncio.create_task(served.api.follow())
    await until(lambda: served.api.samples.peak_bytes)
    following.cancel()
    await redis("DEL a")
    found = await fields(redis)
    assert int(found["used_memory"]) < 100_000 < int(found["used_memory_peak"])


async def test_the_rate_of_commands_is_that_between_the_last_two_samples(served, redis):
    rates, start_s = [], served.api.started.monotonic_s
    for after_s, count in ((2, 100), (2.5, 18), (4, 0), (14, 0)):
        if count:
            await redis("CONFIG RESETSTAT", *["GET a"] * (count - 1))
        served.api.sample(start_s + after_s)
        rates.append((await fields(redis))["instantaneous_ops_per_sec"])
    assert rates == ["50", "50", "10", "0"]


async def test_only_a_client_that_finds_every_connection_busy_counts_as_rejected():
    async with serving(connections_max=1) as served:
        await (await served.connect())("PING")
        redis, served.holding = await served.connect(), {b"a"}
        redis.send("GET a")
        await until(served.held)
        assert b"too many connections" in await (await served.connect()).ended()
        served.release()
        await redis.read()
        assert (await fields(redis))["rejected_connections"] == "1"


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


async def test_the_memory_of_the_machine_is_there_for_the_stock_alerts(redis):
    assert int((await fields(redis))["total_system_memory"]) == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.parametrize("command", ["SAVE", "BGSAVE", "BGSAVE SCHEDULE", "LASTSAVE"])
async def test_a_backup_job_is_told_what_makes_a_backup(redis, command):
    reply = await redis(command)
    assert "zephyr copy" in reply
    assert "--state-dir" not in reply
