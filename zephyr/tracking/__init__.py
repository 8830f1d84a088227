"""Tells clients when the copies that they keep are outdated: `CLIENT TRACKING` (guarantee 11).

Any node may coordinate a write, so only the key's owners are sure to see it. Each keeps a journal while some node asks
for it (`_source`). A node with tracking clients follows the journals of all members (`_follower`, `_feeds`), and knows
which client has read which version (`_table`) or listens to which prefix (`_broadcast`). `_tracker` invalidates:

1. a key, when a higher version is reported, also during the read. Writes through this node count at once
2. a key, when its TTL ends, it reaches the maximum age, or the table is full
3. a read at once, unless the journals of all reachable owners were followed while it ran
4. the latest reads, when one journal has a gap or is silent, or the ring changes
5. everything, when W journals fail together, after a flush, or when no member confirms the ring

An invalidation that may overtake its reply is repeated after it (`_readers`). "Everything" is followed by the names of
the keys (`_forgotten`). docs/decisions/0075-tracking.md says why these rules are enough.
"""
