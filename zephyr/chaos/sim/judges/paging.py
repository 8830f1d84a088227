"""The alerts of severity `page` in deploy/monitoring/rules.yml, as conditions on the metrics of one moment.

A condition leaves out its rule's delay, and the parts that look at earlier scrapes. So it holds whenever the alert
could fire. tests/monitoring/test_rules.py fails if a paging rule is missing here, or has another expression.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias

Scrape: TypeAlias = Mapping[str, float]
"""The metrics of one node, by name."""


class PagingRule(NamedTuple):
    """One alert."""

    expression: str
    holds: Callable[[Sequence[Scrape]], bool]


def _at_any_node(holds: Callable[[Scrape], bool]) -> Callable[[Sequence[Scrape]], bool]:
    return lambda scrapes: any(map(holds, scrapes))


def _above(share: float, used: str, limit: str) -> Callable[[Sequence[Scrape]], bool]:
    return _at_any_node(lambda node: used in node and node[used] / node[limit] > share)


PAGING_RULES: Final = {
    "ZephyrCopiesMissing": PagingRule(
        "zephyr_repair_pending_slots > 0 and delta(zephyr_repair_pending_slots[10m]) >= 0",
        _at_any_node(lambda node: node["zephyr_repair_pending_slots"] > 0),
    ),
    "ZephyrTooFewNodes": PagingRule(
        "zephyr_ring_members < zephyr_ring_replicas",
        _at_any_node(lambda node: node["zephyr_ring_members"] < node["zephyr_ring_replicas"]),
    ),
    "ZephyrMemberAway": PagingRule(
        "max by (cluster) (zephyr_ring_absent_members > 0 and changes(zephyr_ring_number[5m]) == 0)",
        _at_any_node(lambda node: node["zephyr_ring_absent_members"] > 0),
    ),
    "ZephyrPartition": PagingRule(
        "max by (cluster) (max_over_time(zephyr_partitioned_members[1m])) > 0",
        _at_any_node(lambda node: node["zephyr_partitioned_members"] > 0),
    ),
    "ZephyrOutvoted": PagingRule(
        "max by (cluster) (zephyr_outvoted) > 0", _at_any_node(lambda node: node["zephyr_outvoted"] > 0)
    ),
    "ZephyrRingsDiffer": PagingRule(
        "max by (cluster) (zephyr_ring_number) != min by (cluster) (zephyr_ring_number)",
        lambda scrapes: len({node["zephyr_ring_number"] for node in scrapes}) > 1,
    ),
    "ZephyrMemoryLimitNear": PagingRule(
        "process_resident_memory_bytes / zephyr_memory_limit_bytes > 0.95",
        _above(0.95, "process_resident_memory_bytes", "zephyr_memory_limit_bytes"),
    ),
    "ZephyrDescriptorsNear": PagingRule(
        "process_open_fds / process_max_fds > 0.9 and on (instance) zephyr_build_info",
        _above(0.9, "process_open_fds", "process_max_fds"),
    ),
}
EXEMPT_RULES: Final = {
    "ZephyrErrors": "it looks back",
    "ZephyrSlow": "it looks back",
    "ZephyrNobodyAnswers": "it is about Prometheus, or there is no page to look at",
}
"""The paging rules beside which the page may be green, and why."""


def paging(scrapes: Sequence[Scrape]) -> list[str]:
    """Return the alerts whose conditions hold for these nodes."""
    return [alert for alert, rule in PAGING_RULES.items() if rule.holds(scrapes)]
