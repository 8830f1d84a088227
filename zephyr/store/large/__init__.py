"""Large collections: hashes, sets and sorted sets that cost what is touched (docs/decisions/0062-large-collections.md).

The record of such a key is a small *head*. It names a *state*: one content, which never changes. Everything that
handles records therefore handles heads, and the *body* with that content is kept beside them.

    ordered   an immutable ordered map with ranks, whose versions share what they have in common
    body      the members of a collection in such a map
    head      the format of heads and changes
    sharing   the memory that a map has for itself
    states    the earlier states that a store keeps
    holding   what it has of one collection
    steps     the log and the backlogs
    loans     memory for bodies that COPY and RENAME bring
    bodies    the bodies of one store, their changes, and their account

`zephyr.replication.large` fetches missing bodies, and runs reads where the body is.
"""
