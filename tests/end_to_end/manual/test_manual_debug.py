"""The commands of the tour of `/debug` print what it shows, after one node was killed and another paused."""

import asyncio
import shutil
import signal

import pytest

from tests.support.manual import assert_shown, blocks, on_these, steps, typed
from tests.support.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(240)]

MOMENT = r"\d{4}-\d\d-\d\dT[\d:.]+Z"


async def run(nodes, heading):
    """Return what the page shows for the command below a heading, and what it prints."""
    [(command, shown)] = steps(on_these(nodes, blocks("docs/debug.md", heading, "console")[0]))
    [(printed, code)] = await asyncio.to_thread(typed, [command], ZEPHYR_URL=f"http://{nodes[0].http}")
    assert code == 0, printed
    return shown, printed


async def test_the_commands_of_the_tour_name_the_nodes_that_are_down(start_cluster):
    cluster = await start_cluster(5)
    *survivors, n4, n5 = cluster.nodes

    async def leads(words):
        return words in (await cluster.json(survivors[0], "/debug/cluster"))["overview"]["summary"]

    await cluster.wait_healthy()
    n4.kill()
    await until(lambda: leads("Healed, but 1 of 5"))
    n5.signal(signal.SIGSTOP)
    try:
        await until(lambda: leads("Healed, but 2 of 5"))
        assert_shown(*await run(survivors, "Nodes that are down"), [MOMENT, r"ring \d+"])
        shown, printed = await run(survivors, "Death certificates")
        assert_shown(shown.splitlines()[0], printed.splitlines()[0], [MOMENT, r"by n\d"])
        if shutil.which("jq"):
            assert_shown(*await run(survivors, "Using the page's data in scripts"))
    finally:
        n5.kill()
