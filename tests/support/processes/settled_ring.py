"""The baseline for tests that expect the ring to stay as it is."""

from tests.support.waiting import until


async def settled_ring(cluster):
    """Return the first node's ring once no change is under way. Nodes agree on the owners two records earlier."""
    ring = {}

    async def is_settled():
        ring.update((await cluster.json(cluster.nodes[0], "/debug/views"))["ring"])
        return ring["step"] == "settled"

    await until(is_settled)
    return ring["epoch"], ring["digest"], ring["owners"]
