"""Clusters for Redis's client libraries. `.ci/run clients` installs the libraries and runs these tests."""

import pytest

from tools.redis_nodes import redis_nodes


def pytest_ignore_collect(config: pytest.Config) -> bool | None:
    """Other runs lack the libraries that these modules import."""
    return "clients" not in config.pluginmanager.get_plugin("tiers").selection.parts or None


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    with redis_nodes(tmp_path_factory.mktemp("standalone")) as started:
        yield started


@pytest.fixture(scope="session")
def cluster_nodes(tmp_path_factory):
    with redis_nodes(
        tmp_path_factory.mktemp("cluster"), "--redis-cluster-port", "127.0.0.1:0", "--redis-standalone", "off"
    ) as started:
        yield started


@pytest.fixture
def urls(nodes):
    return _emptied(nodes)


@pytest.fixture
def cluster_urls(cluster_nodes):
    return _emptied(cluster_nodes)


def _emptied(nodes):
    import redis  # noqa: PLC0415  # every test run loads this file

    urls = [f"redis://127.0.0.1:{port}" for port in nodes]
    with redis.from_url(urls[0]) as client:
        client.flushall()
    return urls
