"""What `zephyr scan` prints in a pipe works in URLs and as an argument, for any key that a real node holds."""

import io
import json
import random
import shutil
import subprocess
import urllib.request
from urllib.parse import unquote_to_bytes

import pytest

from zephyr.cli import main
from zephyr.client import Client

TEXTS = [
    "u:1", "u:é", "u:{t}x", "u:a]b", "[1-3]", "{a,b}", "a|<>^`", "!$&()+,;=@~", "a?b#c", "'\"\\", "50%", "%zz", "%41",
    "-", "--help", ".", "..", "a/../b", "./a", "/a//b/", " ", "a\r\nb", "\x00", "\x1b[2J", "\u202e",
    "日本語" * 113,
    # Each is how `scan` prints the one before it.
    "a b", "a%20b", "a%2520b", "é", "%C3%A9", "%2D",
]  # fmt: skip
_rng = random.Random(1)
KEYS = {*(text.encode() for text in TEXTS), b"k" + bytes(range(256)), *(_rng.randbytes(3) for _ in range(10))}


@pytest.fixture
def cache(lone_node):
    with Client(f"http://{lone_node.http}") as client:
        yield client
        for key in KEYS:
            client.delete(key)


@pytest.fixture
def zephyr(lone_node, capfdbinary):
    def run(*words, code=0):
        found = main([*words, "--url", f"http://{lone_node.http}"])
        output = capfdbinary.readouterr()
        assert found == code, output.err
        return output

    return run


def fill(cache, zephyr, keys=KEYS):
    """Store each key with itself as the value, and return the words that `scan` prints."""
    for key in keys:
        cache.set(key, key)
    words = zephyr("scan").out.decode("ascii").split()
    assert sorted(map(unquote_to_bytes, words)) == sorted(keys)
    return words


def test_each_printed_key_fits_behind_kv_for_urllib(cache, zephyr, lone_node):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for word in fill(cache, zephyr):
        with opener.open(f"http://{lone_node.http}/kv/{word}") as response:
            assert response.read() == unquote_to_bytes(word)


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_each_printed_key_fits_behind_kv_for_curl(cache, zephyr, lone_node):
    words = fill(cache, zephyr, KEYS - {b".", b".."})  # Newer versions of curl remove these even if they are escaped.
    urls = [f"http://{lone_node.http}/kv/{word}" for word in words]
    output = subprocess.check_output([shutil.which("curl"), "--silent", "--fail", "--noproxy", "*", *urls])
    assert output == b"".join(map(unquote_to_bytes, words))


@pytest.mark.parametrize("way", ["--encoded", "--stdin"])
def test_del_removes_all_keys_that_scan_printed(way, cache, zephyr, monkeypatch):
    words = fill(cache, zephyr)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("\n".join(words).encode())))
    assert zephyr("del", way, *(words if way == "--encoded" else ())).err == b""
    assert zephyr("scan").out == b""


def test_each_command_finds_a_printed_key(cache, zephyr):
    for word in fill(cache, zephyr):
        assert zephyr("get", "--encoded", word).out == unquote_to_bytes(word)
    for word in ("u:%C3%A9", "u:%7Bt%7Dx", "u:a%5Db"):
        assert zephyr("ring", "owner", "--encoded", word).out.decode().splitlines()[1].split("\t")[0] == word
        explained = json.loads(zephyr("explain", "--encoded", word, "-o", "json").out)
        assert unquote_to_bytes(explained["key"]) == unquote_to_bytes(word)
        zephyr("ttl", "--encoded", word, "1h")
        assert cache.get_entry(unquote_to_bytes(word)).ttl > 3000
        zephyr("get", "--literal", word, code=3)


def test_del_removes_only_the_reading_that_was_chosen(cache, zephyr):
    fill(cache, zephyr, {b"a b", b"a%20b"})
    zephyr("del", "a%20b", code=64)
    zephyr("del", "--literal", "a%20b")
    assert (cache.get(b"a b"), cache.get(b"a%20b")) == (b"a b", None)
