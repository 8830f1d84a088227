"""A real node counts what `zephyr.diagnosis.resources` needs to name the user of a resource."""

import asyncio
import contextlib
import socket
import ssl

import trustme

from tests.support.waiting import until
from zephyr.config import parse_address


async def test_the_client_that_holds_the_connections_and_makes_the_handshakes_is_named(start_cluster, tmp_path):
    authority, pem, trust = trustme.CA(), tmp_path / "node.pem", ssl.create_default_context()
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.configure_trust(trust)
    flags = "--connections-max", "40", "--tls-cert", str(pem), "--tls-key", str(pem), "--tls-mode", "optional"
    cluster = await start_cluster(1, *flags, "--replicas", "1", etcd=False)
    [node] = cluster.nodes

    def connect():
        plain = socket.create_connection(parse_address(node.http))
        connection = trust.wrap_socket(plain, server_hostname="127.0.0.1")
        connection.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        connection.recv(999)
        return connection

    async def evidence():
        findings = (await cluster.json(node, "/debug/cluster"))["findings"]
        return [text for found in findings if found["code"] == "limit-near" for text in found["evidence"]]

    with contextlib.ExitStack() as stack:
        for _ in range(37):
            stack.enter_context(await asyncio.to_thread(connect))
        await until(evidence)
        assert "of 40 connections, as set by --connections-max. The largest client, 127.0.0.1," in (await evidence())[0]
        assert (await cluster.json(node, "/info"))["connections"]["handshaking_client"] == "127.0.0.1"
        assert b"\nzephyr_tls_handshakes_total 37" in (await cluster.request(node, "GET", "/metrics"))[1]
