"""Detection of lost data. It reports; `zephyr.replication.confirmation` decides about the data.

Start with `completeness`.

- `completeness`: how complete a copy of a slot is, and the rule that says whether some copies have every write.
- `own_copies`: the completeness levels and replica counts of this node.
- `audit`: applies the rule to each slot that rebalancing has fetched.
- `former_holders`: whom a report names if the ring no longer has the owners that it misses.
- `log`: keeps the resulting reports, and spreads them to all members.
"""
