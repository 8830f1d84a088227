"""Keeps a local cache fresh: whoever changes an item publishes its name, and every process drops its copy.

redis-py may reconnect and subscribe again without raising an error, and the messages in between are lost. The new
confirmation is the only sign of that. Message handlers, `run_in_thread` and `ignore_subscribe_messages` all hide it, so
run this loop in a thread of your own.
"""

import time

import redis


def keep_fresh(client: redis.Redis, local_cache: dict[bytes, object]) -> None:
    """Follow the channel `changed` for ever."""
    while True:
        try:
            with client.pubsub() as pubsub:
                pubsub.subscribe("changed")
                for message in pubsub.listen():
                    if message["type"] == "subscribe":
                        local_cache.clear()
                    else:
                        local_cache.pop(message["data"], None)
        except (redis.ConnectionError, redis.TimeoutError):  # noqa: PERF203
            local_cache.clear()
            time.sleep(1)
