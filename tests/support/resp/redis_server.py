"""redis-server 7.0 to compare with: a running one, or the replies that it gave to each test.

To record them anew: `ZEPHYRCACHE_RECORD=1 python -m pytest tests/redis_commands`
"""

import contextlib
import functools
import gzip
import json
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.waiting import block_until
from zephyr.chaos.redis_codec import ReplyTypes, decode_reply, encode_command, read_frame
from zephyr.redis.replies import Error

RECORDING = Path(__file__).parents[2] / "redis_commands/redis_replies.json.gz"


class Server:
    """A client that keeps simple and bulk strings apart, which client libraries do not."""

    def __init__(self, bytes_of):
        self.bytes_of = bytes_of
        """(protocol, *words) -> the reply as it was sent."""

    def __call__(self, *words):
        return parsed(self.bytes_of(3, *words))


def parsed(reply):
    return decode_reply(reply, ReplyTypes(error=Error))


class _Connection:
    def __init__(self, stream):
        self._stream, self._protocol = stream, 2

    def bytes_of(self, protocol, *words):
        if protocol != self._protocol:
            self._protocol = protocol
            self.bytes_of(protocol, b"hello", b"%d" % protocol)
        self._stream.write(encode_command(words))
        self._stream.flush()
        return read_frame(self._stream)


@contextlib.contextmanager
def running():
    """Start a redis-server, or skip the test."""
    if not shutil.which("redis-server"):
        pytest.skip("needs redis-server")
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as connection:
        command = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/socket", "--save", ""]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                block_until(lambda: connection.connect_ex(f"{folder}/socket") == 0)
                with connection.makefile("rwb") as stream:
                    server = Server(_Connection(stream).bytes_of)
                    if not server(b"hello", b"3")[b"version"].startswith(b"7.0."):
                        pytest.skip("other versions of Redis word some errors differently")
                    yield server
            finally:
                process.kill()


@functools.cache
def recorded():
    """Return the exchanges of each test: (protocol, words, reply)."""
    return {
        test: [
            (protocol, tuple(word.encode("latin-1") for word in words), reply.encode("latin-1"))
            for protocol, words, reply in exchanges
        ]
        for test, exchanges in json.loads(gzip.decompress(RECORDING.read_bytes())).items()
    }


def save(tests):
    text = json.dumps(tests, default=lambda data: data.decode("latin-1"), sort_keys=True)
    RECORDING.write_bytes(gzip.compress(text.encode(), mtime=0))


def replaying(test):
    """Return a server that gives the recorded replies, to the same commands in the same order."""
    exchanges = iter(recorded().get(test, ()))

    def bytes_of(protocol, *words):
        *asked, reply = next(exchanges, [None])
        assert asked == [protocol, words], "the recording lacks this command; redis_server.py says how to record anew"
        return reply

    return Server(bytes_of)


def recording(server, exchanges):
    """Return an empty server that adds each exchange to the list."""
    server(b"flushall")

    def bytes_of(protocol, *words):
        exchanges.append((protocol, words, server.bytes_of(protocol, *words)))
        return exchanges[-1][-1]

    return Server(bytes_of)
