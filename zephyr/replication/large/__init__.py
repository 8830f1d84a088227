"""Large collections between nodes. Their heads travel like all records; this package is about their bodies.

    fetcher      fetches the body of each head that has arrived without it
    sources      serves those of this node, and slows writers that outrun a replica
    body_reads   runs a client's reads at a node that has the body; `_parts` is the side of that node
    borrowing    brings the body of one key to the update of another, for COPY and RENAME

`zephyr.store.large` explains heads, states, steps and bodies.
"""
