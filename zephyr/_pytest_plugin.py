"""The pytest fixture `zephyr_url` (docs/python.md#testing).

pytest loads this module in every run of an environment that has ZephyrCache, so all else is imported on first use.
"""

# ruff: noqa: PLC0415
from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec

import pytest

START_MAX_S = 120.0
POLL_S = 0.05
TIMEOUT_S = 60.0


@pytest.fixture(scope="session")
def _zephyr_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    from zephyr.client import Client, ClientError
    from zephyr.local.etcd import free_port
    from zephyr.local.process import NodeProcess

    http, peer, gossip = (f"127.0.0.1:{free_port()}" for _ in range(3))
    node = NodeProcess("n1", http, peer, gossip, tmp_path_factory.mktemp("zephyr") / "node.log")
    node.start("--etcd", "none", "--cluster", f"pytest-{os.getpid()}")
    try:
        give_up_s = time.monotonic() + START_MAX_S
        with Client(http, token="", retries=0) as cache:
            while True:
                with contextlib.suppress(ClientError):
                    if cache.request("GET", "/readyz").status == 200:
                        break
                if node.ended or time.monotonic() > give_up_s:
                    pytest.fail(f"the ZephyrCache node did not start:\n{node.log.read_text()}", pytrace=False)
                time.sleep(POLL_S)
        yield f"http://{http}"
    finally:
        node.kill()


@pytest.fixture
def zephyr_url(_zephyr_node: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Return the URL of a real ZephyrCache node with an empty cache.

    During the test, it is also `ZEPHYR_URL`, and all clients that were given no URL use it, whenever they were made.
    """
    from zephyr.client import Client
    from zephyr.client.operations import DATABASES

    for database in range(DATABASES):
        with Client(_zephyr_node, token="", database=database, timeout=TIMEOUT_S) as cache:
            cache.flush("")
    monkeypatch.setenv("ZEPHYR_URL", _zephyr_node)
    with contextlib.ExitStack() as redirects:
        for package in ("zephyr.client", "zephyr_client"):
            if find_spec(package) and find_spec(f"{package}.testing"):  # The lone client of 0.5.0 has none.
                redirects.enter_context(import_module(f"{package}.testing").redirect(_zephyr_node))
        yield _zephyr_node
