"""The compiled wheel and the source of the working tree are one program."""

import re
import subprocess
import sys

import pytest

from tests.support.processes.forks import PROGRAM
from tests.support.processes.upgrading import Upgrade
from tools import releases
from zephyr.installation import IS_COMPILED

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(not IS_COMPILED, reason="needs make's COMPILED=1")]

SOURCE = releases.source_program()
SIMULATE = """
import sys
from zephyr.chaos.simulate import main
from zephyr.installation import BUILD
print(BUILD, file=sys.stderr)
sys.exit(main())
"""


def simulate(python, scenario, seed):
    """Return the build, and its verdicts with the digest of its event log."""
    command = [*python, "-c", SIMULATE, "--scenario", scenario, "--seed", str(seed)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert re.search(r"; log [0-9a-f]{16}$", done.stderr)
    return done.stderr.split("\n", 1)


@pytest.mark.parametrize(
    ("scenario", "seed"),
    [
        ("cluster", 1),
        ("mixed", 5),
        ("restarts", 1),
        ("claims", 1),
        ("claims", 2),
    ],
)
def test_a_simulation_has_the_same_event_log_in_both_builds(scenario, seed):
    build, result = simulate([sys.executable], scenario, seed)
    assert build == "compiled"
    assert simulate(SOURCE[:-2], scenario, seed) == ["interpreted", result]


async def test_a_cluster_of_both_builds_serves_and_heals_in_both_directions(start_cluster):
    cluster = await start_cluster(3, "--evict-after", "1s")
    first, second, third = cluster.nodes

    async def builds():
        return [(await cluster.json(node, "/info"))["build"] for node in cluster.nodes]

    async with Upgrade(cluster, keys=1000) as upgrade:
        await upgrade.roll(SOURCE, first)
        assert await builds() == ["interpreted", "compiled", "compiled"]
        await upgrade.roll(SOURCE, second)
        await upgrade.kill(third)
        await upgrade.start(third, PROGRAM)
        assert await builds() == ["interpreted", "interpreted", "compiled"]
    assert len(upgrade.traffic.failed) < upgrade.traffic.done / 10, upgrade.traffic.failed[:10]
