"""Watches what each node's debug page advises while an operator follows a procedure of the manual.

advice = Advice(cluster)
async with advice.step("stop n3", {"node-restarting": "n3"}):    # what is true meanwhile, and of which nodes
    ...
await advice.ends_green()                                        # fails if any other finding was shown
"""

import asyncio
import contextlib

import aiohttp

from tests.support.waiting import WAIT_MAX_S

LOOK_S = 0.2
PASSING = {"rebalancing", "not-ready", "views-disagree", "rings-differ", "busy"}
"""Any change of the ring shows these, or a busy machine does. They advise nothing but to wait or to look."""
ANY = "*"


class Advice:
    """The findings that the pages have shown, beside those that the steps allow."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.false = {}
        """(step, code, nodes) -> what the page said."""
        self.shown = set()
        """The codes of all findings so far."""
        self.unwatched = set()
        """The ids of nodes that run another release."""

    async def _pages(self):
        async def page(node):
            with contextlib.suppress(aiohttp.ClientError):  # It is starting, or has exited.
                return await self.cluster.json(node, "/debug/cluster")

        nodes = [node for node in self.cluster.running if node.id not in self.unwatched]
        return dict(zip([node.id for node in nodes], await asyncio.gather(*map(page, nodes)), strict=True))

    async def _look(self, name, true):
        for asked, page in (await self._pages()).items():
            for found in page["findings"] if page else ():
                code, named = found["code"], true.get(found["code"], "").split()
                self.shown.add(code)
                if code not in PASSING and not (named and (ANY in named or set(found["nodes"]) <= set(named))):
                    said = f"{asked}: {found['summary']}. {found['next_step']} {' '.join(found['evidence'])}"
                    self.false.setdefault((name, code, tuple(found["nodes"])), said)

    @contextlib.asynccontextmanager
    async def step(self, name, true=None):
        """Watch during a step, and at its end. `true` maps codes to the ids that they may name, or to `ANY`."""
        is_over = asyncio.Event()

        async def watch():
            while not is_over.is_set():
                await self._look(name, true or {})
                await asyncio.sleep(LOOK_S)
            await self._look(name, true or {})

        async with asyncio.TaskGroup() as group:
            group.create_task(watch())
            try:
                yield
            finally:
                is_over.set()

    async def ends_green(self):
        """Wait until each page is green and counts exactly the running nodes. Then judge all steps."""
        count, overviews = len(self.cluster.running), []

        async def are_green():
            pages = (await self._pages()).values()
            overviews[:] = [page and tuple(map(page["overview"].get, ("status", "nodes_total"))) for page in pages]
            return set(overviews) == {("healthy", count)}

        try:
            await self.cluster.until(are_green, WAIT_MAX_S, "each page is green", *self.cluster.running)
        finally:
            print(overviews, *self.false.items(), sep="\n")  # noqa: T201  # shown when the test fails
        assert self.false == {}
