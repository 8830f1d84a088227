"""Free ports for `zephyr demo --base-port`."""

import contextlib
import socket
from collections.abc import Iterator

from zephyr.local.demo import GOSSIP_PORT_OFFSET, PEER_PORT_OFFSET
from zephyr.local.etcd import claim_ports


def is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@contextlib.contextmanager
def claimed_base_port(nodes: int) -> Iterator[int]:
    """Yield a base port of which all ports of a demo are free, and claimed against demos of other tests."""
    for base in range(20_080, 32_000, 500):  # Below the ports that systems hand out by themselves.
        claim = claim_ports(base)
        if claim is None:
            continue
        with claim:
            ports = [base + offset + i for offset in (0, PEER_PORT_OFFSET, GOSSIP_PORT_OFFSET) for i in range(nodes)]
            if all(is_free(port) for port in ports):
                yield base
                return
    raise AssertionError("no free ports")
