"""The pages on operating a cluster show what the commands print, against three nodes."""

import os

import pytest

from tests.support.manual import blocks, check_session
from zephyr.local.cluster import LocalCluster
from zephyr.local.process import loopback_nodes

pytestmark = pytest.mark.nightly

TIME = r"\d{4}-\d\d-\d\dT[\d:.]+Z"
NODES = r"\bn\d\b"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    nodes = loopback_nodes(3, tmp_path_factory.mktemp("operations"), has_redis=True)
    with LocalCluster(nodes, name=f"operations-{os.getpid()}") as cluster:
        cluster.block_on(cluster.wait_healthy())
        yield nodes


def test_an_expired_key_is_explained_as_the_runbook_shows(nodes):
    check_session(nodes, *blocks("docs/runbook.md", "Why did I get a miss?", "console"), varying=(TIME, NODES))


def test_the_metrics_that_the_page_shows_are_exported(nodes):
    check_session(nodes, *blocks("docs/operations.md", "Monitoring", "console"), varying=[r"\d+\.0"])


def test_the_plan_of_a_new_node_ends_with_the_sum_that_the_page_shows(nodes):
    [session] = blocks("docs/operations.md", "Adding and removing nodes", "console")
    check_session(nodes, session, varying=[r"[\d.]+ \w*B", r"\d+ copies"])
