"""Health notices for the states of one node on which deploy/monitoring/rules.yml alerts.

The notices use the same metrics and thresholds as the alerts, and so begin and end with the cause, without an alert's
delay. The module is pure.
"""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from zephyr.documents.notices import notice

SKEW_S = 0.1
LAG_S = 0.25
MEMORY_SHARE = 0.95
KEPT_SHARE = 0.5
BOUND_SHARE = 0.9
CERTIFICATE_DAYS = 14


def causes(values: Mapping[str, Any], unix_s: float) -> Iterator[str]:
    """Yield a sentence for each such state. `values` has the metrics by name, and may lack any of them."""
    members, replicas = values.get("zephyr_ring_members", 0), values.get("zephyr_ring_replicas", 0)
    if 0 < members < replicas:
        text = f"the ring has fewer members ({members}) than --replicas ({replicas}), so each key lacks a copy"
        yield notice("too-few-nodes", text)
    if abs(skew_s := values.get("zephyr_clock_skew_seconds", 0)) > SKEW_S:
        yield notice("wrong-clock", f"its clock is {abs(skew_s) * 1000:.0f} ms from its peers'")
    if values.get("zephyr_event_loop_lag_seconds", 0) > LAG_S:
        yield notice("busy", f"its event loop was over {LAG_S * 1000:.0f} ms late in the last seconds")
    yield from _of_memory(values)
    if _share(values, "process_open_fds", "process_max_fds") > BOUND_SHARE:
        text = f"it uses over {BOUND_SHARE:.0%} of its {values['process_max_fds']:.0f} file descriptors"
        yield notice("limit-near", text)
    for resource, share in values.get("zephyr_saturation_ratio", {}).items():
        if share > BOUND_SHARE and resource != "hints":
            yield notice("limit-near", f"it uses over {BOUND_SHARE:.0%} of its limit for {resource}")
    for setting, expires_s in values.get("zephyr_certificate_expires_timestamp_seconds", {}).items():
        if expires_s - unix_s < CERTIFICATE_DAYS * 86400:
            text = f"the certificate of --{setting} is valid only until {datetime.fromtimestamp(expires_s, UTC):%F}"
            yield notice("certificate-expires", text)


def _of_memory(values: Mapping[str, Any]) -> Iterator[str]:
    if _share(values, "process_resident_memory_bytes", "zephyr_memory_limit_bytes") > MEMORY_SHARE:
        yield notice("memory-short", f"it uses over {MEMORY_SHARE:.0%} of the memory of its container or machine")
    if _share(values, "zephyr_store_kept_bytes", "zephyr_store_bytes_max") > KEPT_SHARE:
        text = f"the databases in --keep-databases take over {KEPT_SHARE:.0%} of its memory for data"
        yield notice("kept-databases-large", text)


def _share(values: Mapping[str, Any], used: str, limit: str) -> float:
    return float(values.get(used, 0) / values[limit]) if values.get(limit) else 0.0
