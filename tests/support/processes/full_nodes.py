"""A client that fills real nodes with `--memory 16MiB`, and keeps a working set in use through the first of them."""

import itertools

from tests.support.waiting import until
from zephyr.chaos.values import incompressible

VALUE = incompressible(50_000)
ROOM = 250
"""Number of values that fit into one node."""


class FullNodes:
    def __init__(self, session, urls):
        self.session, self.urls = session, urls
        self.used = [f"used-{number}" for number in range(ROOM // 2)]
        self._numbers = itertools.count()

    async def _ask(self, method, path, body=None, url=None):
        async with self.session.request(method, (url or self.urls[0]) + path, data=body) as response:
            assert response.ok, (path, await response.text())
            return await (response.read() if path.startswith("/kv/") else response.json())

    async def infos(self):
        return [await self._ask("GET", "/info", url=url) for url in self.urls]

    async def write_unread(self):
        """Write values that nobody reads, until each node is full."""
        while any(info["bytes"] < 0.99 * info["bytes_max"] - 2 * len(VALUE) for info in await self.infos()):
            await self._write(ROOM // 25)

    async def _write(self, count):
        for _ in range(count):
            await self._ask("PUT", f"/kv/unread-{next(self._numbers)}?w=all&timeout=9s", VALUE)

    async def fill(self):
        """The nodes that are full first evict the first values. No used key ages before those, however slow this is."""
        await self._write(ROOM // 2)
        for key in self.used:
            await self._ask("PUT", f"/kv/{key}?w=all&timeout=9s", VALUE)
            assert await self._ask("GET", f"/kv/{key}?timeout=9s") == VALUE
        await self.write_unread()

    async def check_healed(self):
        """Check the cluster after it has lost a node. This reads no key, because a read would repair it."""
        health = {"problems": "no response"}

        async def is_healed():
            ring = (await self._ask("GET", "/debug/views"))["ring"]
            async with self.session.get(self.urls[0] + "/cluster/health") as response:
                health.update(await response.json())
            return health["healthy"] and ring["step"] == "settled" and len(ring["owners"]) == len(self.urls)

        await until(is_healed, health)
        assert health["copies_left_out"] > ROOM / 2
        for key in self.used:
            replicas = (await self._ask("GET", f"/cluster/explain/{key}"))["replicas"]
            assert [replica["state"] for replica in replicas].count("value") == 3, key
