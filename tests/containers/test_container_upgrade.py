"""`up --build` over a running cluster of the previous release, whose nodes keep their data."""

import json

import aiohttp
import pytest

from tests.support.deploy.compose_checkout import COMPOSE, Checkout
from tools import releases
from zephyr import __version__
from zephyr.chaos.drivers import DriverError
from zephyr.protocol.model import CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN

BUILD_MAX_S = 1800
pytestmark = [pytest.mark.containers, pytest.mark.nightly, pytest.mark.timeout(2 * BUILD_MAX_S)]

KEEPING = f"{COMPOSE} -f deploy/keep-state.yml"
ZEPHYR = f"{KEEPING} exec -T node zephyr"
WITH_OTHER_SOURCE = """
FROM zephyrcache:latest
USER 0
COPY zephyr /source/zephyr
RUN cd /opt/zephyr/lib/python3*/site-packages && rm -r zephyr && cp -r /source/zephyr . && rm -rf zephyr/chaos \\
    && python -m compileall -q zephyr
USER 65532:65532
"""
IN_TURNS = 2
VALUES = {f"key-{number}": f"value-{number}" for number in range(500)}


@pytest.fixture
async def checkout(new_checkout, monkeypatch):
    """Yield a checkout whose nodes have an image of their own."""
    monkeypatch.setattr("zephyr.chaos.drivers.containers.COMMAND_MAX_S", BUILD_MAX_S)
    made = new_checkout(PORTS="18400-18429", ZEPHYRCACHE_COMPILED="0")
    made.variables["ZEPHYRCACHE_IMAGE"] = made.project
    yield made
    await made.shell(f"docker image rm --force --no-prune {made.project} || true")


async def run_release(checkout: Checkout, revision: str) -> None:
    """Start or replace the nodes with a release's Compose files, and with its source in the current image."""
    source = checkout.folder / revision
    releases.unpack(revision, checkout.folder, "deploy")
    releases.unpack(revision, source, "zephyr")
    (source / "Dockerfile").write_text(WITH_OTHER_SOURCE)
    await checkout.shell(f"docker build --quiet --tag {checkout.project} {revision}; {KEEPING} up -d")


async def settled_versions(checkout: Checkout) -> tuple[int, set[str]]:
    """Wait until the cluster is healthy. Return its version, and its members' releases."""
    await checkout.shell(f"timeout 180 sh -c 'until {ZEPHYR} health --cluster; do sleep 1; done'")
    status = json.loads(await checkout.shell(f"{ZEPHYR} upgrade status --output json"))
    assert len(status["members"]) == 5
    return status["cluster_version"], {row["release"] for row in status["members"]}


async def read_all(checkout: Checkout) -> dict[str, str]:
    node, *_ = await checkout.nodes()
    found = {}
    async with aiohttp.ClientSession(node.url) as session:
        for key in (*VALUES, "deleted"):
            async with session.get(f"/kv/{key}") as response:
                if response.status != 404:
                    found[key] = await response.text()
    return found


async def write_all(checkout: Checkout) -> None:
    node, *_ = await checkout.nodes()
    async with aiohttp.ClientSession(node.url, raise_for_status=True) as session:
        for key, value in (VALUES | {"deleted": "soon"}).items():
            (await session.put(f"/kv/{key}?timeout=5s", data=value)).release()
        (await session.delete("/kv/deleted?timeout=5s")).release()


@pytest.mark.parametrize(
    ("version", "cluster_version", "at_once"),
    [
        pytest.param(2, CLUSTER_VERSION_MIN, 64, id="finished"),
        pytest.param(2, CLUSTER_VERSION_MIN - 1, 64, id="unfinished"),
        pytest.param(1, CLUSTER_VERSION_MIN - 1, 64, id="unfinished with Compose 1"),
        # Compose 1 starts a new container as soon as its old one has stopped, so here new nodes meet running old ones.
        pytest.param(1, CLUSTER_VERSION_MIN - 1, IN_TURNS, id="unfinished in turns"),
    ],
)
@pytest.mark.usefixtures("replaceable_containers")
async def test_no_saved_key_is_lost_whether_or_not_the_last_upgrade_was_finished(checkout, cluster_version, at_once):
    if cluster_version < CLUSTER_VERSION_MIN:
        await run_release(checkout, releases.BY_CLUSTER_VERSION[cluster_version])
        await settled_versions(checkout)
    await run_release(checkout, releases.PREVIOUS)
    assert await settled_versions(checkout) == (cluster_version, {"0.10.0"})
    await write_all(checkout)
    etcd = await checkout.containers_of("etcd")

    checkout.update()
    checkout.add_source()
    try:
        await checkout.shell(f"COMPOSE_PARALLEL_LIMIT={at_once} {KEEPING} up -d --build")
    except DriverError as error:
        # A node that has met an old one exits, and Docker calls it unhealthy until it has restarted it.
        if at_once != IN_TURNS or "is unhealthy" not in str(error):
            raise
    assert await settled_versions(checkout) == (CLUSTER_VERSION_MIN, {__version__})
    assert await read_all(checkout) == VALUES
    assert await checkout.containers_of("etcd") == etcd

    await checkout.shell(f"{ZEPHYR} upgrade finish")
    assert await settled_versions(checkout) == (CLUSTER_VERSION_MAX, {__version__})
    assert await read_all(checkout) == VALUES
