"""Measures how stale the reads of `near_program` are, and delays their stream.

Load cannot fail the measurement: it counts from after a write's acknowledgement, and to before a read's start.
"""

import asyncio
import contextlib
import os
import signal
import sys
import time
from typing import NamedTuple

from tests.support.builds import TESTS
from tests.support.waiting import until

PATH = "/kv/flags:version"
PROGRAM = "from tests.support.clients import near_program as program"


class Read(NamedTuple):
    pid: float
    began_s: float
    version: float
    age_s: float


def parsed(lines):
    return [Read(*map(float, line.split())) for line in lines.split(b"\n")[:-1]]


class Versions:
    """Writes rising numbers without our client, whose writes would drop the copies of its own process."""

    def __init__(self, cluster):
        self.cluster, self.acknowledged_s = cluster, []

    async def write(self, node=None):
        version = len(self.acknowledged_s) + 1
        status, body = await self.cluster.request(node or self.cluster.nodes[-1], "PUT", PATH, b"%d" % version)
        assert status in (201, 204), body
        self.acknowledged_s.append(time.monotonic())
        return version

    def worst_staleness_s(self, reads):
        outdated = [read for read in reads if read.version < len(self.acknowledged_s)]
        return max([0, *(read.began_s - self.acknowledged_s[int(read.version)] for read in outdated)])


class Readers:
    """A process with `near_program`, and its forks."""

    def __init__(self, process, folder):
        self.process, self.folder = process, folder

    def reads(self):
        assert self.process.returncode is None, self.errors()
        return parsed((self.folder / "reads").read_bytes())

    def errors(self):
        return (self.folder / "errors").read_text()

    async def until_read(self, version, *, age_s=0, count=1):
        """Wait until so many processes have read a version from now on, and have a copy that is so old."""
        since_s = time.monotonic()

        def has_read():
            reads = [read for read in self.reads() if read.began_s > since_s and read.version == version]
            return len({read.pid for read in reads if read.age_s >= age_s}) >= count

        await until(has_read, f"version {version} is read")


@contextlib.asynccontextmanager
async def running(arguments, urls, folder, **environment):
    """Run Python with these arguments, and end it with its forks."""
    with (folder / "reads").open("ab") as reads, (folder / "errors").open("wb") as errors:
        reads.truncate(0)
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, *arguments),
            cwd=TESTS.parent,
            env={**os.environ, "ZEPHYR_URL": ",".join(urls), **environment},
            stdout=reads,
            stderr=errors,
            start_new_session=True,
        )
    readers = Readers(process, folder)
    try:
        yield readers
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
        print(readers.errors())  # noqa: T201  # shown when a test fails


def reading(urls, folder, program=f"{PROGRAM}; program.read_forever()", **environment):
    return running(("-Werror::ResourceWarning", "-c", program), urls, folder, **environment)


class Relay:
    """Passes connections on to a node, and holds what a stream of changes sends for `delay_s`."""

    def __init__(self, address, swallowed=None):
        """Requests that contain the bytes `swallowed` never reach the node."""
        self.address, self.delay_s, self.stream_count, self._tasks = address, 0.0, 0, set()
        self._swallowed, self.swallowed_count = swallowed, 0

    def accept(self, reader, writer):
        self._tasks.add(task := asyncio.create_task(self._serve(reader, writer)))
        task.add_done_callback(lambda _: writer.transport.abort())

    async def aclose(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader, writer):
        node_reader, node_writer = await asyncio.open_connection(*self.address.split(":"))
        pieces, is_stream = asyncio.Queue(), False

        async def ask():
            nonlocal is_stream
            while data := await reader.read(1 << 16):
                is_stream = data.startswith(b"GET /changes")
                self.stream_count += is_stream
                if self._swallowed and self._swallowed in data:
                    self.swallowed_count += 1
                else:
                    node_writer.write(data)
            raise ConnectionError

        async def receive():
            while data := await node_reader.read(1 << 16):
                pieces.put_nowait((time.monotonic() + self.delay_s * is_stream, data))
            pieces.put_nowait(None)

        with contextlib.closing(node_writer):
            async with asyncio.TaskGroup() as group:
                group.create_task(ask())
                group.create_task(receive())
                while piece := await pieces.get():
                    await asyncio.sleep(piece[0] - time.monotonic())
                    writer.write(piece[1])
                writer.close()
