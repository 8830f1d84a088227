"""Coordinates eviction among the owners of a full cache, each of which evicts on its own. Start with `holders`.

    holders        decides which copies are surplus, because another owner keeps the key
    surplus_scan   asks the other owners what they hold, before healing fills the store
    use_reports    tells the other owners which keys were read, so that they do not evict them as unused
    read_copies    decides which of the copies that reads bring are stored

`zephyr.store.memory` evicts by the surplus copies and by the reported uses.
"""
