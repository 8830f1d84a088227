"""The commands of the tour of `/debug` print what it shows, after one node was killed and another paused."""

import os
import shutil
import signal

import pytest

from tests.support.manual import assert_shown, blocks, on_these, steps, typed
from tests.support.waiting import WAIT_MAX_S
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(240)]

MOMENT = r"\d{4}-\d\d-\d\dT[\d:.]+Z"


@pytest.fixture(scope="module")
def survivors(tmp_path_factory):
    nodes = loopback_nodes(5, tmp_path_factory.mktemp("debug"))
    with LocalCluster(nodes, name=f"debug-{os.getpid()}") as cluster:

        async def leads(summary):
            async def check():
                return (await cluster.json(nodes[0], "/debug/cluster"))["overview"]["summary"] == summary

            await cluster.until(check, WAIT_MAX_S, summary)

        cluster.block_on(cluster.wait_healthy())
        nodes[3].kill()
        cluster.block_on(leads("Healed, but 1 of 5 nodes is down"))
        nodes[4].signal(signal.SIGSTOP)
        try:
            cluster.block_on(leads("Healed, but 2 of 5 nodes are down"))
            yield nodes[:3]
        finally:
            nodes[4].kill()


def run(survivors, heading):
    """Return what the page shows for the command below a heading, and what it prints."""
    [(command, shown)] = steps(on_these(survivors, blocks("docs/debug.md", heading, "console")[0]))
    [(printed, code)] = typed([command], ZEPHYR_URL=f"http://{survivors[0].http}")
    assert code == 0, printed
    return shown, printed


def test_health_names_both_nodes_that_are_down(survivors):
    assert_shown(*run(survivors, "Nodes that are down"), [MOMENT, r"ring \d+"])


def test_the_certificate_of_the_paused_node_has_the_verdict_that_is_shown(survivors):
    shown, printed = run(survivors, "Death certificates")
    assert_shown(shown.splitlines()[0], printed.splitlines()[0], [MOMENT, r"by n\d"])


@pytest.mark.skipif(shutil.which("jq") is None, reason="jq is missing")
def test_a_script_gets_the_headline(survivors):
    assert_shown(*run(survivors, "Using the page's data in scripts"))
