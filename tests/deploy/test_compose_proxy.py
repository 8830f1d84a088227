"""When the proxy of the Compose cluster gives up on a node, and that the example haproxy.cfg treats reads alike.

tests/end_to_end/failures/test_proxied_reads.py has both before real nodes.
"""

import asyncio
import contextlib
import functools
import re
import shutil
import socket
import struct
import time

import pytest

from tests.support.deploy.haproxy import DEPLOY, KINDS, SILENT, proxied_nodes, proxy_variable, reply, response
from tests.support.waiting import WAIT_MAX_S, promised, until

pytestmark = pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")

OK = (200, b"value")
SLOW = reply(1.5, response())
TOO_LATE = reply(4, response(status=500))
"""It comes before the timeout of 5 s, so the client sees it unless the attempt has ended early."""
NEVER_CUT_BEFORE_S = 8
both_proxies = pytest.mark.parametrize("kind", KINDS)


async def hang_up(writer: asyncio.StreamWriter) -> None:
    writer.close()


async def reset(writer: asyncio.StreamWriter) -> None:
    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    writer.close()


@both_proxies
async def test_only_the_first_attempt_to_read_a_key_ends_early(tmp_path, kind):
    unavailable = reply(response(status=503))
    scripts = {
        "GET /kv/silent": [TOO_LATE, SLOW],
        "GET /kv/a?timeout=5s": [TOO_LATE, SLOW],
        "HEAD /kv/a": [TOO_LATE, reply(1.5, response(b""))],
        "GET /kv/half-a-head": [reply(b"HTTP/1.1 500 X\r\n", 4, b"Content-Length: 0\r\n\r\n"), SLOW],
        "GET /kv/reset": [reset, SLOW],
        "GET /kv/unavailable": [unavailable, SLOW],
        "GET /kv/all-three": [TOO_LATE, unavailable, reset, SLOW],
        **{f"GET {path}": [SLOW] for path in ("/kv/a?timeout=6s", "/kv/", "/metrics", "/debug/events")},
        "GET /changes?prefix=/kv/a": [SLOW],
        "GET /kv/patient?timeout=6s": [unavailable, SLOW],
        **{f"{method} /kv/a": [SLOW] for method in ("PUT", "POST", "PATCH", "DELETE")},
    }
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        results = await asyncio.gather(*(nodes.ask(request, *script) for request, script in scripts.items()))
    for (request, script), (status, _) in zip(scripts.items(), results, strict=True):
        hosts = nodes.attempts[request]
        assert (status, len(hosts)) == (200, len(script)), request
        assert hosts[:1] != hosts[1:2], request


@both_proxies
async def test_a_read_is_repeated_when_its_node_closes_the_connection(tmp_path, kind):
    unavailable = reply(response(status=503))
    scripts = [[hang_up], [reply(0.1, hang_up)], [hang_up, hang_up], [unavailable, hang_up], [hang_up, unavailable]]
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        for turn, script in enumerate(scripts):
            assert await nodes.ask(f"GET /kv/{turn}", *script) == OK


def test_both_proxies_choose_the_same_reads_for_an_early_end():
    texts = (DEPLOY / "proxies/haproxy.cfg").read_text(), proxy_variable("proxies/compose-proxy.yml", "CONFIG")
    example, compose = (re.findall(r"acl \w+ .*|METH_GET \{ path_reg .*?\}", text) for text in texts)
    assert sorted(example) == sorted(compose) != []


@both_proxies
async def test_each_event_of_a_stream_passes_before_the_next_is_sent(tmp_path, kind):
    streams = asyncio.Queue()
    async with proxied_nodes(tmp_path, kind=kind) as nodes, asyncio.timeout(WAIT_MAX_S):
        nodes.scripts["GET /changes?prefix="] = [streams.put]
        reader, writer = await asyncio.open_connection("127.0.0.1", nodes.port)
        with contextlib.closing(writer):
            writer.write(b"GET /changes?prefix= HTTP/1.1\r\nHost: localhost\r\n\r\n")
            stream = await streams.get()
            stream.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
            for event in (b"data: %d\n\n" % number for number in range(3)):
                stream.write(event)
                assert (await reader.readuntil(b"\n\n")).endswith(event)


@both_proxies
async def test_a_write_that_gets_a_503_is_not_repeated(tmp_path, kind):
    requests = [f"{method} /kv/a" for method in ("PUT", "POST", "PATCH", "DELETE")]
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        for request in requests:
            assert await nodes.ask(request, reply(response(status=503))) == (503, b"value")
        for request in ("POST /kv/b", "PATCH /kv/b"):
            assert (await nodes.ask(request, hang_up))[0] in (502, None)
    assert {len(hosts) for hosts in nodes.attempts.values()} == {1}


