"""A member may say that it is anywhere: no address that the codecs accept ends the node that tries to reach it."""

import asyncio
import random

import pytest
import uvloop

from tests.support.waiting import WAIT_MAX_S
from zephyr.config import Settings
from zephyr.gossip.codec import encode_message
from zephyr.gossip.endpoint import GossipHost
from zephyr.gossip.envelope import Envelope
from zephyr.gossip.transport import GossipTransport
from zephyr.peer.host import PeerHost
from zephyr.peer.tcp import PeerTransport
from zephyr.protocol.events import OpenStream, SendDatagram
from zephyr.protocol.gossip import Ping
from zephyr.protocol.member import is_address
from zephyr.protocol.model import NO_RING, Member
from zephyr.resources.ledger import MemoryLedger

HOSTS = (
    "localhost.", ".", "a..b", "-", "*", "%", "%00", "\\", "]", "a]b", "x" * 64, "x" * 250, "xn--", "xn--a", "1.2.3",
    "0x7f.1", "999.1.1.1",
    "0.0.0.0", "255.255.255.255", "224.0.0.1", "[::]", "[ff02::1]", "[fe80::1%nope]", "[fe80::1%99999]", "[::1%]",
    "[::ffff:127.0.0.1]",
)  # fmt: skip
ADDRESSES = [f"{host}:1" for host in HOSTS]
PING = encode_message(Ping(1, "n2"))


async def reach_all() -> list[dict]:
    """Dial, ask and ping each address; return the errors that reached the event loop's handler."""
    failures: list[dict] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _loop, context: failures.append(context))
    told: asyncio.Queue[object] = asyncio.Queue()
    me = Member("n1", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", 1)
    ignored = dict.fromkeys(("serve", "replied", "failed", "next_call_id"), lambda *_: None)
    settings = Settings(id="n1", peer="127.0.0.1:0", gossip="127.0.0.1:0")
    host = PeerHost(identity=lambda: me, ring_version=lambda: NO_RING, dispatch=told.put_nowait, **ignored)
    peers = PeerTransport(settings, host, random.Random(1), MemoryLedger(settings))
    gossip = GossipTransport(settings, Envelope("dev", "n1", None, bytes), GossipHost(told.put_nowait, lambda: 1))
    await peers.bind()
    await peers.start()
    await gossip.bind()
    gossip.start()
    for number, address in enumerate(ADDRESSES):
        assert is_address(address), address
        gossip.execute(SendDatagram(address, (PING,)))
        gossip.execute(OpenStream(number, address, (PING,), 0.02))
        peers.set_peers([Member("n2", "", "", address, 1)])
        async with asyncio.timeout(WAIT_MAX_S):
            await told.get()
            await told.get()
    await gossip.close()
    await peers.close()
    return failures


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_no_address_of_a_member_makes_a_task_fail(loop_factory):
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        failures = runner.run(reach_all())
    assert not failures
