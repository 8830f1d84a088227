"""Metrics: their names are an interface, their values come from where things are counted."""

import random
import shutil
import subprocess
from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs
from msgspec.structs import replace
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse

from zephyr.chaos.values import incompressible
from zephyr.config import Settings
from zephyr.gossip.endpoint import GossipCounters
from zephyr.node import Node
from zephyr.node.view import NodeView
from zephyr.peer.host import PeerCounters
from zephyr.protocol.events import Started, TimerFired
from zephyr.protocol.model import Authority, Instant, Member, WriteRequest
from zephyr.resources.ledger import MemoryLedger
from zephyr.ring.ring import build_ring
from zephyr.telemetry.metrics import CATALOGUE, CAUSES_KEPT_S, LAG_SAMPLES_MAX, VERDICT_AGREED, Metrics, disagreements
from zephyr.telemetry.request_counts import DELETE, DURATION_BOUNDS_S, GET, OPERATIONS, PUT

NOW = Instant(1000.0, 1_700_000_000_000)
START_S = 5
"""Longer than a new cluster waits for others."""
OPENMETRICS = "application/openmetrics-text; version=1.0.0"


def new_metrics() -> Metrics:
    return Metrics(lambda: NOW, MemoryLedger(Settings()))


def samples(metrics: Metrics) -> dict[str, float]:
    """Scrape as Prometheus does; each sample by the text that stands before its value."""
    text = metrics.exposition()[0].decode()
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    named = dict(line.rsplit(" ", 1) for line in lines)
    assert len(named) == len(lines), "a sample appears twice"
    return {name: float(value) for name, value in named.items()}


def a_node(**values: Any) -> Node:
    """A node without etcd or peers, in its ring of one."""
    settings = Settings(**{"id": "n1", "etcd": (), "memory": 1 << 24, **values})
    past = [Instant(NOW.monotonic_s - ago / 10, NOW.unix_ms - 100 * ago) for ago in range(10 * START_S, 0, -1)]
    node = Node(settings, Member("n1", "h:1", "h:2", "h:3", epoch=1), random.Random(1), past[0], MemoryLedger(settings))
    node.handle(Started(), past[0])
    for now in (*past, NOW):
        node.handle(TimerFired(), now)
        while node.deadline() <= now.monotonic_s:
            node.handle(TimerFired(), now)
    assert node.view.owners == ("n1",), "a node alone does not own its ring"
    return node


# --- requests -------------------------------------------------------------------------------------------


def test_requests_are_counted_by_operation_and_code():
    metrics = new_metrics()
    for operation, status in ((GET, 200), (GET, 200), (GET, 404), (PUT, 201), (DELETE, 204)):
        metrics.requests.observe(operation, status, 0.001)
    found = {name: value for name, value in samples(metrics).items() if name.startswith("zephyr_requests_total")}
    assert {name: value for name, value in found.items() if value} == {
        'zephyr_requests_total{code="200",op="get"}': 2,
        'zephyr_requests_total{code="404",op="get"}': 1,
        'zephyr_requests_total{code="201",op="put"}': 1,
        'zephyr_requests_total{code="204",op="delete"}': 1,
    }


def test_a_raised_memory_limit_ends_its_alert_and_its_notice(monkeypatch):
    metrics = new_metrics()
    for second, limit_bytes, count in ((0, 1 << 20, 1), (CAUSES_KEPT_S, 1 << 40, 0)):
        monkeypatch.setattr("zephyr.telemetry.metrics.process_limit_bytes", lambda limit=limit_bytes: limit)
        metrics.now = lambda second=second: Instant(second, NOW.unix_ms)
        assert samples(metrics)["zephyr_memory_limit_bytes"] == limit_bytes
        assert sum("of the memory" in notice for notice in metrics.notices()) == count


def test_failures_are_shown_before_they_occur():
    found = samples(new_metrics())
    assert [found[f'zephyr_requests_total{{code="{code}",op="get"}}'] for code in (500, 503, 504)] == [0, 0, 0]


@pytest.mark.parametrize(
    ("duration_s", "below", "at_or_above"),
    [(0.0, None, "5e-05"), (0.00005, None, "5e-05"), (0.0003, "0.00025", "0.0005"), (10.1, "10.0", "+Inf")],
)
def test_a_duration_falls_into_the_bucket_whose_bound_it_does_not_exceed(duration_s, below, at_or_above):
    metrics = new_metrics()
    metrics.requests.observe(GET, 200, duration_s)
    found = samples(metrics)
    name = 'zephyr_request_duration_seconds_bucket{{le="{}",op="get"}}'
    assert found[name.format(at_or_above)] == 1
    if below is not None:
        assert found[name.format(below)] == 0


