"""Metrics of commit b9bd823 that were renamed. Both names are exported."""

OLD_METRIC_NAMES = {"zephyr_other_ring": "zephyr_not_owner", "zephyr_hedged_reads": "zephyr_speculative_reads"}
"""Current name -> old name."""
