"""The command, route, field and metrics of commit b9bd823, on a real node."""

import json

from tests.support.cli.scripted_node import run
from tests.support.waiting import WAIT_MAX_S
from zephyr.client import Client


def test_releasing_a_ring_is_accepted_with_one_warning(lone_node, capfdbinary):
    code, out, err = run(capfdbinary, "views", "release", "--url", lone_node.http, "-o", "json")
    assert (code, json.loads(out), err.count("warning")) == (0, {"released": False}, 1)


def test_the_old_route_field_and_metrics_are_served(lone_node):
    with Client(lone_node.http, timeout=WAIT_MAX_S) as client:
        assert client.request("POST", "/cluster/release").json()["type"] == "urn:zephyr:problem:nothing-held"
        [replica] = client.request("GET", "/cluster/explain/k").json()["replicas"]
        samples = client.request("GET", "/metrics").body.decode().splitlines()
    assert replica["level"] is replica["in_sync"] is True
    assert {"zephyr_not_owner_total 0.0", "zephyr_speculative_reads_total 0.0"} <= set(samples)
