"""Runs a job for each page of a source's or target's keys, and one for each key that it leaves, on a thread pool."""

import contextlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import batched
from typing import TypeVar

from zephyr.cli.copying.values import SCRATCH_PREFIX, ChangedError, CopySource, CopyTarget, ListedKey
from zephyr.client.errors import ClientError

ATTEMPTS_MAX = 3
"""Limit of attempts for a collection that changes while it is read or written."""
PAGE_KEYS = 100

Result = TypeVar("Result")


def check_sides(source: CopySource, target: CopyTarget) -> None:
    """Fail unless both sides can be reached, and are not the same."""
    if target.database is not None and source.database is None:
        raise ValueError("--to names a database, but --from does not: name one in both, or in neither")
    identity = source.identity()
    target.check()  # A wrong target fails even if there is nothing to copy.
    if any(identity) and identity.is_same(target.identity()) and target.database in (None, source.database):
        raise ClientError("the source and the target are the same cluster")


def target_database(target: CopyTarget, database: int) -> int:
    """Return where the keys of a database of the source go."""
    return database if target.database is None else target.database


def until_unchanged(job: Callable[..., Result]) -> Result:
    """Run a job on one key, and again with `has_changed` after each ChangedError but the last."""
    for attempt in range(ATTEMPTS_MAX - 1):
        with contextlib.suppress(ChangedError):
            return job(has_changed=attempt > 0)
    return job(has_changed=True)


def each_key(
    pages: Iterator[list[ListedKey]],
    job: Callable[[ListedKey], Result],
    concurrency: int,
    page_job: Callable[[list[ListedKey]], Mapping[ListedKey, Result]] = lambda _page: {},
) -> Generator[Result]:
    """Yield a result for each key. `page_job` comes first, and gets up to `PAGE_KEYS` keys of one database."""
    pending: deque[Future[Result]] = deque()
    threads = ThreadPoolExecutor(concurrency)
    try:
        for keys in pages:
            page = [listed for listed in keys if not listed.key.startswith(SCRATCH_PREFIX)]  # Left by a killed copy.
            results: dict[ListedKey, Result] = {}
            for found in threads.map(page_job, map(list, batched(page, PAGE_KEYS, strict=False))):
                results.update(found)
            for listed in page:
                if listed in results:
                    yield results[listed]
                    continue
                pending.append(threads.submit(job, listed))
                if len(pending) >= 2 * concurrency:
                    yield pending.popleft().result()
            while pending:
                yield pending.popleft().result()
    finally:
        threads.shutdown(wait=False, cancel_futures=True)  # Closing the two sides ends the running ones.
