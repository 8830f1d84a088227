"""`zephyr copy --verify`: compares source and target. It only reads, and keeps no state from one key to the next.

The source's keys are compared with the target's. Then the target's keys are looked up in the source. Collections are
compared by digests, so neither is held whole.
"""

import contextlib
import math
from collections.abc import Generator, Iterator, Mapping
from functools import partial
from hashlib import blake2b
from typing import Literal, NamedTuple, TypeAlias

from zephyr.cli.copying.values import (
    LIST,
    SORTED_SET,
    CopySource,
    CopyTarget,
    DatabaseSkippedError,
    ListedKey,
    RefusedKeyError,
    SkippedError,
    Value,
)
from zephyr.cli.copying.walk import check_sides, each_key, target_database, until_unchanged
from zephyr.system.clock import monotonic_s

EXPIRY_SLACK_S = 3.0
"""Expiries that are this close are the same. HTTP rounds a TTL down to seconds, and a write takes time to arrive."""
TTL_S_MAX = 8000 * 365 * 86400
"""Longer TTLs are all the same, because our nodes lower them."""
DIGEST_BYTES = 32
COMPARED_HEADERS = ("content-type", "content-encoding")
"""Not `Cache-Control`, which a node shortens with the TTL."""

Outcome: TypeAlias = Literal["equal", "missing", "extra", "value", "expiry", "unchecked", "ignored"]


class KeyComparison(NamedTuple):
    """How one key differs. It is `ignored` if it has just expired or been deleted, or has been compared before."""

    listed: ListedKey
    outcome: Outcome
    detail: str = ""


def compare_keys(source: CopySource, target: CopyTarget, prefix: bytes, concurrency: int) -> Generator[KeyComparison]:
    """Compare the keys with a prefix. Raises ClientError if either side fails."""
    check_sides(source, target)
    compare, look_back = partial(compare_key, source, target), partial(_look_back, source, target)
    yield from each_key(source.keys(prefix), compare, concurrency, partial(_compare_page, source, target))
    yield from each_key(_target_keys(source, target, prefix), look_back, concurrency, partial(_known_keys, source))


def _compare_page(source: CopySource, target: CopyTarget, page: list[ListedKey]) -> dict[ListedKey, KeyComparison]:
    values = source.read_strings(page[0].database, [listed.key for listed in page], with_headers=True)
    return compare_strings(target, page, values)


def compare_strings(
    target: CopyTarget, page: list[ListedKey], values: Mapping[bytes, Value]
) -> dict[ListedKey, KeyComparison]:
    """Compare keys of one database, as far as both sides have them as short strings. `values` are the source's."""
    keys, began_s = [listed.key for listed in page if listed.key in values], monotonic_s()
    found = target.read_strings(target_database(target, page[0].database), keys, with_headers=False) if keys else {}
    return {
        listed: KeyComparison(listed, *_difference(values[listed.key], found[listed.key], began_s))
        for listed in page
        if listed.key in found
    }


def compare_key(source: CopySource, target: CopyTarget, listed: ListedKey) -> KeyComparison:
    """Compare one key of the source."""
    try:
        return KeyComparison(listed, *until_unchanged(partial(_compare, source, target, listed)))
    except (SkippedError, RefusedKeyError) as error:
        return KeyComparison(listed, "unchecked", str(error))


def _compare(source: CopySource, target: CopyTarget, listed: ListedKey, *, has_changed: bool) -> tuple[Outcome, str]:
    database, began_s = target_database(target, listed.database), monotonic_s()
    try:
        old = source.read(listed.database, listed.key, has_changed=has_changed)
    except SkippedError as error:
        if target.has(database, listed.key):
            raise
        return "missing", str(error)
    if old is None:
        return "ignored", ""
    new = target.read(database, listed.key, has_changed=has_changed)
    if new is None:
        return ("ignored", "") if _ttl_s(old) <= EXPIRY_SLACK_S else ("missing", f"a {old.type_name}")
    return _difference(old, new, began_s)


