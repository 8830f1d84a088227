"""Redis's client-side caching, `CLIENT TRACKING`: tells clients when a cached copy is stale (guarantee 11).

Start with `tracker`. In this package, a reader is a client with tracking on, and a copy is a key in its cache.

Unlike in Redis, any node may coordinate a write, so only the key's owners are sure to see it. Each owner keeps a
journal, a change log with one line for each change, while some node polls it (`source`). A node with readers follows
the journals of all members (`follower`, `feeds`). It knows which reader has read which version (`table`, `entries`), is
reading a key now (`in_flight`), or listens to a prefix (`broadcast`). With W as the write quorum, `tracker`
invalidates:

1. a key, when a higher version is reported, also during the read. Writes through this node count at once
2. a key, when its TTL ends, it reaches the maximum age, or the table is full
3. a read at once, unless the journals of all reachable owners were followed while it ran
4. the latest reads, when one journal has a gap or is silent, or the ring changes
5. everything, when W journals fail together, after a flush, or when no member confirms the ring

An invalidation that may overtake its reply is repeated after it (`readers`). An invalidation of everything is followed
by the names of the keys (`forgotten`). docs/internals/decisions/redis.md#client-tracking says why these rules are
enough.

The change streams of HTTP are `BCAST` readers too (`streams`).
"""