@given(st.lists(st.floats(min_value=0, max_value=1e6), min_size=1, max_size=50))
def test_the_histogram_is_what_counting_naively_gives(durations_s):
    metrics = new_metrics()
    for duration_s in durations_s:
        metrics.requests.observe(PUT, 204, duration_s)
    found = samples(metrics)
    for bound_s in DURATION_BOUNDS_S:
        name = f'zephyr_request_duration_seconds_bucket{{le="{bound_s}",op="put"}}'
        assert found[name] == sum(duration_s <= bound_s for duration_s in durations_s)
    assert found['zephyr_request_duration_seconds_bucket{le="+Inf",op="put"}'] == len(durations_s)
    assert found['zephyr_request_duration_seconds_count{op="put"}'] == len(durations_s)
    assert found['zephyr_request_duration_seconds_sum{op="put"}'] == pytest.approx(sum(durations_s))


def test_every_operation_has_its_own_name_and_numbers():
    metrics = new_metrics()
    for operation, _ in enumerate(OPERATIONS):
        for _ in range(operation + 1):
            metrics.requests.observe(operation, 200, 0.001)
    found = samples(metrics)
    assert [found[f'zephyr_requests_total{{code="200",op="{name}"}}'] for name in OPERATIONS] == list(
        range(1, len(OPERATIONS) + 1)
    )


# --- the process ----------------------------------------------------------------------------------------


def test_the_lag_shown_is_the_worst_of_the_last_ones():
    metrics = new_metrics()
    assert metrics.event_loop_lag_s is None
    metrics.observe_event_loop_lag(0.5)
    metrics.observe_event_loop_lag(0.001)
    assert samples(metrics)["zephyr_event_loop_lag_seconds"] == 0.5
    for _ in range(LAG_SAMPLES_MAX - 1):
        metrics.observe_event_loop_lag(0.002)
    assert samples(metrics)["zephyr_event_loop_lag_seconds"] == 0.002, "an old stall is forgotten"


def test_unknown_values_are_left_out():
    found = samples(new_metrics())
    for unknown in ("store", "ring", "authority", "peer", "event_loop", "etcd", "connections{", "connections "):
        assert not any(name.startswith(f"zephyr_{unknown}") for name in found), unknown
    assert found["zephyr_hits_total"] == found["zephyr_misses_total"] == 0


def test_connections_and_what_adapters_count_are_read_when_asked():
    metrics = new_metrics()
    results = {"ok": 3, "lost": 1}
    metrics.sources.append(lambda: {"zephyr_peer_requests": results})
    metrics.connections = lambda: 7
    metrics.connections_closed["idle"] += 2
    found = samples(metrics)
    assert found['zephyr_peer_requests_total{result="ok"}'] == 3
    assert found['zephyr_peer_requests_total{result="lost"}'] == 1
    assert found["zephyr_connections"] == 7
    assert found['zephyr_connections_closed_total{cause="idle"}'] == 2
    results["ok"] = 4
    assert samples(metrics)['zephyr_peer_requests_total{result="ok"}'] == 4


def test_each_counter_of_the_peer_protocol_has_its_own_series():
    metrics, counters = new_metrics(), PeerCounters()
    counters.served["ok"], counters.connections["up"], counters.bytes["sent"] = 5, 2, 99
    counters.wire_errors["shape"] += 1
    metrics.sources.append(counters.metrics)
    found = samples(metrics)
    assert found['zephyr_peer_served_total{result="ok"}'] == 5
    assert found['zephyr_peer_connections_total{event="up"}'] == 2
    assert found['zephyr_peer_bytes_total{direction="sent"}'] == 99
    assert found['zephyr_peer_wire_errors_total{cause="shape"}'] == 1


# --- the node -------------------------------------------------------------------------------------------


def test_the_store_is_read_when_asked():
    metrics, node = new_metrics(), a_node()
    metrics.node = NodeView(node)
    assert samples(metrics)["zephyr_store_items"] == 0
    node.submit(WriteRequest(b"kept", b"value"), NOW)
    node.submit(WriteRequest(b"gone", b"value"), NOW)
    node.submit(WriteRequest(b"gone", None), NOW)
    node.submit(WriteRequest(b"brief", b"value", ttl_ms=10), NOW)
    later = Instant(NOW.monotonic_s + 60, NOW.unix_ms + 60_000)
    node.handle(TimerFired(), later)
    found = samples(metrics)
    assert found["zephyr_store_items"] == 1
    assert found["zephyr_store_bytes"] == node.store.bytes_used > 0
    assert found["zephyr_store_bytes_max"] == node.store.bytes_max
    assert found["zephyr_store_tombstones"] == 1
    assert found["zephyr_expired_total"] == 1
    assert found["zephyr_evictions_total"] == 0


