"""The fuzz target for Redis commands and scripts. Each line is a command, with tabs between its words."""

from zephyr.redis.blocks import run_block
from zephyr.redis.draft import Draft
from zephyr.redis.lua.scripts import Scripts
from zephyr.redis.replies import Error, pack_reply, reply_bytes, unpack_reply
from zephyr.store.entry import pack_entry
from zephyr.store.record import VERSION_ZERO, record_is_valid

VALUE_MAX = 1000
SCRIPTS = Scripts()
COMMAND_SEEDS = [
    b"set\tk\t1\tnx\tpx\t500\nincrby\tk\t-7\nsetrange\tk\t3\tx\nexpire\tk\t9\tgt\ngetex\tk\tpersist",
    b"hset\tk\ta\t1\nhincrby\tk\ta\t2\nhscan\tk\t0\tmatch\t*[^b-d]?\\*\tcount\t5\nhgetall\tk",
    b"hset\tk\ta\t1\neval\treturn redis.call('restore', 'k', 9, redis.call('dump', 'k'), 'replace')\t1\tk",
    b"eval\treturn {redis.call('set', KEYS[1], ARGV[1]:rep(2)), 1 / 3}\t1\tk\tv",
]


def redis_commands(data: bytes) -> bool:
    block = [line.split(b"\t") for line in data.split(b"\n")]
    entry, replies = run_block(Draft(None, 1_700_000_000_000, VALUE_MAX), block, SCRIPTS)
    assert entry is None or len(entry.value) <= VALUE_MAX
    assert record_is_valid(pack_entry(entry, VERSION_ZERO))
    packed = pack_reply(replies)
    assert unpack_reply(packed) == replies
    assert len(packed) <= reply_bytes(replies)
    return isinstance(replies, list) and not any(isinstance(reply, Error) for reply in replies)
