"""`zephyr dev` as a child process."""

import contextlib
import os
import re
import subprocess
import sys

import redis

from tests.support.waiting import WAIT_MAX_S
from zephyr.client import Client


@contextlib.contextmanager
def dev_node(*flags, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **variables):
    """Yield the process. Its ports are free ones, unless the flags name others."""
    command = [sys.executable, "-m", "zephyr", "dev", "--http=0", "--redis=0", *flags]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ZEPHYR_")} | variables
    with subprocess.Popen(command, stdout=stdout, stderr=stderr, text=True, env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


def read_greeting(output):
    """Wait until the node is ready. Return the rest of each line that it printed, by the line's first word."""
    lines = {}
    for line in output:
        lines.update(re.findall(r"^ *(\w+):? +(.*)", line))
        if "Try" in lines:
            return lines
    raise AssertionError(f"the node has exited after {lines}")


def assert_all_clients_get_hits(greeting):
    calls = []
    with Client(greeting["HTTP"], timeout=WAIT_MAX_S, retries=0) as cache, redis.from_url(greeting["Redis"]) as other:
        assert (cache.incr("count"), other.incr("count"), cache.get("count")) == (1, 2, b"2")

        @cache.cached(ttl=600)
        def square(number):
            calls.append(number)
            return number * number

        assert (square(3), square(3), calls) == (9, 9, [3])
