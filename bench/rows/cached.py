"""The application's CPU time for a hit of a cached function, and for storing a large typed result."""

import asyncio
import contextlib
import subprocess
import sys
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

from bench.harness.registry import ROUNDS, Measured, median, row
from bench.harness.servers import Nodes, Server
from tools import releases
from zephyr.client import AsyncClient, Client

HITS = 1000
BEFORE_LOSSLESS = "284a5ee9"
"""Release 0.6.0, which compared a result with its stored form only by `==`."""
STORE_MODELS = """
import importlib, sys, time, pydantic
TypedJson = importlib.import_module(sys.argv[1]).TypedJson

class Product(pydantic.BaseModel):
    id: int
    name: str
    price: float
    tags: list[str]

def products(count=10_000) -> list[Product]:
    return [Product(id=at, name=f"product {at}", price=at / 4, tags=["new", f"shelf {at}"]) for at in range(count)]

serializer, result = TypedJson(products, "products"), products()
serializer.dumps(products(1))
began_s = time.process_time()
serializer.dumps(result)
print(time.process_time() - began_s)
"""


def _report(customer: int) -> dict[str, int]:
    return {"customer": customer, "orders": 17}


async def _async_report(customer: int) -> dict[str, int]:
    return _report(customer)


def _cpu_us(hits: Callable[[], object]) -> float:
    began_s = time.process_time()
    hits()
    return (time.process_time() - began_s) / HITS * 1e6


async def _await_hits(function: Any) -> None:
    for _ in range(HITS):
        await function(42)


@row("cached-hit", "a hit of @cached, blocking and async", baseline="dogpile.cache and cashews", unit="x CPU", high=1)
def cached_hit() -> Measured:
    """Return the worse of the two ratios."""
    servers: list[Server] = []
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: list(map(Server.stop, servers)))
        Nodes(arguments=("--redis", "127.0.0.1:{redis}")).start(servers)
        http, redis = f"127.0.0.1:{servers[0].http_port}", f"redis://127.0.0.1:{servers[0].redis_port}"
        run = stack.enter_context(asyncio.Runner()).run
        region = import_module("dogpile.cache").make_region()
        region.configure("dogpile.cache.redis", expiration_time=600, arguments={"url": redis})
        cashews, client = import_module("cashews").Cache(), AsyncClient(http)
        cashews.setup(redis)
        stack.callback(lambda: (run(client.close()), run(cashews.close())))
        ours, dogpile = stack.enter_context(Client(http)).cached(ttl=600)(_report), region.cache_on_arguments()(_report)
        ours_async, theirs_async = client.cached(ttl=600)(_async_report), cashews(ttl=600)(_async_report)
        sides: list[Callable[[], object]] = [
            lambda: list(map(ours, [42] * HITS)),
            lambda: list(map(dogpile, [42] * HITS)),
            lambda: run(_await_hits(ours_async)),
            lambda: run(_await_hits(theirs_async)),
        ]
        rounds = [list(map(_cpu_us, sides)) for _ in range(ROUNDS + 1)][1:]  # The first one fills.
    ratios = [median(times[side] / times[side + 1] for times in rounds) for side in (0, 2)]
    us = list(map(median, zip(*rounds, strict=True)))
    return Measured(
        max(ratios), f"{us[0]:.0f} and {us[2]:.0f} µs", f"{us[1]:.0f} and {us[3]:.0f} µs", details={"ratios": ratios}
    )


@row("cached-store", "checking and encoding 10,000 models for typed=True", baseline="0.6.0", unit="x CPU", high=2)
def cached_store() -> Measured:
    """Run each release in a process of its own, because their packages have one name."""
    commands = (
        [sys.executable, "-c", STORE_MODELS, "zephyr.client._typed.serializer"],
        [*releases.python(BEFORE_LOSSLESS), "-c", STORE_MODELS, "zephyr.client._typed"],
    )
    rounds = [[float(subprocess.check_output(line, cwd=releases.ROOT)) for line in commands] for _ in range(ROUNDS)]
    ours_s, released_s = map(median, zip(*rounds, strict=True))
    ratio = median(ours / released for ours, released in rounds)
    return Measured(ratio, f"{ours_s * 1000:.0f} ms", f"{released_s * 1000:.0f} ms")
