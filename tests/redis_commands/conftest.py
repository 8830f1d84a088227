"""A real redis-server to compare with."""

import shutil
import socket
import subprocess
import tempfile

import pytest
from waiting import block_until

from zephyr.redis.replies import Error


class Server:
    """A RESP3 connection that keeps simple and bulk strings apart, which client libraries do not."""

    def __init__(self, stream):
        self._stream = stream

    def __call__(self, *words):
        self._send(*words)
        return self._read()

    def bytes_of(self, protocol, *words):
        """Return a reply as it was sent."""
        self(b"hello", b"%d" % protocol)
        self._send(*words)
        self._send(b"ping")
        data = b"".join(iter(self._stream.readline, b"+PONG\r\n"))
        self(b"hello", b"3")
        return data

    def _send(self, *words):
        self._stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        self._stream.flush()

    def _read(self):
        kind, line = self._stream.read(1), self._stream.readline()[:-2]
        if kind in b"*~":
            return [self._read() for _ in range(int(line))]
        return {
            b"_": lambda: None,
            b":": lambda: int(line),
            b"+": line.decode,
            b"-": lambda: Error(line.decode()),
            b"$": lambda: self._stream.read(int(line) + 2)[:-2],
            b"%": lambda: {self._read(): self._read() for _ in range(int(line))},
        }[kind]()


@pytest.fixture(scope="module")
def server():
    if not shutil.which("redis-server"):
        pytest.skip("needs redis-server")
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as connection:
        command = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/socket", "--save", ""]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                block_until(lambda: connection.connect_ex(f"{folder}/socket") == 0)
                with connection.makefile("rwb") as stream:
                    server = Server(stream)
                    if not server(b"hello", b"3")[b"version"].startswith(b"7.0."):
                        pytest.skip("other versions of Redis word some errors differently")
                    yield server
            finally:
                process.kill()
