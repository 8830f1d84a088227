"""Dynamo-style leaderless replication: quorum reads and writes, Paxos for updates, and the repair of replicas.

Start with `coordinator`, which turns each request into a job. `replica` serves the calls that jobs make.

    jobs, requests, batches        the life cycle of a request, its timer, and its frames to peers
    placement, routes              the owners and quorums of a slot, and the order in which reads ask owners
    peer_health                    one record of each peer, and whether it may serve, run updates, or be waited for
    silence, backlog               the detection of peers that do not answer, and the large values that may explain that
    reads, miss_causes             quorum reads with read repair and hedging, and the cause of a miss
    many_reads, owner_replies      one read for many keys, and short reads that an owner answers
    agreement, hedging             what all reads share: when owners agree, and when to ask another
    confirmation, closing          the rule that keeps deleted values from returning, and the promise that it rests on
    group_reads                    reads of the keys with one hash tag, which first drop the expired ones
    writes, write_states           quorum writes, and their state machine
    plain_writes, sloppy_writes    last-write-wins writes, with a strict or a sloppy quorum
    history                        what a replica remembers so that no write takes effect twice
    skew, flush_versions           clock skew detection, and the version of a flush
    pacing                         the timeouts, pauses and retries of background transfers
    paxos/                         updates, which are atomic read-modify-writes
    repair/                        hinted handoff, anti-entropy, rebalancing, and the loading of a state file
    large/, queries/, loss/        large collections, coverage queries, and the detection of lost data
"""
