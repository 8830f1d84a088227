"""The load of the last seconds: its sums, and whether the cache thrashes."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple

from zephyr.diagnosis.catalogue import Cause, finding
from zephyr.diagnosis.survey import Survey
from zephyr.documents.overview import Load
from zephyr.protocol.model import NodeId

RATE_MIN = 5
"""Fewer misses or evictions in a second prove nothing."""


class _Rates(NamedTuple):
    """Events per second at one node."""

    requests: float
    hits: float
    misses: float
    evictions: float


def total_load(survey: Survey) -> Load:
    """Return the sums over all nodes that have answered."""
    infos, rates = survey.infos.values(), _rates(survey).values()
    return {
        "nodes_reporting": len(infos),
        "bytes": sum(info["bytes"] or 0 for info in infos),
        "bytes_max": sum(info["bytes_max"] or 0 for info in infos),
        "hit_ratio": _hit_ratio(rates),
        "requests_per_s": sum(item.requests for item in rates) if rates else None,
    }


def of_thrashing(survey: Survey) -> Iterator[Cause]:
    """Yield a finding if owners evict while most reads miss. A miss is counted where the client asks, at any node."""
    rates = _rates(survey)
    evicting = {node: item.evictions for node, item in rates.items() if item.evictions >= RATE_MIN}
    missing = {node: item for node, item in rates.items() if item.misses >= RATE_MIN and item.misses > item.hits}
    if evicting and missing:
        limit_mib = min(survey.infos[node]["bytes_max"] or 0 for node in evicting) / 2**20
        evidence = (
            f"Memory is full at {limit_mib:.0f} MiB, {sum(evicting.values()):.0f} entries are evicted each second, "
            f"and only {_hit_ratio(missing.values()) or 0:.0%} of the reads through {survey.names(missing)} hit"
        )
        yield Cause(finding(survey, "thrashing", evicting, [evidence]))


def _rates(survey: Survey) -> dict[NodeId, _Rates]:
    rates = {}
    for node, info in survey.infos.items():
        steps = info["recent"]
        if (seconds := sum(step["seconds"] or 0 for step in steps)) >= 1:
            counts = [(step["requests"], step["hits"], step["misses"], step["evictions"]) for step in steps]
            rates[node] = _Rates(*(sum(filter(None, column)) / seconds for column in zip(*counts, strict=True)))
    return rates


def _hit_ratio(rates: Collection[_Rates]) -> float | None:
    reads = sum(item.hits + item.misses for item in rates)
    return sum(item.hits for item in rates) / reads if reads else None
