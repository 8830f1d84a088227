"""Which copies the owners of a full cache keep. Each evicts on its own, so they tell each other two things.

    holders       which copies are surplus, because another owner keeps the key
    census        asks the other owners for that, before healing fills the store
    use_reports   which keys were read elsewhere, and must not be evicted as unused
    read_copies   which of the copies that reads bring get room

`zephyr.store.memory` evicts by both.
"""
