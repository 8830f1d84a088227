"""Quorum reads, writes and scans, and the repair of replicas. Start with `zephyr.replication.coordinator`."""
