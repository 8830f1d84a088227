"""Thousands of connections: the queue in which a burst waits, and their memory with TLS."""

import socket
import struct
import sys
from pathlib import Path

import pytest

from tests.support.api.http_server import serving
from zephyr.config import Settings
from zephyr.runtime import tuning

MIB = 1 << 20
TLS = {"tls_cert": "cert.pem", "tls_key": "key.pem"}


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's TCP_INFO")
async def test_the_accept_queue_is_as_long_as_linux_allows_by_default():
    async with serving() as served:
        bound = socket.socket()
        bound.bind(("127.0.0.1", 0))
        served.api.listener.listen(bound, None, "http")
        [backlog] = struct.unpack("28xI", bound.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32))
    assert backlog >= min(4096, system_backlog())


def system_backlog():
    path = Path("/proc/sys/net/core/somaxconn")
    return int(path.read_text()) if path.exists() else pytest.skip("the system hides its limit")


@pytest.mark.parametrize(
    ("values", "system_mib", "expected"),
    [(TLS, 512, 3276), (TLS, 2048, 10_000), ({**TLS, "connections_max": 50}, 512, 50), ({}, 512, 10_000)],
)
def test_tls_connections_take_at_most_a_quarter_of_the_container(values, system_mib, expected):
    assert tuning.with_tls_memory(Settings(id="n1", **values), system_mib * MIB).connections_max == expected


@pytest.mark.parametrize(
    ("values", "files", "limit", "origin"),
    [
        ({}, 1 << 20, 10_000, ("setting", None)),
        ({}, 256, 128, ("open-files", 10_000)),
        (TLS, 256, 128, ("open-files", 10_000)),
        (TLS, 1 << 20, 3276, ("tls-memory", None)),
        ({**TLS, "connections_max": 5000}, 1 << 20, 3276, ("tls-memory", 5000)),
    ],
)
def test_a_node_remembers_what_has_set_its_limit_of_connections(monkeypatch, values, files, limit, origin):
    monkeypatch.setattr(tuning.resource, "getrlimit", lambda _kind: (files, files))
    settings, found = tuning.with_connection_limit(Settings(id="n1", **values), 512 * MIB)
    assert (settings.connections_max, found) == (limit, origin)
