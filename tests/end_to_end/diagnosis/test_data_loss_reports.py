"""Three of five real nodes are killed, and each place that reports the loss says the same."""

import asyncio
import sys

import pytest

from tests.support.waiting import until

KEYS = [f"key-{number}" for number in range(300)]


async def zephyr(node, *words):
    command = sys.executable, "-m", "zephyr", *words, "--url", f"http://{node.http}"
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output


async def agreed_reports(cluster, nodes):
    pages = []

    async def agree():
        pages[:] = [await cluster.json(node, "/cluster/health") for node in nodes]
        if any(it["ring"]["owners"] != len(nodes) for it in pages):  # A node reuses its report for half a second.
            return False
        return all(it["healthy"] and it["data_loss"] == {**pages[0]["data_loss"], "assessed": True} for it in pages)

    await until(agree)
    return pages[0]["data_loss"]["reports"]


@pytest.mark.nightly
@pytest.mark.timeout(300)
async def test_health_metrics_the_log_and_explain_report_exactly_the_lost_keys_at_every_node(start_cluster):
    cluster = await start_cluster(5, "--lease-ttl", "4s", "--request-timeout", "30s")
    first, victims = cluster.nodes[0], cluster.nodes[2:]
    assert await agreed_reports(cluster, cluster.nodes) == []
    for key in KEYS:
        assert (await cluster.request(first, "PUT", f"/kv/{key}?w=all", b"v"))[0] == 201
    for node in victims:
        node.kill()
    [report] = await agreed_reports(cluster, cluster.nodes[:2])
    summary = report["summary"]
    assert summary.startswith("Data was lost with n3, n4 and n5 at ")
    assert (report["lost_share"], report["at_risk_share"]) == pytest.approx((0.1, 0.6), abs=0.03)

    missing = [key for key in KEYS if (await cluster.request(first, "GET", f"/kv/{key}"))[0] == 404]
    for key in KEYS:
        reports = (await cluster.json(first, f"/cluster/explain/{key}"))["data_loss"]["reports"]
        assert (reports == [{**report, "slot_state": "lost"}]) == (key in missing)

    cluster.start(victims[0])
    await cluster.wait_ready(victims[0])
    assert await agreed_reports(cluster, cluster.nodes[:3]) == [report]
    for node in cluster.nodes[:3]:
        metrics = (await cluster.request(node, "GET", "/metrics"))[1].decode()
        assert f'zephyr_data_loss_ratio{{state="lost"}} {report["lost_share"]}\n' in metrics
        assert f'zephyr_data_loss_ratio{{state="at-risk"}} {report["at_risk_share"]}\n' in metrics
        await until(lambda node=node: summary in node.log.read_text())
    assert f"note: {summary}\n" in await zephyr(victims[0], "health", "--cluster")
    explained = await zephyr(victims[0], "explain", missing[0])
    assert f"this key's slot lost all its copies. {summary}\n" in explained
    assert "never written" not in explained


@pytest.mark.nightly
async def test_a_stop_of_all_nodes_and_etcd_is_an_empty_start_and_a_kill_of_all_is_not(start_cluster):
    cluster = await start_cluster(3, "--shutdown-delay", "0.5s", "--drain-timeout", "55s")
    await asyncio.gather(*(asyncio.to_thread(node.terminate) for node in cluster.nodes))
    await cluster.etcd.kill()
    await cluster.etcd.start()
    for is_planned in (True, False):
        cluster.start_all()
        await cluster.wait_formed()
        [report] = await agreed_reports(cluster, cluster.nodes)
        assert (report["started_empty"], report["lost_share"]) == (is_planned, 1)
        cluster.kill_all()
