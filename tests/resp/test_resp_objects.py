"""MEMORY USAGE and OBJECT."""

import pytest

MANY = [word for number in range(1000) for word in (number, number)]


@pytest.mark.parametrize(
    ("command", "encoding"),
    [
        (["SET", "k", bytes(5000)], b"raw"),
        (["RPUSH", "k", "a"], b"listpack"),
        (["HSET", "k", "a", 1], b"listpack"),
        (["HSET", "k", *MANY], b"hashtable"),
        (["SADD", "k", *MANY], b"hashtable"),
        (["ZADD", "k", *MANY], b"skiplist"),
    ],
    ids=["string", "list", "hash", "large hash", "large set", "large sorted set"],
)
async def test_a_key_reports_its_form_and_what_it_adds_to_the_store(served, redis, command, encoding):
    await redis("SELECT 2", command)
    assert await redis("OBJECT ENCODING k", "OBJECT REFCOUNT k") == [encoding, 1]
    size_bytes = await redis("MEMORY USAGE k SAMPLES 0")
    assert 0 <= served.node.store.values.bytes_used - size_bytes < 1000  # The table of its slot.
    assert size_bytes > sum(len(word if isinstance(word, bytes) else str(word)) for word in command[2:])


async def test_an_absent_key_has_no_size_and_no_form(redis):
    await redis("SET deleted 1", "DEL deleted")
    for key in ("deleted", "never"):
        assert await redis(f"MEMORY USAGE {key}", f"OBJECT ENCODING {key}", f"OBJECT REFCOUNT {key}") == ["$-1"] * 3


async def test_bad_options_are_refused(redis):
    for options in ("SAMPLES", "SAMPLES -1", "SAMPLES x", "OTHER 1"):
        assert (await redis("MEMORY USAGE k " + options)).startswith("-ERR")


async def test_a_cluster_client_can_find_the_key_of_a_subcommand(redis):
    assert await redis("COMMAND GETKEYS MEMORY USAGE k SAMPLES 0") == [b"k"]
