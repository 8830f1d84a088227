"""An unexpected exception ends the node, wherever it comes from: the others take over from a dead node alone."""

import http.client
import socket
import sys
import time

import pytest

from tests.support.waiting import WAIT_MAX_S
from zephyr.errors import EXIT_FAULT
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import Envelope
from zephyr.local.cluster import START_MAX_S
from zephyr.protocol.gossip import Ping
from zephyr.redis.blocks import run_block
from zephyr.redis.draft import Draft

CLUSTER = "faults"
PROGRAM = """
import pkgutil, sys
def fail(*_arguments, **_names):
    raise LookupError("injected")
owner, _, name = "{place}".rpartition(".")
setattr(pkgutil.resolve_name(owner), name, fail)
from zephyr.cli import main
sys.exit(main())
"""


def ask(node) -> None:
    """Send one read, and accept any result."""
    connection = http.client.HTTPConnection(node.http, timeout=WAIT_MAX_S)
    try:
        connection.request("GET", "/kv/key")
        connection.getresponse().read()
    except OSError, http.client.HTTPException:
        pass
    finally:
        connection.close()


def ping(node) -> None:
    """Send one datagram, as a member of the cluster would."""
    host, _, port = node.gossip.rpartition(":")
    packet = Envelope(CLUSTER, "n9", None, bytes).seal((encode_message(Ping(1, node.id)),), 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(packet, (host, int(port)))


@pytest.mark.nightly(but=["client", "timer", "shell-task"])
@pytest.mark.parametrize(
    ("place", "etcd", "provoke"),
    [
        # The coordinator hashes the key with it. Compiled code would not notice a patch of its own methods.
        ("binascii.crc_hqx", "none", ask),
        ("zephyr.gossip.swim.Swim.handle", "none", ping),
        ("zephyr.gossip.swim.Swim.poll", "none", None),
        ("zephyr.peer.tcp.PeerTransport._sweep", "none", None),
        ("zephyr.etcd.client.EtcdClient._invoke", "127.0.0.1:1", None),
    ],
    ids=["client", "datagram", "timer", "shell-timer", "shell-task"],
)
def test_an_unexpected_exception_ends_the_process(new_node, place, etcd, provoke):
    node = new_node(0)
    node.program = (sys.executable, "-c", PROGRAM.format(place=place))
    node.start("--etcd", etcd, "--cluster", CLUSTER)
    try:
        give_up_s = time.monotonic() + START_MAX_S
        while " started " not in node.log.read_text():
            assert time.monotonic() < give_up_s, node.log.read_text()
            time.sleep(0.05)
        if provoke is not None:
            provoke(node)
        assert node.process.wait(WAIT_MAX_S) == EXIT_FAULT
        log = node.log.read_text()
        assert "Traceback" in log
        assert "LookupError: injected" in log
        assert provoke is not ask or "coordinator.py" in log
    finally:
        node.kill()


def test_an_exception_in_a_command_fails_only_its_block():
    """This runs on the compiled wheel too, where a name has one type in all handlers of a function."""
    entry, reply = run_block(Draft(None, 0, 1 << 20), [[b"set", b"k", b"v"], []], None)
    assert entry is None
    assert reply.text.startswith("ERR internal error (IndexError")
