"""Generates docs/metrics.md from the catalogue of metrics."""

from collections.abc import Iterator

from zephyr.config import MEMBERS_MAX
from zephyr.telemetry.metrics import CATALOGUE, MetricSpec

_HEAD = """\
# Metrics

Each node serves its metrics at `GET /metrics`, in Prometheus' text format or as OpenMetrics. No label contains a key of
the cache. A value that a node does not know yet is left out. [Operations](operations.md#monitoring) explains how to
collect and show the metrics.

`make monitoring` generates this file from `zephyr/telemetry/metrics.py`.
"""
_PROCESS = (
    (
        "process_cpu_seconds_total",
        "CPU time. The event loop is one thread, so it can use 1 s per second at most.",
    ),
    ("process_resident_memory_bytes", "Resident memory (RSS)."),
    ("process_virtual_memory_bytes", "Address space of the process."),
    ("process_start_time_seconds", "Start time of the process."),
    ("process_open_fds", "Open files and sockets of the process."),
    ("process_max_fds", "File descriptor limit."),
)


def metrics_page() -> str:
    """Return the whole page."""
    return "\n".join(_lines()) + "\n"


def _lines() -> Iterator[str]:
    yield _HEAD
    series = sum(spec.series_max for section in CATALOGUE.values() for spec in section.values()) + len(_PROCESS)
    yield f"A node has at most {series:,} series, and a cluster of {MEMBERS_MAX} nodes {series * MEMBERS_MAX:,}."
    for title, section in CATALOGUE.items():
        yield from ("", f"## {title}", "", "| metric and labels | type | meaning |", "|---|---|---|")
        for name, spec in section.items():
            labels = f"{{{','.join(spec.labels)}}}" if spec.labels else ""
            yield f"| `{_shown(name, spec)}{labels}` | {_kind(spec)} | {spec.text} |"
    yield ""
    yield "prometheus-client adds these metrics:"
    yield from ("", "| metric | meaning |", "|---|---|")
    for name, text in _PROCESS:
        yield f"| `{name}` | {text} |"


def _kind(spec: MetricSpec) -> str:
    return str(spec.family.__name__).removesuffix("MetricFamily").lower()


def _shown(name: str, spec: MetricSpec) -> str:
    return f"{name}_total" if _kind(spec) == "counter" else name
