"""A real nginx with the example of `deploy/proxies/`."""

import asyncio
import contextlib
import re
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from zephyr.local.etcd import free_port

EXAMPLE = Path(__file__).parents[3] / "deploy" / "proxies" / "nginx.conf"


@contextlib.asynccontextmanager
async def nginx(nodes: list[str], folder: Path) -> AsyncIterator[str]:
    """Run nginx before these nodes; yield its address."""
    port = free_port()
    text = EXAMPLE.read_text()
    first, second = nodes[:2]
    text = text.replace("127.0.0.1:8080", first).replace("127.0.0.1:8081", second).replace("8000", str(port))
    assert re.search(rf"\b{port}\b", text)
    async with running_nginx(text, port, folder):
        yield f"127.0.0.1:{port}"


@contextlib.asynccontextmanager
async def running_nginx(text: str, port: int, folder: Path) -> AsyncIterator[None]:
    """Run nginx with this configuration, from when it answers at this port."""
    if shutil.which("nginx") is None:
        pytest.skip("nginx is not installed")
    (folder / "nginx.conf").write_text(text)
    process = await asyncio.create_subprocess_exec(
        "nginx", "-p", str(folder), "-e", "stderr", "-g", f"daemon off; pid {folder}/pid;", "-c", "nginx.conf"
    )
    try:
        async with aiohttp.ClientSession() as session:
            for _ in range(200):
                with contextlib.suppress(aiohttp.ClientError):
                    async with session.get(f"http://127.0.0.1:{port}/readyz") as answer:
                        if answer.status == 200:
                            break
                await asyncio.sleep(0.05)
        yield
    finally:
        process.terminate()
        await process.wait()
