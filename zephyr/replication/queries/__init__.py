"""Queries that ask all members and change nothing. Start with `zephyr.replication.queries.coverage`."""
