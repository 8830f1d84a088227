"""A node in this process, and a client of it."""

import shutil
import subprocess

import pytest

from tests.support.resp.wire import listens, serving
from tests.support.waiting import block_until
from zephyr.local.etcd import free_port


@pytest.fixture
async def served():
    async with serving() as served:
        yield served


@pytest.fixture
async def redis(served):
    return await served.connect()


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory):
    if not shutil.which("redis-server") or b" v=7.0." not in subprocess.check_output(["redis-server", "--version"]):
        pytest.skip("needs redis-server 7.0; other versions word some errors differently")
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--databases", "32"]
    with subprocess.Popen(command, cwd=tmp_path_factory.mktemp("redis"), stdout=subprocess.DEVNULL) as process:
        try:
            block_until(lambda: listens(port))
            yield port
        finally:
            process.kill()
