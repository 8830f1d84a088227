"""Compiled code can form cycles that the source does not. They would keep memory that the ledger has given back."""

import gc

from tests.support.simulation.cluster import start_cluster
from zephyr.redis.requests import request_for

IDS = ["n1", "n2", "n3", "n4"]
MEMBERS = [b"%d" % number for number in range(4000)]


def test_long_commands_are_freed_without_the_garbage_collector():
    world = start_cluster(len(IDS), wait_s=15, redis="6379")
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        for node_id in IDS:
            for name in b"sadd", b"smismember", b"srem":
                outcome = world.ask(node_id, request_for(b"key", [[name, b"key", *MEMBERS]], 1 << 20), wait_s=1)
                assert outcome.replies in ([len(MEMBERS)], [[1] * len(MEMBERS)])
        gc.collect()
        kept = {type(item).__name__ for item in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not kept & {"UpdateRequest", "ReadRequest"}, kept
