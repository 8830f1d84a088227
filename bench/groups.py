"""Atomic databases: listings of groups, and of keys without a hash tag, against those of an ordinary database."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from bench.filled import REPLICAS, cluster
from bench.keys import key_of
from bench.redis_client import Client
from bench.rows import Measured, NotMeasurableError, in_turns, median, row

COUNT = 5000
GROUP_KEYS = 3
BATCH = 100
ORDINARY, ATOMIC = b"1", b"16"


def _scan(client: Client) -> int:
    cursor, count = b"", 0
    while cursor != b"0":
        cursor, names = client(b"SCAN", cursor or b"0", b"COUNT", b"1000")
        count += len(names)
    return count


_LISTINGS: dict[str, Callable[[Client], int]] = {
    "KEYS": lambda client: len(client(b"KEYS", b"*")),
    "SCAN": _scan,
    "DBSIZE": lambda client: client(b"DBSIZE"),
}


def _listing_s(client: Client, listing: str, database: bytes, expected: int) -> float:
    client(b"SELECT", database)
    began_s = time.perf_counter()
    if (count := _LISTINGS[listing](client)) != expected:
        raise NotMeasurableError(f"{listing} has found {count:,} of {expected:,} keys")
    return time.perf_counter() - began_s


def _compared(names: list[bytes]) -> Measured:
    """List these keys in an atomic database, and `COUNT` keys in an ordinary one. The worst command counts."""
    times_s: dict[str, tuple[float, float]] = {}
    with cluster(REPLICAS, len(names) + COUNT) as nodes, Client(nodes.nodes[0]) as client:
        for database, keys in ((ATOMIC, names), (ORDINARY, [*map(key_of, range(COUNT))])):
            client(b"SELECT", database)
            for at in range(0, len(keys), BATCH):
                client(b"MSET", *[word for key in keys[at : at + BATCH] for word in (key, b"1")])
        for listing in _LISTINGS:
            timed = partial(_listing_s, client, listing)
            ours, baseline = in_turns(partial(timed, ATOMIC, len(names)), partial(timed, ORDINARY, COUNT))
            times_s[listing] = median(ours), median(baseline)
    ratios = {listing: round(ours_s / baseline_s, 2) for listing, (ours_s, baseline_s) in times_s.items()}
    worst = max(ratios, key=ratios.__getitem__)
    ours_s, baseline_s = times_s[worst]
    return Measured(ratios[worst], f"{1000 * ours_s:.0f} ms ({worst})", f"{1000 * baseline_s:.0f} ms", details=ratios)


@row("groups-listing", f"listing {COUNT:,} groups of {GROUP_KEYS} keys", baseline=f"{COUNT:,} keys", high=3)
def groups() -> Measured:
    """The groups have three times as many names as the baseline."""
    return _compared([b"{%b}:%d" % (key_of(group), number) for group in range(COUNT) for number in range(GROUP_KEYS)])


@row("groups-untagged", f"listing {COUNT:,} keys without a tag in database 16", baseline="database 1", high=1.2)
def untagged() -> Measured:
    """Such keys are ordinary records."""
    return _compared([*map(key_of, range(COUNT))])
