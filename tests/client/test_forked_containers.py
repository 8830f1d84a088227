"""Without the GIL, a forked process can inherit the lock of a dict from a thread that it does not have."""

import subprocess
import sys

from tests.support.clients.hanging_node import HangingNode
from tests.support.waiting import WAIT_MAX_S

PROGRAM = """
import os, sys
from zephyr.client import Client, _forks
_forks.has_gil = lambda: False
Client(sys.argv[1])
cache = Client(sys.argv[1])

def containers():
    return cache._pool._idle, cache._lookups._running, cache._outages.of_reads._probed_until_s

for generation in range(2):
    assert cache.get("k") == b"well"
    inherited = containers()
    if child := os.fork():
        assert all(one is other for one, other in zip(inherited, containers()))
        sys.exit(os.waitpid(child, 0)[1] != 0)
    assert not any(one is other for one, other in zip(inherited, containers()))
    assert inherited == containers()
"""


def test_a_child_and_its_own_child_use_copies_of_the_containers():
    with HangingNode(b"well") as node:
        command = [sys.executable, "-W", "ignore", "-c", PROGRAM, node.url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_MAX_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
