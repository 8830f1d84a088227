"""How tests wait in real time: for a condition, with one bound that only a hang reaches.

A busy machine delays everything, so elapsed time says nothing about the code. To show that something happens without a
timer, set that timer to `NEVER_S`. To show how soon it happens, use the simulator's virtual time.
"""

import asyncio
import inspect
import os
import time
from collections.abc import Callable

WAIT_MAX_S = 60.0
NEVER_S = 5 * WAIT_MAX_S
"""Value for a timer of the product that must not fire during a test."""
NEVER = f"{NEVER_S:.0f}s"
"""`NEVER_S` on a command line."""
POLL_FIRST_S, POLL_MAX_S = 0.001, 0.05
"""The pause between two polls doubles, so short waits end promptly and long ones cost little."""
IS_TIMED = os.environ.get("ZEPHYRCACHE_TIMED") == "1"
"""Whether this run is a measurement on a quiet machine, such as `.ci/timed etcd-faults` or `.ci/timed convergence`."""


def promised(seconds: float) -> float:
    """Return the bound of a wait for which the documents promise a time. Only measurements enforce that time."""
    return seconds if IS_TIMED else max(seconds, WAIT_MAX_S)


async def until(condition: Callable[[], object], what: str = "", *, timeout_s: float = WAIT_MAX_S) -> float:
    """Wait until a function or coroutine function returns a true value. Return the seconds that it took."""
    began_s, pause_s = time.monotonic(), POLL_FIRST_S
    while not (await result if inspect.isawaitable(result := condition()) else result):
        assert time.monotonic() - began_s < timeout_s, f"not within {timeout_s:g} s: {what or condition}"
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)
    return time.monotonic() - began_s


def block_until(condition: Callable[[], object], what: str = "") -> None:
    """Wait like `until`, in a test that has no event loop."""
    began_s = time.monotonic()
    while not condition():
        assert time.monotonic() - began_s < WAIT_MAX_S, f"not within {WAIT_MAX_S:g} s: {what or condition}"
        time.sleep(POLL_MAX_S)


async def until_disconnected() -> None:
    """Wait for the sockets of the plain loop. aiohttp ends a TLS session in the background, even after `close`."""
    transports = asyncio.get_running_loop()._transports
    await until(lambda: all(item.get_extra_info("socket").fileno() < 0 for item in transports.values()))
