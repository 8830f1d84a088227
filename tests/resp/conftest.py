"""A node in this process, and a client of it."""

import pytest
from resp_wire import serving


@pytest.fixture
async def served():
    async with serving() as served:
        yield served


@pytest.fixture
async def redis(served):
    return await served.connect()
