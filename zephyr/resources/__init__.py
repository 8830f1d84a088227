"""What all parts of a node share: its memory for buffers, and its time for long work.

Start with `limits` for memory, and with `slices` for time.

    limits           the table of memory accounts, with their ceilings
    ledger           counts the bytes of each account
    policy           decides which account may have more
    request_policy   decides which client request gets memory, and which waits
    slices           splits long work into time slices
    scheduler        shares the time slices fairly between work classes
"""
