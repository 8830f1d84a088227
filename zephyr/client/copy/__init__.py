"""Copying keys between ZephyrCache clusters of any release and Redis servers.

Keys travel one by one, because batches neither report TTLs nor take conditions. Memory holds one page of keys, and for
each thread one value, one page of a collection, or all of one that keeps changing.

    values          what a source gives to a target
    cluster         a cluster at its HTTP port, as either side
    redis_source    reading from a Redis port; `redis_target` writes to one
    servers         the servers behind Redis URLs (`urls`), and `resp` a connection to one of them
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Literal, NamedTuple

from zephyr.client.copy.redis_target import SCRATCH_PREFIX
from zephyr.client.copy.values import (
    ChangedError,
    DatabaseSkippedError,
    Listed,
    RefusedKeyError,
    SkippedError,
    Source,
    Target,
)
from zephyr.client.errors import ClientError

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
    if target.database is not None and source.database is None:
        raise ValueError("--to names a database, but --from does not: name one in both, or in neither")
    identity = source.identity()
    target.check()  # A wrong target fails even if there is nothing to copy.
    if identity and identity == target.identity() and target.database in (None, source.database):
        raise ClientError("the source and the target are the same cluster")
    copy = partial(_copy_key, source, target, overwrite=overwrite)
    pending: deque[Future[KeyResult]] = deque()
    threads = ThreadPoolExecutor(concurrency)
    try:
        for keys in source.keys(prefix):
            page = [listed for listed in keys if not listed.key.startswith(SCRATCH_PREFIX)]  # Left by a killed copy.
            for listed in page:
                pending.append(threads.submit(copy, listed))
                while pending and (len(pending) >= 2 * concurrency or listed is page[-1]):
                    yield pending.popleft().result()
    finally:
        threads.shutdown(wait=False, cancel_futures=True)  # Closing the two sides ends the running ones.


def _copy_key(source: Source, target: Target, listed: Listed, *, overwrite: bool) -> KeyResult:
    database = listed.database if target.database is None else target.database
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
