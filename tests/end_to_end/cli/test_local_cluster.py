"""A local cluster that cannot start says why, and leaves no process behind."""

import pytest

from zephyr.errors import ZephyrError
from zephyr.local.cluster import LocalCluster
from zephyr.local.polling import NotReachedError
from zephyr.local.process import loopback_nodes

SILENT = ("sh", "-c", "exec sleep 300")


async def test_a_node_that_exits_ends_the_wait_for_the_others(tmp_path):
    cluster = LocalCluster(loopback_nodes(2, tmp_path))
    cluster.nodes[0].program = SILENT
    cluster.nodes[1].program = ("sh", "-c", "echo first; echo broken; exit 3")
    with pytest.raises(ZephyrError, match="n2 exited unexpectedly with code 3; its last line was: broken"):
        async with cluster:
            pass
    assert cluster.running == []


def test_a_node_that_never_gets_ready_is_named_and_killed(tmp_path):
    cluster = LocalCluster(loopback_nodes(1, tmp_path), start_max_s=0)
    cluster.nodes[0].program = SILENT
    with pytest.raises(NotReachedError, match="n1 is ready"), cluster:
        pass
    assert cluster.running == []
