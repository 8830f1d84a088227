"""Updates: changes that depend on the current record, such as conditional writes, counters and new TTLs.

    dispatch       chooses the owner that runs an update: the first one that is reachable and fit
    forwarding     sends updates to that owner
    fitness        finds out which owners are alive but unfit
    rounds         gives each key one round at a time: a quorum read and a quorum write for all waiting updates
    _queue         holds the updates of a key
    _transitions   names the states of a round, and has the table of their transitions
    _states        does the work of each state
    _round         keeps what outlasts a state, and ends the updates
    _waits         holds the rounds that wait for their own node
    _values        supplies the base value and stages the result, also of a large collection
    _proposal      tells a round that has already written what to do when it starts again
    phases         are the read and the write: `Prepare` and `Accept`
    deciding       lets a round decide in slices, and keeps its updates waiting meanwhile
    lineage        finds out whether a contested plain write has been applied
    late_writes    decides whether a write may still be applied after its deadline

The choice of the owner only avoids conflicts. Rounds are correct on any node, even on several at once. What an update
does to its key is the subject of `zephyr.updates`.
"""
