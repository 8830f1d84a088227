"""Wire formats for older releases and cluster versions. Like the core, this package has no I/O and is compiled.

module         needed for                   replaced by
clock_probe    cluster version 1            `ReadClock`
slot_digests   cluster versions 1 and 2     `zephyr.replication.repair.merkle`
slot_pages     cluster versions 1 and 2     `zephyr.replication.repair.range_pages`
update_texts   cluster versions 1 to 4      `Signal`, and the fields for the memory reserved for replies
old_pcall      cluster version 4            `zephyr.redis.replies.Error.is_refusal`
bare_grades    cluster versions 6 to 9      the spreads of `zephyr.replication.loss.grades`
short_frames   peers before release 0.3     frames of any length that a value may have
group_replies  coordinators of release 0.9  `zephyr.replication.group_reads`
"""
