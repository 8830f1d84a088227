"""Listings of an atomic database name the keys inside its groups."""

import pytest

from zephyr.api.keyspace import EXACT_KEYS_MAX
from zephyr.protocol.model import Instant

OK = "+OK"
NAMES = {b"plain", b"{t}a", b"{t}b", b"x{t}", b"{u}", b"x{v}"}


@pytest.fixture
async def redis(served):
    redis = await served.connect()
    await redis("SELECT 17", "SET {t}other 1", "SELECT 16")
    await redis("MSET plain 1 {t}a 1 x{t} 1 {u} 1", "SADD {t}b m", "SADD x{v} m")
    return redis


async def fill(redis, groups, size):
    names = [[b"%d:{%d}" % (number, group) for number in range(size)] for group in range(groups)]
    await redis("PING", *[["MSET", *[word for name in own for word in (name, 1)]] for own in names])
    return {name for own in names for name in own}


async def scanned(redis, options=""):
    cursor, names = b"0", []
    while True:
        cursor, page = await redis(f"SCAN {int(cursor)} {options}")
        names += page
        if cursor == b"0":
            return sorted(names)


@pytest.mark.smoke
async def test_listings_name_the_keys_of_a_group_and_not_its_record(redis):
    assert sorted(await redis("KEYS *")) == await scanned(redis) == sorted(NAMES)
    assert await redis("DBSIZE") == len(NAMES)
    assert {await redis("RANDOMKEY") for _ in range(10)} <= NAMES


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("MATCH x*", [b"x{t}", b"x{v}"]),
        ("MATCH {t}*", [b"{t}a", b"{t}b"]),
        ("MATCH {t*", [b"{t}a", b"{t}b"]),
        ("MATCH *{t}", [b"x{t}"]),
        ("TYPE set", [b"x{v}", b"{t}b"]),
        ("MATCH x* TYPE string", [b"x{t}"]),
    ],
)
async def test_a_scan_filters_each_key_of_a_group(redis, options, names):
    assert await scanned(redis, options) == names


async def test_a_scan_returns_each_key_once_whatever_the_size_of_its_group(redis):
    names = await fill(redis, 5, 250) | await fill(redis, 60, 3) | NAMES
    assert await scanned(redis, "COUNT 10") == sorted(names)


@pytest.mark.parametrize("more", [0, EXACT_KEYS_MAX])
async def test_listings_and_counts_skip_a_key_that_has_expired_inside_its_group(served, redis, monkeypatch, more):
    names = await fill(redis, 2, more // 2) | NAMES if more else NAMES
    assert await redis("EXPIRE {t}a 100", "EXPIRE {u} 100", "DBSIZE") == [1, 1, len(names)]
    submit = served.submit

    def later(request, moment, done):
        return submit(request, Instant(moment.monotonic_s, moment.unix_ms + 200_000), done)

    monkeypatch.setattr(served, "submit", later)
    assert set(await redis("KEYS *")) == names - {b"{t}a", b"{u}"}
    assert await redis("DBSIZE") == len(names) - 2


async def test_a_script_clears_the_keys_that_it_lists_in_groups(redis):
    text = "local n = 0 for _, k in ipairs(redis.call('keys', 'x*')) do n = n + redis.call('del', k) end return n"
    assert await redis(["EVAL", text, 0]) == 2
    assert set(await redis("KEYS *")) == NAMES - {b"x{t}", b"x{v}"}


@pytest.mark.parametrize(("command", "left"), [("FLUSHDB", [b"{t}other"]), ("FLUSHALL", [])])
async def test_a_flush_empties_groups_for_good(redis, command, left):
    assert await redis(command, "DBSIZE", "SET {t}new 1", "KEYS *", "EXISTS {t}a") == [OK, 0, OK, [b"{t}new"], 0]
    assert await redis("SELECT 17", "KEYS *") == [OK, left]
