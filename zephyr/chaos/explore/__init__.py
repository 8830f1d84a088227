"""The explorer: a bounded, explicit-state model checker for a few operations on one key.

It has no separate model of the protocol: it takes the real replication code through the interleavings of messages and
faults.

    cases      what is explored: the operations, their coordinators, the clocks, and what the owners hold at first
    incidents  the faults that a case names, such as a hang or a change of the ring
    large      the heads and bodies of a large hash
    nodes      the real code of one node, and a memo of its reactions
    world      the nodes with the messages between them, and the steps that can follow
    verdict    the final reads, and the judgement by the model of a key
    search     the walk through all steps, within bounds
    parts      the cases and the bounds of a complete run
    scripts    a run as text, and its replay
    run        the command

Apart from its faults, it uses only the entry points of `Coordinator` and its messages.
"""