def test_evictions_are_counted():
    metrics, node = new_metrics(), a_node(memory=2 << 20)
    metrics.node = NodeView(node)
    for number in range(40):
        node.submit(WriteRequest(b"%d" % number, incompressible(100_000)), NOW)
    found = samples(metrics)
    assert found["zephyr_evictions_total"] == 40 - found["zephyr_store_items"] > 0
    assert found["zephyr_store_bytes"] <= found["zephyr_store_bytes_max"]


def test_members_that_keep_their_places_are_counted():
    metrics, node = new_metrics(), a_node()
    metrics.node = NodeView(node)
    assert samples(metrics)["zephyr_ring_absent_members"] == 0
    [row] = node.view.members
    node._rings.view = structs.replace(node.view, members=(row, structs.replace(row, verdict="restarting")))
    assert samples(metrics)["zephyr_ring_absent_members"] == 1


def test_the_ring_and_the_one_authority_are_shown():
    metrics, node = new_metrics(), a_node()
    metrics.node = NodeView(node)
    found = samples(metrics)
    assert found["zephyr_ring_members"] == 1
    assert found["zephyr_ring_changes_total"] == node.ring_change_count == 1
    modes = {name: value for name, value in found.items() if name.startswith("zephyr_authority")}
    assert modes['zephyr_authority{mode="gossip"}'] == 1
    assert len(modes) == len(Authority.__args__)
    assert sum(modes.values()) == 1


def test_without_etcd_no_lease_is_shown():
    metrics = new_metrics()
    metrics.node = NodeView(a_node())
    assert "zephyr_etcd_lease_ttl_seconds" not in samples(metrics)


def test_the_lease_shown_is_the_time_left_and_never_below_zero():
    settings = Settings(id="n1")
    metrics, node = new_metrics(), Node(settings, a_node().member, random.Random(1), NOW, MemoryLedger(settings))
    metrics.node = NodeView(node)
    assert node.etcd is not None
    for deadline_s, shown in ((NOW.monotonic_s + 7.5, 7.5), (NOW.monotonic_s - 1, 0.0)):
        node.etcd.session.lease_deadline_s = deadline_s
        assert samples(metrics)["zephyr_etcd_lease_ttl_seconds"] == shown


@pytest.mark.parametrize("verdict", [VERDICT_AGREED, "etcd-first", "unreachable"])
def test_a_disagreement_is_a_verdict_that_is_none_of_consent(verdict):
    view = a_node().view
    changed = replace(view, members=(replace(view.members[0], verdict=verdict),))
    assert disagreements(changed) == (verdict != VERDICT_AGREED)


def test_gossip_shows_what_its_bounds_turned_away_and_how_long_deaths_took():
    metrics, node = new_metrics(), a_node()
    metrics.node = NodeView(node)
    counters = GossipCounters(send_errors=Counter(ENETUNREACH=2), streams=Counter(refused=3))
    metrics.sources.append(counters.metrics)
    node.swim._outbox.overflows["members"] += 4
    node.swim._suspicion_handler.detections, node.swim._suspicion_handler.detections_s = 2, 0.7
    found = samples(metrics)
    assert found['zephyr_gossip_send_errors_total{cause="ENETUNREACH"}'] == 2
    assert found['zephyr_gossip_streams_total{result="refused"}'] == 3
    assert found['zephyr_gossip_overflows_total{bound="members"}'] == 4
    assert (found["zephyr_detection_seconds_count"], found["zephyr_detection_seconds_sum"]) == (2, 0.7)
    assert found["zephyr_gossip_other_rings"] == 0


# --- the metrics page -----------------------------------------------------------------------------------


def complete() -> Metrics:
    """Metrics in which everything is known."""
    metrics = new_metrics()
    metrics.node = NodeView(a_node())
    metrics.connections = lambda: 0
    metrics.requests.observe(GET, 200, 0.001)
    metrics.observe_event_loop_lag(0.001)
    return metrics


