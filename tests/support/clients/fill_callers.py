"""A process of an application with six threads, which call cached functions. It does one job for each line of input.

    once KEY      all threads call at once; it prints how many of them computed
    hang KEY      it prints a line while it computes, and never finishes
    mixed FILE    the threads read and change rows until the next line; it prints what they saw, as JSON

FILE is the application's database. It holds two numbers for each row: its version, and the last version whose
invalidation has returned. A call must return at least the version that was invalidated when it began.
"""

import contextlib
import dataclasses
import json
import mmap
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from zephyr.client import Client, ClientError

PROCESSES, THREADS, ROWS = 4, 6, 48
TABLE_BYTES = 2 * 8 * ROWS
PADDING = "x" * 2000


def open_table(path):
    with Path(path).open("r+b") as file:
        table = memoryview(mmap.mmap(file.fileno(), TABLE_BYTES)).cast("q")
    return table[:ROWS], table[ROWS:]


def once(cache, key):
    made = []

    def make():
        made.append(time.sleep(0.3))
        return "v"

    def call(_):
        return cache.get_or_set(key, make, ttl=1000, stale=1000, lease=600)

    with ThreadPoolExecutor(THREADS) as pool:
        assert set(pool.map(call, range(THREADS))) == {b"v"}
    return len(made)


def hang(cache, key):
    cache.get_or_set(key, lambda: (print(flush=True), threading.Event().wait()), lease=1)  # noqa: T201


def mixed(cache, path):
    versions, invalidated = open_table(path)
    stop, stale, rng = threading.Event(), [], random.Random(sys.argv[2])

    @cache.cached(ttl=0.3, stale=600, lease=2, key=lambda row: f"row:{row}")
    def read(row):
        version = versions[row]
        time.sleep(rng.random() / 20)
        return version, PADDING

    def change(row):
        versions[row] += 1
        while not stop.is_set():
            with contextlib.suppress(ClientError):
                read.invalidate(row)
                invalidated[row] = versions[row]
                return

    def work(thread):
        own_rows = range(int(sys.argv[2]) * THREADS + thread, ROWS, PROCESSES * THREADS)
        while not stop.wait(0.02):
            if rng.random() < 0.2:
                change(rng.choice(own_rows))
                continue
            row = rng.randrange(ROWS)
            least = invalidated[row]
            if (version := read(row)[0]) < least:
                stale.append((row, version, least))

    with ThreadPoolExecutor(THREADS) as pool:
        threads = pool.map(work, range(THREADS))
        sys.stdin.readline()
        stop.set()
        list(threads)
    return {"stale": stale, **dataclasses.asdict(read.stats())}


if __name__ == "__main__":
    with Client(sys.argv[1], timeout=60, shuffle=False) as client:
        for job, argument in map(str.split, iter(sys.stdin.readline, "")):
            print(json.dumps({"once": once, "hang": hang, "mixed": mixed}[job](client, argument)), flush=True)  # noqa: T201
