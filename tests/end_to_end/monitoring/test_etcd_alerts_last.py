"""While a fault of a real etcd lasts, its alert's condition holds at each node without a break, under one headline.

One good scrape starts an alert's delay anew. Versions of etcd differ in what they refuse, so try each on the PATH.
"""

import asyncio
import time
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from tests.support.real_etcd import etcdctl, filled, small_etcd
from tests.support.waiting import until
from zephyr.local.etcd import EmbeddedEtcd

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]

LASTS_S, LOOK_S = 60, 0.25
AWAY, READ_ONLY = b"\nzephyr_etcd_reachable 0", b"\nzephyr_etcd_writable 0"


async def assert_lasting(cluster, sample, words):
    async def holds():
        return all([sample in (await cluster.request(node, "GET", "/metrics"))[1] for node in cluster.running])

    async def headline():
        return (await cluster.json(cluster.nodes[0], "/debug/cluster"))["overview"]["summary"]

    async def is_named():
        return await holds() and words in await headline()

    await until(is_named, words)
    until_s, headlines = time.monotonic() + LASTS_S, set()
    while time.monotonic() < until_s:
        assert await holds()
        headlines.add(await headline())
        await asyncio.sleep(LOOK_S)
    assert len(headlines) == 1, headlines


@pytest.mark.parametrize("fault", [EmbeddedEtcd.kill, EmbeddedEtcd.pause], ids=["killed", "paused"])
async def test_a_silent_etcd_stays_away(start_cluster, fault):
    cluster = await start_cluster(3)
    await fault(cluster.etcd)
    try:
        await assert_lasting(cluster, AWAY, "etcd is down or unreachable")
    finally:
        await cluster.etcd.kill()


async def test_an_etcd_that_begins_to_demand_a_password_stays_away(start_cluster):
    cluster = await start_cluster(3)
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        await etcdctl(cluster.etcd, *words.split())
    await assert_lasting(cluster, AWAY, "etcd demands a password")


async def test_an_etcd_with_an_expired_certificate_stays_away(start_cluster, tmp_path):
    authority, ca, own = trustme.CA(), tmp_path / "ca.pem", tmp_path / "etcd.pem"

    def issue(days):
        issued = authority.issue_cert("127.0.0.1", not_after=datetime.now(UTC) + timedelta(days))
        issued.private_key_and_cert_chain_pem.write_to_path(own)

    authority.cert_pem.write_to_path(ca)
    issue(days=30)
    etcd = EmbeddedEtcd(scheme="https", arguments=(f"--cert-file={own}", f"--key-file={own}"))
    try:
        await etcd.start()
        cluster = await start_cluster(3, "--etcd-ca", str(ca), etcd=etcd)
        await etcd.kill()
        issue(days=-1)
        await etcd.start()
        await assert_lasting(cluster, AWAY, "The certificate of etcd has expired")
    finally:
        await etcd.close()


async def test_a_full_etcd_stays_read_only(start_cluster):
    async with small_etcd() as etcd:
        cluster = await start_cluster(4, etcd=etcd)
        async with filled(etcd):
            cluster.nodes[-1].kill()
            await assert_lasting(cluster, READ_ONLY, "Cannot heal: etcd")
