"""Updates: changes that depend on the current record, such as conditional writes, counters and new TTLs.

    dispatch     chooses the owner that runs an update: the first one that is reachable and fit
    forwarding   sends updates to that owner, in the messages of `codec`
    fitness      finds out which owners are alive but unfit
    rounds       runs all waiting updates of a key with one quorum read and one quorum write
    apply        computes the new record and the outcomes

The choice of the owner only avoids conflicts. Rounds are correct on any node, even on several at once.
"""
