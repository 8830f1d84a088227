"""The Python client's near cache in gunicorn's workers, and under each order of gevent's patches."""

import asyncio
import contextlib
import os
import socket

import aiohttp
import pytest

from tests.support.clients.near_readers import PROGRAM, Versions, parsed, reading, running
from tests.support.waiting import until
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import on_loopback

pytestmark = [pytest.mark.clients, pytest.mark.nightly]

WORKERS = 2
PATCH = "from gevent import monkey; monkey.patch_all({})"
GREENLETS = "import gevent; gevent.joinall([gevent.spawn(program.read_forever) for _ in range(8)], raise_error=True)"


@pytest.fixture
async def versions(tmp_path):
    async with LocalCluster([on_loopback(0, tmp_path)], name=f"near-{os.getpid()}", seeds=()) as cluster:
        yield Versions(cluster)


@pytest.mark.parametrize("is_preloaded", [False, True], ids=["plain", "preloaded"])
@pytest.mark.parametrize("kind", ["sync", "gthread", "gevent"])
async def test_each_worker_keeps_its_own_copies_fresh(versions, tmp_path, figure, kind, is_preloaded):
    application = "tests.support.clients.near_program:" + ("preloaded()" if is_preloaded else "application")
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    flags = ["--bind", address, "--workers", str(WORKERS), "--worker-class", kind, "--no-control-socket"]
    flags += ["--threads", "4"] * (kind == "gthread") + ["--preload"] * is_preloaded
    reads = []

    async def ask():
        with contextlib.suppress(aiohttp.ClientConnectorError):
            async with aiohttp.request("GET", f"http://{address}") as response:
                assert response.status == 200
                reads.extend(parsed(await response.read()))

    async def all_have_copies():
        await asyncio.gather(*(ask() for _ in range(8)))
        return len({read.pid for read in reads if read.age_s >= 0 and read.version == version}) == WORKERS

    async with running(("-m", "gunicorn", *flags, application), [versions.cluster.nodes[0].http], tmp_path) as server:
        for _ in range(5):
            version = await versions.write()
            await until(all_have_copies)
        figure("worst staleness", worst_s := versions.worst_staleness_s(reads))
        assert worst_s < 1
        assert "near cache" not in server.errors()
        assert "Traceback" not in server.errors()


@pytest.mark.parametrize(
    "lines",
    [
        (PATCH.format(""), PROGRAM),
        (PATCH.format("thread=False"), PROGRAM),
        (PROGRAM, "program.preloaded()", PATCH.format("ssl=False")),
    ],
    ids=["first", "without threads", "last"],
)
async def test_greenlets_share_fresh_copies(versions, tmp_path, lines):
    async with reading([versions.cluster.nodes[0].http], tmp_path, "\n".join([*lines, GREENLETS])) as readers:
        for _ in range(5):
            await readers.until_read(await versions.write())
        await readers.until_read(await versions.write(), age_s=1.2)
        assert versions.worst_staleness_s(readers.reads()) < 1
        assert readers.errors() == ""
