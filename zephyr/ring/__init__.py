"""Data placement: keys map to Redis Cluster's slots, and a consistent-hash ring gives each slot its owners.

Start with `ring`, which has the placement rules, and `record`, the ring record on which all nodes agree. `slots` hashes
keys, `walk` and `derivation` compute owners, `transition` gives the owners during rebalancing, and `plan` previews a
change. `absence` and `unknown_fields` belong to the ring record.
"""
