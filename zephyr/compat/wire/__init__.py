"""What nodes send only to older releases, or at older cluster versions. Like the core, it is pure and compiled.

module         needed for                   replaced by
clock_probe    cluster version 1            `ReadClock`
slot_digests   cluster versions 1 and 2     `zephyr.replication.repair.merkle`
slot_pages     cluster versions 1 and 2     `zephyr.replication.repair.range_pages`
_update_texts  cluster versions 1 to 4      `Signal`, and the fields for the room of replies
_old_pcall     cluster version 4            `zephyr.redis.replies.Error.is_refusal`
short_frames   peers before release 0.3     frames of any length that a value may have
"""
