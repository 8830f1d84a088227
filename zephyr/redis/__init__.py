"""What Redis commands and Lua scripts do to one key, and the requests that carry them to its owners.

A command is a function that works on a `Draft`, the working copy of a key. Start with `declaration`, which tells how to
add one, and `requests`, which chooses between a read, a plain write and a Paxos round. Connections and RESP are in
`zephyr.api.resp`.

    command table   declaration, commands, missing
    execution       requests, blocks, draft
    commands        types, keys, expiry, dumps, moves, objects
    groups          groups, group_commands, group_advice
    scripts         lua, publishing
    arguments       arguments, floats, globs
    results         replies, listings, previews
"""
