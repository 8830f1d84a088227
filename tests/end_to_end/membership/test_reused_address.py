"""Two installations with the same names, each with its own etcd. An address moves from one to the other."""

from dataclasses import replace

import pytest

from tests.support.waiting import until


@pytest.mark.nightly
async def test_clusters_stay_apart_when_a_node_gets_the_former_address_of_the_others_node(start_cluster, new_node):
    clusters = {b"a": await start_cluster(2), b"b": await start_cluster(2)}
    a, b = clusters.values()
    for name, cluster in clusters.items():
        assert (await cluster.request(cluster.nodes[0], "PUT", "/kv/side", name))[0] == 201
        cluster.nodes[1].kill()
    b.nodes[1] = moved = replace(a.nodes[1])
    b.start(moved)
    await b.wait_ready()

    async def has_refused():
        return any(event["kind"] == "foreign-cluster" for event in (await b.json(moved, "/debug/timeline"))["events"])

    await until(has_refused, "the moved node explains why it refuses the other cluster")
    assert b'"foreign-id"' in (await b.request(moved, "GET", "/metrics"))[1]
    a.nodes[1] = new_node(1)
    a.start(a.nodes[1])
    await a.wait_ready()
    for name, cluster in clusters.items():
        for node in cluster.nodes:
            assert await cluster.request(node, "GET", "/kv/side?r=all") == (200, name)
