"""The keyring on real processes: what it keeps out, and how a serving cluster gets it and changes it."""

import asyncio
import base64
import contextlib
import os
import ssl
import sys

import pytest
from upgrading import NEW, Upgrade, old_program
from waiting import WAIT_MAX_S, until

from zephyr.config import parse_address
from zephyr.gossip.codec import encode_message
from zephyr.gossip.envelope import Envelope
from zephyr.protocol.gossip import Sync
from zephyr.protocol.keyring import Keyring
from zephyr.protocol.model import PROTOCOL_MAX, PROTOCOL_MIN, Member
from zephyr.protocol.peer import Hello, encode_hello

pytestmark = pytest.mark.thorough

OLD_KEY, NEW_KEY = (base64.b64encode(os.urandom(32)).decode() for _ in range(2))
CAPTURE = """
import select, socket, sys
sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
sock.bind(("eth0", 0))
print(flush=True)
packets = []
while sock in select.select([sock, sys.stdin], [], [])[0]:
    packets.append(sock.recv(1 << 17))
sys.stdout.buffer.write(b"".join(packets))
"""


@pytest.fixture
def keyring(tmp_path):
    (tmp_path / "keyring").write_text(OLD_KEY)
    return tmp_path / "keyring"


async def change(cluster, keyring, *lines):
    """Rewrite the file, and wait until every node has noticed. No signal is sent."""

    async def states():
        return [(await cluster.json(node, "/info"))["keyring"] for node in cluster.nodes]

    async def is_noticed():
        return all(old != new for old, new in zip(before, await states(), strict=True))

    before = await states()
    keyring.write_text("\n".join(lines))
    await until(is_noticed, "all nodes have read the keyring")


async def wait_notice(cluster, words, *, is_present=True):
    async def is_as_expected():
        health = await cluster.json(cluster.nodes[0], "/cluster/health")
        return health["healthy"] and (words in " ".join(health["notices"])) == is_present

    await until(is_as_expected, f"health says {words!r}: {is_present}")


async def response(address, data, context=None):
    received = b""
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        reader, writer = await asyncio.open_connection(*parse_address(address), ssl=context)
        try:
            writer.write(data)
            received = await asyncio.wait_for(reader.read(1 << 16), WAIT_MAX_S)
        finally:
            writer.transport.abort()
    return received


async def ways_in(cluster, node):
    """Return the ways by which a program without the secret gets the node to introduce itself."""
    name = (await cluster.json(node, "/info"))["cluster"]
    stranger = Member("stranger", node.http, node.gossip, node.peer, 1)
    hello = encode_hello(Hello(PROTOCOL_MIN, PROTOCOL_MAX, name, 1 << 20, stranger))
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname, anonymous.verify_mode = False, ssl.CERT_NONE
    ways = {
        "peer": node.peer.encode() in await response(node.peer, hello),
        "anonymous TLS": await response(node.peer, hello, anonymous),
    }
    for way, keys in (("gossip", None), ("wrong key", Keyring((bytes(32),)))):
        packet = Envelope(name, "stranger", keys, os.urandom).seal_stream([encode_message(Sync((), True))], 1)
        ways[way] = await response(node.gossip, len(packet).to_bytes(4) + packet)
    return [way for way, is_open in ways.items() if is_open]


