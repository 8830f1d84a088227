"""A real HAProxy without containers, with the settings of the Compose cluster or the example, and scripted nodes."""

import asyncio
import contextlib
import functools
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

import yaml

from tests.support.name_server import name_server
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.local.etcd import free_port

DEPLOY = Path(__file__).parents[3] / "deploy"
KINDS = ("compose", "example")
BACKENDS = ("nodes", "unwatched", "redis")
Reply = Callable[[asyncio.StreamWriter], Awaitable[None]]


def response(body: bytes = b"value", status: int = 200) -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


def reply(*steps: bytes | float | Reply) -> Reply:
    """Return a reply that sends these bytes, pauses for these seconds, and runs these other replies."""

    async def send(writer: asyncio.StreamWriter) -> None:
        for step in steps:
            if isinstance(step, bytes):
                writer.write(step)
            elif callable(step):
                await step(writer)
            else:
                await asyncio.sleep(step)

    return send


PROMPT = reply(response())
SILENT = reply()
NO_BODY = reply(b"\r\n")


@dataclass
class Proxy:
    hosts: list[str]
    log: Path
    port: int = field(default_factory=free_port)

    def has_up(self, count: int) -> bool:
        """Return whether each backend of Compose's proxy has so many nodes in use."""
        last = dict(re.findall(r"Server (\w+/node\d+) .*?is (UP|DOWN)", self.log.read_text()))
        backends = [server.partition("/")[0] for server, state in last.items() if state == "UP"]
        return all(backends.count(name) == count for name in BACKENDS)

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


@dataclass
class ProxiedNodes(Proxy):
    checks: dict[str, Reply] = field(default_factory=dict)
    """How each host replies to health checks, unless promptly."""
    scripts: dict[str, list[Reply]] = field(default_factory=dict)
    """The replies to the next attempts of each request, at whichever node. Further attempts get a prompt one."""
    attempts: dict[str, list[str]] = field(default_factory=dict)
    """The hosts that each request has reached."""
    handlers: list[asyncio.Task] = field(default_factory=list)

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.handlers.append(asyncio.create_task(self._serve(reader, writer)))
        self.handlers[-1].add_done_callback(lambda _: writer.transport.abort())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host = writer.get_extra_info("sockname")[0]
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                request = (await reader.readuntil(b"\r\n\r\n")).decode().partition(" HTTP/")[0]
                if request == "GET /readyz":
                    await self.checks.get(host, PROMPT)(writer)
                else:
                    self.attempts.setdefault(request, []).append(host)
                    await (self.scripts[request] or [PROMPT]).pop(0)(writer)

    async def ask(self, request: str, *script: Reply, rest: Reply = NO_BODY) -> tuple[int | None, bytes]:
        """Send a request such as `GET /`, which `rest` completes. Return the status, if any, and the body."""
        self.scripts[request] = list(script)
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        with contextlib.closing(writer):
            writer.write(f"{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n".encode())
            await rest(writer)
            head, _, body = (await asyncio.wait_for(reader.read(), WAIT_MAX_S)).partition(b"\r\n\r\n")
        return int(head.split()[1]) if head else None, body


def proxy_variable(file: str, name: str) -> str:
    return yaml.safe_load((DEPLOY / file).read_text())["services"]["proxy"]["environment"][name].replace("$$", "$")


def _compose_config(proxy: Proxy, node_port: int, name_server_address: tuple[str, int]) -> str:
    watchdog = proxy.log.with_name("watchdog.lua")
    watchdog.write_text(proxy_variable("proxies/compose-proxy.yml", "WATCHDOG"))
    changes = {
        "parse-resolv-conf": "nameserver test {}:{}".format(*name_server_address),
        "bind :8080": f"bind 127.0.0.1:{proxy.port}",
        "bind :6379": f"bind 127.0.0.1:{free_port()}",
        "8080": str(node_port),
        "6379": str(free_port()),
        r"lua-load-per-thread \S+": f"lua-load-per-thread {watchdog}",
    }
    text = proxy_variable("proxies/compose-proxy.yml", "CONFIG") + proxy_variable("redis.yml", "REDIS_CONFIG")
    for old, new in changes.items():
        text = re.sub(rf"\b{old}\b", new, text)
    return text


def _example_config(proxy: Proxy, node_port: int) -> str:
    text = (DEPLOY / "proxies/haproxy.cfg").read_text().partition("listen redis")[0]
    servers = "".join(f"    server n{number} {host}:{node_port}\n" for number, host in enumerate(proxy.hosts))
    return re.sub(r"( +server n.*\n)+", servers, text.replace(":8000", f":{proxy.port}"))


@contextlib.asynccontextmanager
async def running(kind: str, proxy: Proxy, node_port: int) -> AsyncIterator[Proxy]:
    """Run one of the `KINDS` until the block ends. Only its addresses and paths are changed."""
    async with name_server() as names:
        names.set("node", *proxy.hosts)
        config = proxy.log.with_suffix(".cfg")
        if kind == "compose":
            config.write_text(_compose_config(proxy, node_port, names.transport.get_extra_info("sockname")))
            is_ready = functools.partial(proxy.has_up, len(proxy.hosts))
        else:
            config.write_text(_example_config(proxy, node_port))
            is_ready = proxy.is_listening
        with proxy.log.open("w") as log:
            process = await asyncio.create_subprocess_exec("haproxy", "-db", "-f", config, stderr=log)
        try:
            await until(lambda: process.returncode is not None or is_ready())
            assert process.returncode is None, proxy.log.read_text()
            yield proxy
            assert not re.findall(r".*(?:Lua function|Lua task|parsing \[).*", proxy.log.read_text())
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


def loopback_hosts(count: int) -> list[str]:
    return [f"127.0.0.{2 + index}" for index in range(count)]


@contextlib.asynccontextmanager
async def proxied_nodes(folder: Path, count: int = 3, kind: str = "compose") -> AsyncIterator[ProxiedNodes]:
    """Run a proxy before scripted nodes."""
    nodes, port = ProxiedNodes(loopback_hosts(count), folder / "log"), free_port()
    async with await asyncio.start_server(nodes.accept, nodes.hosts, port):
        try:
            async with running(kind, nodes, port):
                yield nodes
        finally:
            for handler in nodes.handlers:
                handler.cancel()
            await asyncio.gather(*nodes.handlers, return_exceptions=True)
