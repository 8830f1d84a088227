"""Copies keys between ZephyrCache clusters of any release and Redis servers. Start with `copy_keys`.

Short strings travel in pipelines between Redis ports. All other keys travel one by one, and so does any key that meets
an error in a pipeline. HTTP has no such shortcut, because its batches take no conditions and lack `Cache-Control`.
Memory holds one page of keys, and for each thread one pipeline, one value, one page of a collection, or a whole
collection that keeps changing.

    values          what a source gives to a target
    walk            a job for each page, and then for each key that is left, on several threads
    comparison      what differs between both sides
    dry_run         what the target does not support; `limits` finds that out at a Redis port
    cluster         a cluster at its HTTP port, as either side
    prototype       the responses of commit b9bd823, which differ from those of all releases
    versions        what the clusters of each version have
    redis_source    reading from a Redis port; `redis_target` writes to one
    servers         the servers behind Redis URLs (`urls`), and `link` and `resp` a connection to one of them
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Literal, NamedTuple

from zephyr.cli.copying.comparison import KeyComparison, compare_key, compare_strings
from zephyr.cli.copying.values import (
    CopySource,
    CopyTarget,
    DatabaseSkippedError,
    ListedKey,
    RefusedKeyError,
    SkippedError,
    Value,
    Written,
)
from zephyr.cli.copying.walk import check_sides, each_key, target_database, until_unchanged
from zephyr.client.errors import ClientError
from zephyr.protocol.keys import ORDINARY_DATABASES, is_atomic

_NAME_DATABASE = "to choose its database in the target, name it in both URLs, as in redis://HOST:PORT/NUMBER"


class KeyResult(NamedTuple):
    """The outcome of copying one key."""

    listed: ListedKey
    outcome: Literal["copied", "kept", "gone", "failed", "skipped"]
    """`kept`: the target already has the key. `gone`: it expired or was deleted after it was listed."""
    value_bytes: int = 0
    reason: SkippedError | RefusedKeyError | None = None
    difference: KeyComparison | None = None
    """For a key that was kept, if the target's value is not known to be the source's."""

    @property
    def is_database_left_out(self) -> bool:
        """Whether the key's whole database was skipped."""
        return isinstance(self.reason, DatabaseSkippedError)


def copy_keys(
    source: CopySource, target: CopyTarget, prefix: bytes, *, overwrite: bool, concurrency: int
) -> Generator[KeyResult]:
    """Copy the keys with a prefix, one database after the other. Raises ClientError if either side fails."""
    check_sides(source, target)

    def job(listed: ListedKey) -> KeyResult:
        result = copy_key(source, target, partial(target.write, overwrite=overwrite), listed)
        return result._replace(difference=_difference(source, target, listed)) if result.outcome == "kept" else result

    yield from each_key(
        source.keys(prefix), job, concurrency, partial(_copy_strings, source, target, overwrite=overwrite)
    )


def _copy_strings(
    source: CopySource, target: CopyTarget, page: list[ListedKey], *, overwrite: bool
) -> dict[ListedKey, KeyResult]:
    """Copy the short strings among some keys of one database."""
    if is_atomic(page[0].database) and target.database is None and not source.is_zephyr:
        return {}
    values = source.read_strings(page[0].database, [listed.key for listed in page], with_headers=True)
    written = target.write_strings(target_database(target, page[0].database), values, overwrite=overwrite)
    kept = [listed for listed in page if written.get(listed.key) == "kept"]
    try:
        comparisons = compare_strings(target, kept, values) if kept else {}
    except ClientError:
        comparisons = {}
    results = {
        listed: KeyResult(listed, "kept", difference=comparison if comparison.outcome == "value" else None)
        for listed, comparison in comparisons.items()
    }
    for listed in page:
        if written.get(listed.key) == "copied":
            results[listed] = KeyResult(listed, "copied", values[listed.key].size_bytes)
    return results


def copy_key(
    source: CopySource, target: CopyTarget, write: Callable[[int, bytes, Value], Written], listed: ListedKey
) -> KeyResult:
    """Read one key, and pass it to `write` with its database in the target."""
    is_undecided = is_atomic(listed.database) and target.database is None

    def attempt(*, has_changed: bool) -> KeyResult:
        value = source.read(listed.database, listed.key, has_changed=has_changed)
        if value is None or value.ttl_ms() == 0:
            return KeyResult(listed, "gone")
        if is_undecided and target.is_zephyr and not source.is_zephyr:  # The limits of groups would be a surprise.
            ordinary = f"the target has only {ORDINARY_DATABASES} ordinary databases"
            raise DatabaseSkippedError(f"database {listed.database}: {ordinary}; {_NAME_DATABASE}")
        try:
            outcome = write(target_database(target, listed.database), listed.key, value)
        except DatabaseSkippedError as error:
            if is_undecided and source.is_zephyr:
                raise DatabaseSkippedError(f"{error}; {_NAME_DATABASE}") from None
            raise
        return KeyResult(listed, outcome, value.size_bytes if outcome == "copied" else 0)

    try:
        return until_unchanged(attempt)
    except SkippedError as error:
        return KeyResult(listed, "skipped", reason=error)
    except RefusedKeyError as error:
        return KeyResult(listed, "failed", reason=error)


def _difference(source: CopySource, target: CopyTarget, listed: ListedKey) -> KeyComparison | None:
    try:
        comparison = compare_key(source, target, listed)
    except ClientError as error:  # A copy needs no right to read the target.
        return KeyComparison(listed, "unchecked", str(error))
    return comparison if comparison.outcome in ("value", "unchecked") else None
