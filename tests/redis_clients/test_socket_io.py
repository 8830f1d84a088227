"""socket.io's unchanged Redis adapters connect two servers that use different nodes."""

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.clients


def test_socket_io_broadcasts_and_asks_across_two_nodes(nodes):
    urls = [f"redis://127.0.0.1:{port}" for port in nodes][:2]
    assert (
        subprocess.run(["node", "socket_io.js", *urls], cwd=Path(__file__).parent / "node", check=False).returncode == 0
    )