def test_the_names_that_dashboards_rely_on_are_there():
    names = {name.partition("{")[0] for name in samples(complete())}
    assert {
        "zephyr_build_info",
        "zephyr_requests_total",
        "zephyr_request_duration_seconds_bucket",
        "zephyr_store_items",
        "zephyr_store_bytes",
        "zephyr_store_bytes_max",
        "zephyr_evictions_total",
        "zephyr_expired_total",
        "zephyr_hits_total",
        "zephyr_misses_total",
        "zephyr_views_disagreeing_members",
        "zephyr_authority",
        "zephyr_ring_members",
        "zephyr_ring_changes_total",
        "zephyr_event_loop_lag_seconds",
        "process_resident_memory_bytes",
    } <= names


def test_every_metric_of_this_program_has_its_prefix_and_a_help_text():
    families = list(parse(complete().exposition()[0].decode()))
    assert all(family.documentation for family in families)
    assert all(family.name.startswith(("zephyr_", "process_")) for family in families)


def test_a_metric_that_the_catalogue_does_not_explain_cannot_be_shown():
    metrics = new_metrics()
    metrics.sources.append(lambda: {"zephyr_surprises": 1})
    with pytest.raises(KeyError, match="zephyr_surprises"):
        metrics.exposition()


def test_each_bounded_resource_shows_how_full_it_is():
    metrics = complete()
    metrics.saturation["peers"] = lambda: 0.25
    metrics.connections = lambda: 5_000
    found = samples(metrics)
    assert found['zephyr_saturation_ratio{resource="peers"}'] == 0.25
    assert found['zephyr_saturation_ratio{resource="connections"}'] == 0.5
    assert found['zephyr_saturation_ratio{resource="requests"}'] == 0
    assert found['zephyr_saturation_ratio{resource="hints"}'] == 0


def test_the_parts_of_the_memory_add_up_to_what_is_bounded():
    metrics, node = new_metrics(), a_node()
    metrics.node = NodeView(node)
    node.submit(WriteRequest(b"kept", b"value"), NOW)
    node.submit(WriteRequest(b"gone", None), NOW)
    node.hints.keep("n2", b"key", bytes(100), NOW.monotonic_s)
    found = samples(metrics)
    parts = [found[f'zephyr_memory_bytes{{part="{part}"}}'] for part in ("values", "tombstones", "hints")]
    assert all(parts)
    assert sum(parts) == found["zephyr_store_bytes"]


def test_no_key_and_no_address_is_a_label():
    labels = {label for section in CATALOGUE.values() for spec in section.values() for label in spec.labels}
    assert labels.isdisjoint({"key", "client", "address", "ip", "path", "url"})


def test_a_scraper_that_prefers_a_later_openmetrics_is_told_the_version_that_it_gets():
    accept = "application/openmetrics-text;escaping=allow-utf-8; version=2.0.0;q=0.6,text/plain;version=0.0.4;q=0.2"
    assert complete().exposition(accept)[1].startswith("application/openmetrics-text; version=1.0.0;")


def test_both_formats_of_prometheus_are_spoken():
    metrics = complete()
    plain, plain_type = metrics.exposition("text/plain")
    opened, opened_type = metrics.exposition(OPENMETRICS)
    assert plain_type.startswith("text/plain")
    assert opened_type.startswith("application/openmetrics-text")
    names = {family.name for family in parse(plain.decode())}
    assert {family.name for family in parse_openmetrics(opened.decode())} == names


@pytest.mark.parametrize("accept", ["", "*/*", "nonsense", "application/openmetrics-text; version=x", ";;,=", "\xff"])
def test_a_strange_accept_header_gets_plain_text_or_openmetrics_but_never_an_error(accept):
    body, content_type = new_metrics().exposition(accept)
    assert content_type.partition(";")[0] in {"text/plain", "application/openmetrics-text"}
    assert b"zephyr_build_info" in body


def test_promtool_has_no_objection_to_a_name_or_a_type():
    if shutil.which("promtool") is None:
        pytest.skip("PROMTOOL IS MISSING (Debian: apt-get install prometheus): the metrics were not checked")
    text, _ = complete().exposition()
    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


def test_two_registries_do_not_know_each_other():
    one, other = new_metrics(), new_metrics()
    one.requests.hits = 5
    assert samples(other)["zephyr_hits_total"] == 0


def test_the_replication_factor_is_that_of_the_ring_and_not_the_setting():
    metrics = new_metrics()
    node = a_node(replicas=3)
    metrics.node = NodeView(node)
    node._rings.ring = build_ring(node.ring.members, 2, node.ring.virtual_nodes)
    assert samples(metrics)["zephyr_ring_replicas"] == 2
