"""Large hashes, sets and sorted sets, stored so that a command costs only as much as the members that it touches.

The record of such a key is a small *head*, which is replicated like any other record. The head names a *revision*, one
immutable content of the collection, and carries the *delta* from the previous revision. The members are kept beside the
record in a *body*, a copy-on-write B+ tree. See docs/internals/decisions/writes.md#large-collections. Start with
`bodies`.

    bodies      keeps each body up to date with its head, and accounts for the memory
    head        the format of heads and deltas
    body        the members of one revision, and snapshots of them
    ordered     the B+ tree
    sharing     the memory of trees that share nodes, and lazy freeing
    holding     what a store has of one collection
    revisions   the cache of earlier revisions
    deltas      the delta log and the backlogs
    loans       memory reservations for the bodies that COPY and RENAME fetch

`zephyr.replication.large` fetches missing bodies, and runs reads where the body is.
"""
