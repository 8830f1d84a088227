"""Replication of large collections. Their heads replicate like all records, and this package handles their bodies.

A head is the record that names a revision of a collection, and the body holds the members. Start with `fetcher`.

    fetcher         fetches the body of each head that has arrived without it
    sources         serves this node's bodies, and throttles writers that outrun a replica
    body_reads      coordinates a client's read, which runs in parts at a node that has the body
    parts           runs those parts at that node
    awaited_parts   sends heartbeats for the parts that are queued at other nodes
    borrowing       brings the body of one key to the update of another, for COPY and RENAME

`zephyr.store.large` explains heads, revisions, deltas and bodies.
"""
