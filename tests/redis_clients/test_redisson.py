"""The scripts of Redisson's locks on several keys are refused. They are read from its jar, so all of them are tried."""

import contextlib
import re
import zipfile
from pathlib import Path

import pytest
import redis

pytestmark = pytest.mark.clients
JARS = Path(__file__).resolve().parents[2] / "build/java"
KEYS = [f"key:{number}" for number in range(6)]


def texts_of(code):
    """Yield the string constants of a class that call Redis. Each has the tag 1, and two bytes for its length."""
    for found in re.finditer(rb"(?s)\x01(?=(..))", code):
        text = code[found.end() + 2 :][: int.from_bytes(found[1])]
        if b"redis.call" in text and re.fullmatch(rb"[ -~\s]+", text):
            yield text


def lock_scripts(client):
    [path] = JARS.glob("redisson-*.jar")
    with zipfile.ZipFile(path) as jar:
        classes = [jar.read(name) for name in jar.namelist() if re.search(r"(Lock|Semaphore|Latch)\.class", name)]
    for text in {text for code in classes for text in texts_of(code) if b"KEYS[2]" in text}:
        with contextlib.suppress(redis.ResponseError):  # Some are only pieces of a script.
            client.script_load(text)
            yield text


def test_each_is_refused_with_nothing_applied(urls):
    with redis.from_url(urls[0]) as client:
        for key in KEYS:
            client.hset(key, "holder", 1)
        scripts = [*lock_scripts(client)]
        for text in scripts:
            with pytest.raises(redis.ResponseError, match="only one key"):
                client.eval(text, len(KEYS), *KEYS, 1, "PUBLISH", "holder", "PUBLISH", 1000, 1000)
        left = {key.decode(): client.hgetall(key) for key in client.scan_iter()}
        assert left == {key: {b"holder": b"1"} for key in KEYS}
    assert len(scripts) >= 20
    assert any(re.match(rb"if \(?redis.call\('del'", text) for text in scripts), "forceUnlock() begins with a removal"
