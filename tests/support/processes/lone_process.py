"""`zephyr node` as a child process, for tests that control its stderr and its signals."""

import contextlib
import http.client
import os
import subprocess
import sys

from tests.support.waiting import WAIT_MAX_S
from zephyr.local.etcd import free_port


def get(address, path):
    """Return the status and the text of a response, or status 0 without one."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=WAIT_MAX_S)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError:
            return 0, ""


class Pipe:
    """A log pipe that is read only on request."""

    def __init__(self):
        self._reader, self.writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._received = b""

    def fill(self):
        # A second open file keeps the child's end blocking.
        filler = os.open(f"/proc/self/fd/{self.writer}", os.O_WRONLY | os.O_NONBLOCK)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(filler, b"\n" * 4096)
        os.close(filler)

    def text(self):
        """Empty the pipe, and return all that it has carried so far."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._received += os.read(self._reader, 1 << 20)
        return self._received.decode()

    def close(self):
        os.close(self._reader)
        os.close(self.writer)


@contextlib.contextmanager
def python(*arguments, is_log_full=False, **options):
    """Run Python with its stderr in a pipe, which is the attribute `log` of the process."""
    with contextlib.closing(Pipe()) as log:
        if is_log_full:
            log.fill()
        with subprocess.Popen([sys.executable, *arguments], stderr=log.writer, **options) as process:
            process.log = log
            try:
                yield process
            finally:
                process.kill()


@contextlib.contextmanager
def node(*flags, host="127.0.0.1", program=("-m", "zephyr"), **options):
    """Run a node without etcd, with room for `--processes 2`. Its address is the attribute `http`."""
    while (ports := [free_port() for _ in range(7)])[-1] != ports[0] + 6:
        pass
    address, peer, gossip = (f"{host}:{ports[offset]}" for offset in (0, 3, 5))
    defaults = ["--id", "m", "--etcd", "none", "--cluster", f"lone-{os.getpid()}", "--shutdown-delay", "0s"]
    listeners = ["--http", address, "--peer", peer, "--gossip", gossip]
    with python(*program, "node", *defaults, *listeners, *flags, **options) as process:
        process.http = address
        yield process
