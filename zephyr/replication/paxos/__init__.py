"""Per-key Paxos for updates: atomic read-modify-writes, such as conditional writes, counters and new TTLs.

The protocol follows CASPaxos: there is no log, and a round agrees on the key's next record. Unlike there, a round takes
a batch of updates, and plain writes change the same keys without Paxos. Start with `proposer`. The acceptor is
`zephyr.replication.replica`.

    dispatch       chooses the owner that runs an update: the first one that is reachable and not bypassed
    bypass         decides which owners are passed over, and which forwards can be taken back
    forwarding     sends updates to that owner
    delegation     sends them on to a later owner, if the chosen one has no room for their large collection
    outliers       detects the owners that are alive but unfit to run updates
    proposer       gives each key one round at a time: a quorum read and a quorum write for all waiting updates
    queue          holds the updates of a key
    transitions    names the states of a round, and has the table of their transitions
    states         does the work of each state
    round          keeps what outlasts a state, and ends the updates
    waits          holds the rounds that wait for their own node
    values         supplies the base value and stages the result, also of a large collection
    proposal       tells a round that has already written what to do when it starts again
    phases         has the read and the write: `Prepare` and `Accept`
    promises       holds the acceptor's state: the highest promised ballot of each key
    evaluation     evaluates long updates in time slices, and extends their deadlines meanwhile
    lineage        finds out whether a contested plain write has been applied
    late_writes    decides whether a write may still be applied after its deadline

These let a coordinator take an update from a silent owner. Start with `takeover`. A *forward* is one attempt of a
coordinator to hand an update to an owner.

    abstention     keeps a proposer's own vote, so that concurrent rounds leave nothing in doubt
    forward_ids    has the formats of a forward's id, and of the receipts in an accept
    forwarded_update
                   follows a forward at its coordinator
    witness        serves accepts with receipts, and fences
    receipts       is the witness's bounded table
    takeover       asks the witnesses, and decides
    confirmation   makes sure of a record that too few witnesses have

The choice of the owner only avoids conflicts. Rounds are correct on any node, even on several at once. What an update
does to its key is the subject of `zephyr.updates`.
"""