def _difference(old: Value, new: Value, began_s: float) -> tuple[Outcome, str]:
    old_s, new_s = _ttl_s(old), _ttl_s(new)
    is_expiry_same = old_s == new_s or abs(old_s - new_s) <= EXPIRY_SLACK_S + monotonic_s() - began_s
    if detail := _value_difference(old, new):
        return "value", detail
    return ("equal", "") if is_expiry_same else ("expiry", _both(_ttl_text(old_s), _ttl_text(new_s)))


def _target_keys(source: CopySource, target: CopyTarget, prefix: bytes) -> Iterator[list[ListedKey]]:
    if source.database is None:
        yield from target.keys(prefix)
    else:
        with contextlib.suppress(DatabaseSkippedError):  # Then it has no keys there.
            yield from target.keys(prefix, target_database(target, source.database))


def _known_keys(source: CopySource, page: list[ListedKey]) -> dict[ListedKey, KeyComparison]:
    """Pass over the target's keys that the source has too."""
    database = page[0].database if source.database is None else source.database
    present = source.present(database, [listed.key for listed in page])
    return {listed: KeyComparison(listed, "ignored") for listed in page if listed.key in present}


def _look_back(source: CopySource, target: CopyTarget, listed: ListedKey) -> KeyComparison:
    """Tell whether only the target has one of its keys."""
    try:
        if source.has(listed.database if source.database is None else source.database, listed.key):
            return KeyComparison(listed, "ignored")
    except (SkippedError, RefusedKeyError) as error:
        return KeyComparison(listed, "unchecked", str(error))
    try:
        value = target.read(listed.database, listed.key)
    except SkippedError, RefusedKeyError:
        return KeyComparison(listed, "extra")
    if value is None or _ttl_s(value) <= EXPIRY_SLACK_S:
        return KeyComparison(listed, "ignored")
    return KeyComparison(listed, "extra", f"a {value.type_name}")


def _value_difference(old: Value, new: Value) -> str:
    """Describe how two values differ, without any of the content, which may be secret."""
    if old.kind is not new.kind:
        return _both(f"a {old.type_name}", f"a {new.type_name}")
    if old.kind is None:
        if old.data != new.data:
            return _sizes(len(old.data), len(new.data), "byte")
        names = COMPARED_HEADERS if old.headers and new.headers else ()  # A Redis port reports no headers.
        return next((f"another {name}" for name in names if old.headers.get(name) != new.headers.get(name)), "")
    (old_count, old_digest), (new_count, new_digest) = _digest(old), _digest(new)
    return "" if old_digest == new_digest else _sizes(old_count, new_count, "member")


def _digest(value: Value) -> tuple[int, int]:
    """Return the number of members, and the sum of their hashes. Only in a list does their position count."""
    count = total = 0
    for count, item in enumerate(value.items, 1):
        parts = (b"%d" % count, *item) if value.kind is LIST else item
        if value.kind is SORTED_SET:  # Servers spell a score differently. Adding zero turns -0 into 0.
            parts = (float(item[0]) + 0.0).hex().encode(), item[1]
        framed = b"%d:%b" % (len(parts[0]), b"".join(parts))
        total += int.from_bytes(blake2b(framed, digest_size=DIGEST_BYTES).digest())
    return count, total


def _ttl_s(value: Value) -> float:
    return math.inf if value.expires_s is None else min(value.expires_s - monotonic_s(), TTL_S_MAX)


def _ttl_text(ttl_s: float) -> str:
    return "no TTL" if ttl_s == math.inf else f"{max(0, ttl_s):,.0f} s"


def _sizes(old: int, new: int, unit: str) -> str:
    old_text, new_text = (f"{count:,} {unit}{'' if count == 1 else 's'}" for count in (old, new))
    return f"different content; each side has {old_text}" if old == new else _both(old_text, new_text)


def _both(old: str, new: str) -> str:
    return f"{old} in the source, {new} in the target"
