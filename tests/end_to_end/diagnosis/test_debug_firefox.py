"""The main tests of `/debug` in Firefox. Playwright cannot drive Debian's, so this speaks WebDriver BiDi itself."""

import asyncio
import itertools
import json
import shutil
import signal

import aiohttp
import pytest

from tests.support.resp.wire import listens
from tests.support.waiting import WAIT_MAX_S
from zephyr.local.etcd import free_port

pytestmark = [pytest.mark.browser, pytest.mark.nightly, pytest.mark.timeout(180)]

FIREFOX = shutil.which("firefox-esr") or shutil.which("firefox")
LOOK_S = 0.1


class Tab:
    def __init__(self, socket):
        self._socket, self._ids, self.context, self.errors = socket, itertools.count(), None, []

    async def send(self, method, **params):
        await self._socket.send_json({"id": (number := next(self._ids)), "method": method, "params": params})
        while (message := await self._socket.receive_json()).get("id") != number:
            self.errors += [message["params"]["text"]] if message["params"].get("level") == "error" else []
        assert message["type"] == "success", message
        return message["result"]

    async def evaluate(self, expression):
        found = await self.send(
            "script.evaluate", expression=expression, target={"context": self.context}, awaitPromise=True
        )
        assert found["type"] == "success", found
        return found["result"].get("value")

    async def shows(self, selector, text):
        """Wait until an element has a text."""
        shown, expression = "", f"document.querySelector({json.dumps(selector)})?.textContent ?? ''"
        for _ in range(int(WAIT_MAX_S / LOOK_S)):
            if text in (shown := " ".join((await self.evaluate(expression)).split())):
                return
            await asyncio.sleep(LOOK_S)
        raise AssertionError(f"{selector} lacks {text!r}, and shows {shown!r}")

    async def submit(self, field, text):
        await self.evaluate(
            f"((it) => {{ it.value = {json.dumps(text)}; it.form.requestSubmit() }})(document.querySelector('{field}'))"
        )


@pytest.fixture
async def tab(tmp_path):
    if FIREFOX is None:
        pytest.skip("FIREFOX IS MISSING: the page was tried only in Chromium")
    port, profile = free_port(), tmp_path / "profile"
    profile.mkdir()
    flags = ["--headless", "--no-remote", "--profile", str(profile), "--remote-debugging-port", str(port)]
    process = await asyncio.create_subprocess_exec(FIREFOX, *flags, env={"HOME": str(tmp_path)})
    try:
        async with asyncio.timeout(WAIT_MAX_S):
            while not listens(port):  # noqa: ASYNC110  # there is no event
                await asyncio.sleep(LOOK_S)
        async with aiohttp.ClientSession() as session, session.ws_connect(f"ws://127.0.0.1:{port}/session") as socket:
            tab = Tab(socket)
            await tab.send("session.new", capabilities={})
            await tab.send("session.subscribe", events=["log.entryAdded"])
            tab.context = (await tab.send("browsingContext.create", type="tab"))["context"]
            yield tab
    finally:
        process.terminate()
        await process.wait()


async def test_the_page_follows_a_cluster_finds_a_key_and_notices_that_its_node_is_gone(start_cluster, tab):
    cluster = await start_cluster(4)
    first, *_, last = cluster.nodes
    await cluster.request(first, "PUT", "/kv/50%25off", b"value")
    await tab.send("browsingContext.navigate", context=tab.context, url=f"http://{first.http}/debug", wait="complete")
    await tab.shows(".banner", "4 nodes are serving")
    await tab.shows("header", "live")
    await tab.submit("#prefix", "50")
    await tab.shows(".browser tbody", "50%off")
    await tab.submit("#key", "50%off")
    await tab.shows(".key .outcome", "50%off in db 0 is a string")

    last.kill()
    await tab.shows(".banner", "n4")
    await tab.shows("#timeline", "declared dead")
    await tab.shows(".traffic", "n4 dead")
    assert tab.errors == []

    first.signal(signal.SIGSTOP)
    await tab.shows(".banner", "Open it at another node: n2")
    await tab.shows("#matrix summary", "Out of date")
