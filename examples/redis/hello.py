"""Stores a greeting with redis-py (`pip install redis`), and reads it back."""

import redis

cache = redis.from_url("redis://127.0.0.1:6379", socket_timeout=5)
cache.set("greeting", "hello from Python", ex=60)
print(cache.get("greeting"))  # noqa: T201
