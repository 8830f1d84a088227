"""Decides which members own data, by reconciling the ring record with two membership sources: etcd and gossip.

Start with `reconciler`, which looks up each member in the table of `policy`, and passes the wanted changes to
`proposals`. In this package, "record" means the ring record (`zephyr.ring.record`).

- The parts of `proposals`: `founding`, `additions`, `removals`, `turns` and `liveness`.
- Partitions: `votes` has the rule, `accounting` collects its facts, `majority_check` asks the members, and `machines`
  says which members share a vote.
- Fencing: `ownership` holds the ownership lease, and `majority` counts its confirmations.
- Between peers: `exchange` spreads the record, `progress` tracks which ring each member uses, and `trust` keeps
  clusters apart.
- Operators: `admin_commands`, `replication_config`, `upgrade`.
- Planned restarts: `restarts` has the state table, and `stopping`, `concurrent_records`, `absences` and `warm_restart`
  the details.
"""
