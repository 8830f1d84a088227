"""Tokens and certificate authorities of commands, chaos tools and scripts."""

import asyncio
import contextlib
import shutil
import subprocess
from pathlib import Path

import aiohttp
import pytest

from tests.support.cli.scripted_node import StandIn, refused, run, server_tls
from tests.support.waiting import WAIT_MAX_S, until_disconnected
from zephyr.chaos.drivers import ClusterUnavailableError
from zephyr.chaos.drivers.http import Access, document_of


@pytest.fixture
def locked(tmp_path):
    tls, ca = server_tls(tmp_path)
    with contextlib.closing(StandIn(tls)) as node:
        node.ca = ca
        yield node


def tokens(node):
    return [request[3].get("Authorization") for request in node.requests]


@pytest.mark.parametrize("command", [("get", "k"), ("health",), ("events", "-f"), ("drain", "n1")])
def test_a_command_sends_its_token_over_verified_tls(command, locked, capfdbinary, monkeypatch):
    command = (*command, "--url", locked.url)
    assert "CERTIFICATE_VERIFY_FAILED" in run(capfdbinary, *command)[2]
    monkeypatch.setenv("ZEPHYR_TOKEN", "one")
    monkeypatch.setenv("ZEPHYR_CA", locked.ca)
    for flags in ((), ("--token", "two")):
        locked.will_answer(401, {"detail": "wrong token"})
        assert refused(run(capfdbinary, *command, *flags), 1) == "zephyr: wrong token; see --token\n"
    assert tokens(locked) == ["Bearer one", "Bearer two"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_ca_file_may_come_from_windows(encoding, locked, capfdbinary):
    path = Path(locked.ca)
    path.write_text(f"# Zürich\n{path.read_text()}", encoding=encoding, newline="\r\n")
    locked.will_answer(200)
    assert run(capfdbinary, "get", "k", "--url", locked.url, "--ca", locked.ca)[0] == 0
    assert "cannot read" in refused(run(capfdbinary, "get", "k", "--url", locked.url, "--ca", f"{path}.gone"), 64)


async def test_https_to_a_node_without_tls_suggests_http(capfdbinary):
    def reply(_reader, writer):
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writers.callback(writer.close)

    async with await asyncio.start_server(reply, "127.0.0.1", 0) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with contextlib.ExitStack() as writers:
            assert "try http://" in refused(await asyncio.to_thread(run, capfdbinary, "get", "k", "--url", url), 2)


def test_a_token_that_came_by_https_never_reaches_a_member_in_plain_text(locked, node, capfdbinary):
    locked.will_answer(200, {"disagreements": 0, "members": [{"id": "n2", "routable": True, "http": node.address}]})
    locked.will_answer(200, {"nodes": []})
    assert run(capfdbinary, "members", "--url", locked.url, "--ca", locked.ca, "--token", "one")[0] == 0
    assert not node.requests


@pytest.mark.smoke
def test_each_cluster_of_a_copy_gets_only_its_own_token(locked, node, capfdbinary):
    for flags in ((), ("--from-token", "old")):
        node.will_answer(200, {"cluster_version": 1})
        node.will_answer(200, {"keys": [], "cursor": None})
        locked.will_answer(200)
        urls = ("--from", node.url, "--to", locked.url)
        assert run(capfdbinary, "copy", *urls, "--ca", locked.ca, "--token", "new", *flags)[0] == 0
    assert (tokens(node), tokens(locked)) == ([None] * 2 + ["Bearer old"] * 2, ["Bearer new"] * 2)


async def test_the_chaos_tools_send_the_token_and_stop_if_it_is_refused(locked):
    locked.will_answer(200, {"node": "n1"})
    locked.will_answer(401)
    async with aiohttp.ClientSession() as session:
        client = Access.of("one", locked.ca).client(session, f"http://{locked.address}", WAIT_MAX_S)
        assert await document_of(client, "/info") == {"node": "n1"}
        with pytest.raises(ClusterUnavailableError, match="ZEPHYR_TOKEN"):
            await document_of(client, "/info")
    await until_disconnected()
    assert tokens(locked) == ["Bearer one"] * 2


@pytest.mark.skipif(not shutil.which("curl"), reason="the scripts need curl")
@pytest.mark.parametrize(("flags", "status", "code"), [(("--token", "one"), 200, 0), ((), 401, 2)])
def test_the_chaos_scripts_send_the_token_and_stop_if_it_is_refused(flags, status, code, locked):
    program = f"""
        set -euo pipefail
        . "{Path(__file__).parents[2]}/chaos/watch.sh"
        docker() {{ echo {locked.address}; }}
        nodes=(n1) request_max_s={WAIT_MAX_S}
        understand "" "$@"
        find_ports
        check_access "${{url[n1]}}"
    """
    locked.will_answer(status)
    assert subprocess.run(["bash", "-c", program, "script", "--ca", locked.ca, *flags], check=False).returncode == code
    assert tokens(locked) == ["Bearer one" if flags else None]


def test_the_name_of_a_file_in_place_of_a_token_is_recognised(node, capfdbinary, tmp_path):
    (path := tmp_path / "admin.token").write_text("secret")
    node.will_answer(401, {"detail": "wrong token"})
    assert "not the name of its file" in refused(run(capfdbinary, "members", "--token", str(path)), 1)
