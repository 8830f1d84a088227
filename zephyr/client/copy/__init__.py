"""Copying keys between ZephyrCache clusters of any release and Redis servers.

Keys travel one by one, because batches neither report TTLs nor take conditions. Memory holds one page of keys, and for
each thread one value, one page of a collection, or all of one that keeps changing.

    values          what a source gives to a target
    walk            a job for each key, on several threads
    cluster         a cluster at its HTTP port, as either side
    redis_source    reading from a Redis port; `redis_target` writes to one
    servers         the servers behind Redis URLs (`urls`), and `link` and `resp` a connection to one of them
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Literal, NamedTuple

from zephyr.client.copy.values import (
    ChangedError,
    DatabaseSkippedError,
    Listed,
    RefusedKeyError,
    SkippedError,
    Source,
    Target,
)
from zephyr.client.copy.walk import check_sides, each_key, target_database

ATTEMPTS_MAX = 3
"""How often a collection is begun, if it changes under the copy."""


class KeyResult(NamedTuple):
    """What became of one key."""

    listed: Listed
    outcome: Literal["copied", "kept", "gone", "failed", "skipped"]
    """`kept`: the target already has the key. `gone`: it expired or was deleted after it was listed."""
    value_bytes: int = 0
    reason: SkippedError | RefusedKeyError | None = None

    @property
    def is_database_left_out(self) -> bool:
        """Whether the same holds for all keys of its database."""
        return isinstance(self.reason, DatabaseSkippedError)


def copy_keys(
    source: Source, target: Target, prefix: bytes, *, overwrite: bool, concurrency: int
) -> Generator[KeyResult, None, None]:
    """Copy the keys with a prefix, one database after the other. Raises ClientError if either side fails."""
    check_sides(source, target)
    yield from each_key(source.keys(prefix), partial(_copy_key, source, target, overwrite=overwrite), concurrency)


def _copy_key(source: Source, target: Target, listed: Listed, *, overwrite: bool) -> KeyResult:
    database = target_database(target, listed.database)
    attempts_left = ATTEMPTS_MAX
    while True:
        try:
            value = source.read(listed.database, listed.key, has_changed=attempts_left < ATTEMPTS_MAX)
            if value is None or value.ttl_ms() == 0:
                return KeyResult(listed, "gone")
            outcome = target.write(database, listed.key, value, overwrite=overwrite)
            return KeyResult(listed, outcome, value.size_bytes if outcome == "copied" else 0)
        except SkippedError as error:
            return KeyResult(listed, "skipped", reason=error)
        except RefusedKeyError as error:
            attempts_left -= 1
            if not attempts_left or not isinstance(error, ChangedError):
                return KeyResult(listed, "failed", reason=error)