async def test_a_serving_cluster_is_locked_and_rotates_its_key_without_a_failed_request(start_cluster, keyring, figure):
    cluster = await start_cluster(3, "--request-timeout", "20s")
    async with Upgrade(cluster, keys=500) as operator:
        keyring.write_text(f"plaintext\n{OLD_KEY}")
        cluster.arguments += ["--gossip-keyring", str(keyring)]
        await operator.roll(NEW)
        await change(cluster, keyring, OLD_KEY, "plaintext")
        await wait_notice(cluster, "plaintext is still accepted")
        assert await ways_in(cluster, cluster.nodes[0]) == ["peer", "gossip"]
        for lines in ([OLD_KEY], [OLD_KEY, NEW_KEY], [NEW_KEY, OLD_KEY], [NEW_KEY], [NEW_KEY + "!"]):
            await operator.traffic.make_progress()
            await change(cluster, keyring, *lines)
            assert [await ways_in(cluster, node) for node in cluster.nodes] == [[]] * 3
        await wait_notice(cluster, "line 1: not base64")
        await wait_notice(cluster, "plaintext", is_present=False)
    figure("requests served", operator.traffic.done, "while the keys changed")
    assert operator.traffic.failed == []
    for node in cluster.nodes:
        pages = [await cluster.request(node, "GET", path) for path in ("/metrics", "/debug/cluster", "/debug/timeline")]
        shown = node.log.read_text() + repr(pages)
        assert "zephyr_peer_plaintext_accepted 0" in shown
        assert not [key for key in (OLD_KEY, NEW_KEY) if key[:12] in shown or base64.b64decode(key)[:8].hex() in shown]


async def test_finishing_the_upgrade_of_a_cluster_with_a_keyring_locks_its_peer_ports(start_cluster, keyring, new_node):
    cluster = await start_cluster(3, "--gossip-keyring", str(keyring), etcd=False, program=old_program())
    first = cluster.nodes[0]
    async with Upgrade(cluster, keys=500) as upgrade:
        # The hardest start: with neither etcd nor seeds, only gossip shows that the others know no TLS.
        arguments, at = cluster.arguments, cluster.arguments.index("--join")
        cluster.arguments = arguments[:at] + arguments[at + 2 :]
        await upgrade.stop(first)
        first.program = NEW
        cluster.start(first)
        await upgrade.wait_healthy()  # Until the others find it, it is ready with an empty ring of its own.
        upgrade.traffic.nodes.append(first)
        cluster.arguments = arguments
        await upgrade.roll(NEW, *cluster.nodes[1:])
        await wait_notice(cluster, "plaintext is still accepted")
        assert await ways_in(cluster, first) == ["peer"]
        await upgrade.finish()
        await wait_notice(cluster, "plaintext", is_present=False)

        late = new_node(3)
        late.program = old_program()
        cluster.start(late)
        try:
            await until(lambda: "accepts only TLS" in late.log.read_text(), "an old node with the key is refused")
            assert [await ways_in(cluster, node) for node in cluster.nodes] == [[]] * 3
            await upgrade.traffic.make_progress()
            assert (await cluster.json(first, "/cluster/health"))["ring"]["owners"] == 3
        finally:
            late.kill()


@pytest.mark.networks
async def test_a_capture_of_a_locked_node_shows_no_key_value_or_status(make_network, start_cluster, keyring):
    network = make_network(2)
    cluster = await start_cluster(2, "--gossip-keyring", str(keyring), "--replicas", "2", etcd=False, network=network)
    first = cluster.nodes[0]
    secrets = [b"private-key", b"private-value", b"slots_pending"]

    async def captured():
        """Use the first node, and return the secrets that pass the interface of the second."""
        command = "ip", "netns", "exec", network.namespaces[1], sys.executable, "-c", CAPTURE
        pipe = asyncio.subprocess.PIPE
        capture = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
        try:
            await capture.stdout.readline()
            status, _ = await cluster.request(first, "PUT", "/kv/private-key?w=all&timeout=20s", b"private-value" * 500)
            await wait_notice(cluster, "")
        finally:
            capture.stdin.close()
            packets, _ = await capture.communicate()
        assert status < 300
        assert len(packets) > len(b"private-value" * 500)
        return [secret for secret in secrets if secret in packets]

    async def shows_all():
        return await captured() == secrets

    assert await captured() == []
    await change(cluster, keyring, OLD_KEY, "plaintext")
    await change(cluster, keyring, "plaintext", OLD_KEY)
    await until(shows_all, "the same capture finds all secrets in plaintext")
