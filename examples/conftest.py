"""The fixture `zephyr_url`, for an application that cannot install the server beside it.

Run a node that only the tests use, for example in a container, and put its URL into `TEST_CACHE_URL`. The fixture
deletes that node's data, so never point it at a cluster that you need.
"""

import os
from collections.abc import Iterator

import pytest
from zephyr_client import Client
from zephyr_client.testing import redirect


@pytest.fixture
def zephyr_url() -> Iterator[str]:
    """Empty the node, and let all clients without an address use it."""
    url = os.environ["TEST_CACHE_URL"]
    with Client(url) as cache:
        cache.flush("")
    with redirect(url):
        yield url
