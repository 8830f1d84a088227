"""What an update (an atomic read-modify-write) does to one key, whether it came by HTTP or as Redis commands.

The package is pure, and knows no other node. Start with `updater`.

    updater   runs the updates of a Paxos round on a `Draft`, and returns the new record
    http      HTTP's four kinds of update; those of Redis are in `zephyr.redis`
    codec     encodes updates and their outcomes as messages between nodes
    peaks     estimates the memory of long commands

`large_reads` and `short_reads` evaluate the reads that also run at an owner: those of a large collection, and those
that return little of a long record.

`zephyr.replication.paxos` decides where and when updates run.
"""
