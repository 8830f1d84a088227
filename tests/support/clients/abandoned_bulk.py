"""A Redis client that times out during a long command, closes its connection, and deletes keys by another."""

import asyncio
import os
import signal
import time

from tests.support.resp.wire import Wire
from tests.support.waiting import WAIT_MAX_S, until
from zephyr.config import Settings, parse_address

COUNTS = (10_000, 20_000, 30_000, 40_000, 50_000)
"""If this process is held up, the command can end before the client gives up. A longer one is tried then."""
TIMEOUT_S = Settings().request_timeout + 0.5
STALL_S = 0.2
"""Too short for a pause."""


async def revived_after_timeout(command, address, node_pid):
    """Return the deleted keys that have a value again. The node is slowed, so the command is long on any machine."""
    for count in COUNTS:
        keys = [f"{command}:{count}:{number}" for number in range(count)]
        if (revived := await _give_up(command, keys, address, node_pid)) is not None:
            return revived
    raise AssertionError("each command had reached its last keys before the timeout")


async def _give_up(command, keys, address, node_pid):
    writes = {
        "MSET": [["MSET", *(word for key in keys for word in (key, "old"))]],
        "EXEC": ["MULTI", *(["SET", key, "old"] for key in keys), "EXEC"],
    }[command]
    deleted = keys[-100:]
    client, other = [Wire(*await asyncio.open_connection(*parse_address(address))) for _ in range(2)]
    try:
        client_id = await client("CLIENT ID")
        client.send(*writes)
        await client.read(len(writes) - 1)
        async with asyncio.timeout(WAIT_MAX_S):
            while await other(["EXISTS", keys[0]]) != 1:
                pass
        began_s = time.monotonic()
        while time.monotonic() - began_s < TIMEOUT_S:
            os.kill(node_pid, signal.SIGSTOP)
            await asyncio.sleep(STALL_S)
            os.kill(node_pid, signal.SIGCONT)
            await other("PING")
        client.writer.close()
        if await other(["DEL", *deleted]) != 0:
            return None

        async def has_ended():
            return b"id=%d " % client_id not in await other("CLIENT LIST")

        await until(has_ended)
        values = await other(["MGET", *deleted])
        return [key for key, value in zip(deleted, values, strict=True) if value != "$-1"]
    finally:
        os.kill(node_pid, signal.SIGCONT)
        client.writer.close()
        other.writer.close()