@pytest.mark.nightly(but=["compose"])
@both_proxies
async def test_a_read_that_cannot_be_repeated_may_stall(tmp_path, kind):
    value = bytes(1 << 20)
    whole = response(value)
    chunks = reply(b"Transfer-Encoding: chunked\r\n\r\n", 0.2, b"0\r\n\r\n")
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        results = await asyncio.gather(
            nodes.ask("GET /kv/after-the-head", reply(whole[: -len(value)], 1.5, value)),
            nodes.ask("GET /kv/before-the-end", reply(whole[:-1], 1.5, whole[-1:])),
            nodes.ask("GET /kv/second", SILENT, reply(whole[:-1], 1.5, whole[-1:])),
            nodes.ask("GET /kv/with-body", reply(1.5, whole), rest=reply(b"Content-Length: 1\r\n\r\n", 0.2, b"x")),
            nodes.ask("GET /kv/with-chunks", reply(1.5, whole), rest=chunks),
        )
    assert [(status, len(body)) for status, body in results] == [(200, len(value))] * len(results)


@pytest.mark.nightly
@both_proxies
async def test_a_client_that_has_finished_sending_gets_its_slow_read(tmp_path, kind):
    async def half_close(pauses_s: list[float], writer: asyncio.StreamWriter) -> None:
        await reply(b"\r\n", *pauses_s)(writer)
        writer.write_eof()

    # Whether HAProxy notices the close depends on when it arrives.
    endings = [functools.partial(half_close, pauses_s) for pauses_s in ([], [0], [0.2], [1.2])] * 10
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        reads = [nodes.ask(f"GET /kv/{turn}", SLOW, SLOW, rest=rest) for turn, rest in enumerate(endings)]
        assert await asyncio.gather(*reads) == [OK] * len(reads)


@both_proxies
async def test_the_longest_key_passes_fully_encoded(tmp_path, kind):
    async with proxied_nodes(tmp_path, 1, kind) as nodes:
        assert await nodes.ask("GET /kv/" + "%FF" * 16_384) == OK


@pytest.mark.nightly
@both_proxies
async def test_a_read_stays_with_the_only_node(tmp_path, kind):
    async with proxied_nodes(tmp_path, 1, kind) as nodes:
        assert await nodes.ask("GET /kv/a", SLOW) == OK
    assert nodes.attempts["GET /kv/a"] == nodes.hosts


@pytest.mark.parametrize("count", [1, pytest.param(2, marks=pytest.mark.nightly)])
async def test_silent_nodes_get_no_new_requests_until_they_answer(tmp_path, count):
    resumed = asyncio.Event()

    async def paused(writer: asyncio.StreamWriter) -> None:
        await resumed.wait()
        writer.write(response())

    async with proxied_nodes(tmp_path) as nodes:
        nodes.checks = dict.fromkeys(nodes.hosts[:count], paused)
        await until(lambda: nodes.has_up(3 - count), timeout_s=promised(2.6))
        assert "Layer7 timeout" not in nodes.log.read_text(), "the proxy has waited for checks to fail"
        for request in ("GET /kv/a", "PUT /kv/a", "PUT /kv/a?timeout=60s"):
            assert [await nodes.ask(request) for _ in nodes.hosts] == [OK] * 3
            assert set(nodes.attempts[request]) == set(nodes.hosts[count:])
        resumed.set()
        await until(lambda: nodes.has_up(3))


@pytest.mark.nightly
@both_proxies
async def test_a_slow_cluster_fails_no_read(tmp_path, kind):
    slow = reply(3, response())
    async with proxied_nodes(tmp_path, kind=kind) as nodes:
        nodes.checks = dict.fromkeys(nodes.hosts, slow)
        for turn in range(3):
            assert await nodes.ask(f"GET /kv/{turn}", slow, slow) == OK


@pytest.mark.nightly
@pytest.mark.parametrize("delay_s", [1.5, 3])
async def test_a_slow_cluster_fails_no_request(tmp_path, delay_s):
    slow = reply(delay_s, response())
    async with proxied_nodes(tmp_path) as nodes:
        nodes.checks = dict.fromkeys(nodes.hosts, slow)
        before, requests = nodes.log.read_text(), []
        for turn in range(48):  # This outlasts the time after which a silent node loses its connections.
            requests += [asyncio.create_task(nodes.ask(f"{verb} /kv/{turn}", slow, slow)) for verb in ("GET", "PUT")]
            await asyncio.sleep(0.25)
        assert set(await asyncio.gather(*requests)) == {OK}
        assert " 0 active" not in nodes.log.read_text().removeprefix(before)
        await until(lambda: nodes.has_up(3))


@pytest.mark.nightly
@pytest.mark.parametrize("count", [1, 3])
async def test_writes_to_silent_nodes_end_late_and_are_not_repeated(tmp_path, count):
    async with proxied_nodes(tmp_path, count) as nodes:
        began_s = time.monotonic()
        patient = asyncio.create_task(nodes.ask("PUT /kv/a?timeout=60s", reply(12, response())))
        write = asyncio.create_task(nodes.ask("PUT /kv/a", SILENT))
        await until(lambda: len(nodes.attempts) == 2)
        nodes.checks = {hosts[0]: SILENT for hosts in nodes.attempts.values()}
        assert (await write)[0] in (502, None)
        assert NEVER_CUT_BEFORE_S < time.monotonic() - began_s < promised(10.5)
        assert await patient == OK
    assert [len(hosts) for hosts in nodes.attempts.values()] == [1, 1]
