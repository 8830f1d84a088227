"""DUMP and RESTORE. Their payload is not Redis's, so the comparison with redis-server covers only their errors."""

import zlib

import pytest

from tests.support.resp.one_key import KEY, OneKey

STRING, HASH = b"Zs\x00v", b"Zh\x81\xc4\x01f\xc4\x01v"


def sealed(body):
    return body + zlib.crc32(body).to_bytes(4, "big")


@pytest.mark.parametrize(("write", "body"), [((b"set", KEY, b"\x00v"), STRING), ((b"hset", KEY, b"f", b"v"), HASH)])
def test_a_dump_restores_the_value_with_a_new_expiry(write, body):
    old, new, payload = OneKey(), OneKey(), sealed(body)
    assert old(b"dump", KEY) is None
    assert old.block([write, [b"dump", KEY]])[1] == payload
    new(b"hset", KEY, b"other", b"1")
    assert new(b"restore", KEY, b"0", payload).text.startswith("BUSYKEY")
    for ttl, options, left_ms in [(500, [], 500), (0, [b"FREQ", b"5"], -1), (new.now_unix_ms + 7, [b"ABSTTL"], 7)]:
        assert new(b"restore", KEY, b"%d" % ttl, payload, b"REPLACE", *options) == "OK"
        assert (new(b"dump", KEY), new(b"pttl", KEY)) == (payload, left_ms)


def test_the_largest_hash_can_be_restored():
    key = OneKey(100)
    assert any(key(b"hset", KEY, b"f", bytes(size)) == 1 for size in range(100, 0, -1))
    assert key(b"restore", KEY, b"0", key(b"dump", KEY), b"replace") == "OK"


@pytest.mark.parametrize(
    "payload",
    [
        *(b"", STRING + bytes(4)),
        *map(
            sealed,
            [
                b"",
                b"Zx",
                b"Zh\x80",
                HASH[:-1],
                b"Zs" + bytes(101),
                b"Zh\x82\xc4\x01f\xc4\x00\xc4\x00\xc4\x58" + bytes(88),
            ],
        ),
    ],
)
def test_a_damaged_or_oversized_payload_changes_nothing(payload):
    key = OneKey(100)
    key(b"set", KEY, b"kept")
    assert key(b"restore", KEY, b"0", payload, b"replace").text.startswith("ERR")
    assert key(b"get", KEY) == b"kept"
