"""Background repair of replicas. Start with `hints`, `anti_entropy` or `rebalancing`.

hints                                    hinted handoff
anti_entropy, merkle                     periodic comparison of replicas by Merkle trees
rebalancing, sources, cleanup            new owners fetch their slots, and former owners drop them
transfer, range_pages, pairs             the paged copying that anti-entropy and rebalancing share
slot_check, own_slots                    the check that makes a fetched slot count
verification                             how anti-entropy verifies slots
value_check, value_query                 the check of single unverified values
restore, saved_pages, saved_cutoff       the loading of a state file after a warm restart
retention/                               which copies the owners of a full cache keep
"""
