"""The Redis data types: their commands, and the packed and large encodings of collections.

Start with `strings` for simple commands, and with `collection` for the interface that hides the encodings.

    commands      strings, hashes, sets, sorted_sets, lists
    encodings     collection, kinds, packed, large
    shared code   members, scans, combining
    sorted sets   score_ranges, pruning
"""
