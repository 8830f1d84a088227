"""The ports of a solitary node, which are bound at once but opened only when it can serve."""

import socket

import pytest

from tests.support.api.http_server import TappedNode, an_api
from zephyr.cli.dev import CLUSTER
from zephyr.config import Settings, parse_address


@pytest.mark.parametrize("is_opened", [True, False], ids=["ready", "stopped-before"])
async def test_a_port_refuses_connections_until_it_is_opened(is_opened):
    api = an_api(Settings(id="n1", cluster=CLUSTER, http="127.0.0.1:0"), TappedNode())
    await api.bind()
    try:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(parse_address(api.bound_address))
        if is_opened:
            api.listener.open_ports()
            socket.create_connection(parse_address(api.bound_address)).close()
    finally:
        await api.close()
