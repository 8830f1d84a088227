"""Both clients reach a real node by two addresses, one of which goes silent at a fill's claim and delivers it later."""

import asyncio
import contextlib

import pytest

from tests.support.clients.both_clients import CLIENTS
from tests.support.waiting import NEVER_S, WAIT_MAX_S, until
from zephyr.client import AsyncClient
from zephyr.client.messages import MARKER_TYPE


class Relay:
    """Passes bytes on until the first claim, and then none. `land` delivers that claim."""

    def __init__(self, address):
        self.claim, self._node = b"", address.rsplit(":", 1)

    async def serve(self, reader, writer):
        from_node, to_node = await asyncio.open_connection(*self._node)
        replies = asyncio.create_task(self._copy(from_node, writer))
        with contextlib.closing(writer), contextlib.closing(to_node), contextlib.suppress(OSError):
            has_claim = False
            while data := await reader.read(1 << 16):
                if has_claim := has_claim or MARKER_TYPE.encode() in data:
                    self.claim += data
                elif not self.claim:
                    to_node.write(data)
        replies.cancel()

    async def _copy(self, reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def land(self):
        reader, writer = await asyncio.open_connection(*self._node)
        with contextlib.closing(writer):
            writer.write(self.claim)
            assert (await reader.readline()).startswith(b"HTTP/1.1 20")


@pytest.fixture
async def relay(lone_node, monkeypatch):
    monkeypatch.setattr("zephyr.client._routing.router.Router._ask_others", lambda *_: (step for step in ()))
    monkeypatch.setattr("zephyr.client._routing.write_watch.PROBE_WAIT_S", 0.01)
    monkeypatch.setattr("zephyr.client._routing.write_watch.ABANDON_AFTER_S", 0.01)
    monkeypatch.setattr("zephyr.client._memoize.fills.SWEEP_PAUSES_S", (0.02,) * int(WAIT_MAX_S / 0.02))
    made = Relay(lone_node.http)
    async with await asyncio.start_server(made.serve, "127.0.0.1") as server:
        made.urls = [f"127.0.0.1:{server.sockets[0].getsockname()[1]}", lone_node.http]
        yield made


@pytest.mark.parametrize("kind", CLIENTS)
async def test_a_result_is_cached_at_the_other_address_and_the_late_lease_is_released(kind, relay, cache):
    async with kind(relay.urls, shuffle=False, timeout=NEVER_S) as client:
        assert await asyncio.wait_for(client.get_or_set("k", lambda: "v"), WAIT_MAX_S) == cache.get("k") == b"v"
        cache.delete("k")
        await relay.land()
        await until(lambda: cache.lookup("k").cause == "deleted")


async def test_the_late_lease_of_a_cancelled_caller_is_released(relay, cache):
    async with AsyncClient(relay.urls, shuffle=False, timeout=NEVER_S) as client:
        call = asyncio.create_task(client.get_or_set("k", pytest.fail))
        while not relay.claim:  # noqa: ASYNC110  # It must be cancelled before it has abandoned the claim.
            await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])
        await relay.land()
        await until(lambda: cache.lookup("k").cause == "deleted")
