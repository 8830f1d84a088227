"""A redis-server to compare with. Only what no recording can hold needs a running one."""

import os

import pytest

from tests.support.resp.redis_server import recording, replaying, running, save


@pytest.fixture(scope="module")
def running_server():
    with running() as server:
        yield server


@pytest.fixture(scope="session")
def new_recording():
    assert "PYTEST_XDIST_WORKER" not in os.environ, "record in one process"
    tests = {}
    yield tests
    save(tests)


@pytest.fixture
def server(request):
    """The recorded replies. The long runs at night would make too large a recording."""
    if request.node.get_closest_marker("nightly"):
        return request.getfixturevalue("running_server")
    if os.environ.get("ZEPHYRCACHE_RECORD"):
        server = request.getfixturevalue("running_server")
        return recording(server, request.getfixturevalue("new_recording").setdefault(request.node.name, []))
    return replaying(request.node.name)
