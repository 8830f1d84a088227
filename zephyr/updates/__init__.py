"""What an update (an atomic read-modify-write) does to one key, whether it came by HTTP or as Redis commands.

The package is pure, and knows no other node. Start with `updater`.

    updater   runs the updates of a Paxos round on a `Draft`, and returns the new record
    http      HTTP's four kinds of update; those of Redis are in `zephyr.redis`
    codec     encodes updates and their outcomes as messages between nodes
    peaks     estimates the memory of long commands

`large_reads` evaluates the reads of a large collection, which also run at an owner.

`zephyr.replication.paxos` decides where and when updates run.
"""
