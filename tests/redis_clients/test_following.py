"""Four client libraries, each in three ways, through every kind of change of a cluster."""

import pytest

from tests.support.clients.failover import CHANGES, CLUSTER_PORT, REDIS_PORT, follow, open_site

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.networks, pytest.mark.timeout(900)]


async def test_every_client_follows_the_cluster(tmp_path, figure):
    async with open_site(tmp_path, pause_ms=50) as site:
        ways = {
            "proxy": [await site.proxy(REDIS_PORT)],
            "sentinel": site.addresses(REDIS_PORT),
            "cluster": site.addresses(CLUSTER_PORT),
        }
        for library in site.applications:
            for way, addresses in ways.items():
                site.add(f"{library}/{way}", addresses)
        problems = await follow(site, CHANGES, figure)
    assert not problems, problems
