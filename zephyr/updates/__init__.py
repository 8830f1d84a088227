"""What an update does to one key, whichever protocol it came by. The package is pure, and knows no other node.

    updater   runs the updates of a round on a `Draft`, and returns the new record
    http      HTTP's four kinds of update; those of Redis are in `zephyr.redis`
    codec     updates and their outcomes as messages between nodes

`large_reads` does the same for the reads of a large collection, which also run at an owner.

`zephyr.replication.paxos` decides where and when updates run.
"""
