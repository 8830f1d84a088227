"""The in-memory storage engine of one node: versioned records by slot, with expiry and eviction.

Start with `store`, which decides whether to accept a record, and `record`, which has the format.

    formats         record, entry, compression, signatures
    index           values, tree, ranges, digest
    absent keys     tombstones, ghosts, forgotten, flush_marks, expiries, removals, removal_causes
    memory limit    memory, surplus, defragmentation
    eviction order  protection, eviction, slru, protected, queues, uses
    bulk transfer   pages, state_file, state_size
    observation     journal, hotkeys
    collections     large
"""
