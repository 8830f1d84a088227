"""The Python client of ZephyrCache (docs/python.md).

    from zephyr_client import Client

    with Client(["http://cache-1:8080", "http://cache-2:8080"]) as cache:
        cache.set("greeting", "hello", ttl=600)
        cache.get("greeting")

Start with `operations` and `failover`. They are written once, in sans-I/O style: as generators that yield the I/O they
need. `Client` performs that I/O with plain sockets and `AsyncClient` with aiohttp. Each is imported on first use, so a
script does not pay for the other, and `_base` has what they share.

The private folders each have one subject: `_io` has sockets and event loops, `_routing` chooses nodes, `_memoize` has
`get_or_set` and `cached`, and `_typed` stores their typed results. `_near` has the near cache, and is imported only for
a client that asks for one. `_hooks` has the hook and the counters, and `otel` the hook that makes spans.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from zephyr.client.errors import (
    AccessDeniedError,
    ClientError,
    ConditionFailedError,
    LockError,
    LockNotOwnedError,
    OutcomeUnknownError,
    RejectedError,
    UnavailableError,
    UnreachableError,
)
from zephyr.client.messages import Call, Entry, Miss, Response, Stats

__all__ = [
    "AccessDeniedError",
    "AsyncClient",
    "Call",
    "Client",
    "ClientError",
    "ConditionFailedError",
    "Entry",
    "LockError",
    "LockNotOwnedError",
    "Miss",
    "OutcomeUnknownError",
    "RejectedError",
    "Response",
    "Stats",
    "UnavailableError",
    "UnreachableError",
]

if TYPE_CHECKING:
    from zephyr.client.asynchronous import AsyncClient
    from zephyr.client.blocking import Client
else:

    def __getattr__(name: str) -> type:
        modules = {"Client": "blocking", "AsyncClient": "asynchronous"}
        if name not in modules:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{modules[name]}"), name)
