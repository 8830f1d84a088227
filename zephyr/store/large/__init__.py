"""Large collections: hashes, sets and sorted sets that cost what is touched (docs/decisions/0062-large-collections.md).

The record of such a key is a small *head*. It names a *state*: one content, which never changes. Everything that
handles records therefore handles heads, and the *body* with that content is kept beside them.

    ordered   an immutable ordered map with ranks, whose versions share what they have in common
    body      the members of a collection in such a map
    head      the format of heads and changes
    bodies    the bodies of one store, their recent states, and the log of their changes

`zephyr.replication.large` fetches missing bodies, and runs reads where the body is.
"""
