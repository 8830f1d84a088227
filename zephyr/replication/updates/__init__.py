"""Updates: changes that depend on the current record, such as conditional writes, counters and new TTLs.

    dispatch     chooses the owner that runs an update: the first one that is reachable and fit
    forwarding   sends updates to that owner
    fitness      finds out which owners are alive but unfit
    rounds       runs all waiting updates of a key with one quorum read and one quorum write
    phases       are that read and that write: `Prepare` and `Accept`
    frozen       tells a round that has already written what to do when it starts again
    deciding     lets a round decide in slices, and keeps its updates waiting meanwhile
    lineage      finds out whether a contested plain write has been applied

The choice of the owner only avoids conflicts. Rounds are correct on any node, even on several at once. What an update
does to its key is the subject of `zephyr.updates`.
"""
