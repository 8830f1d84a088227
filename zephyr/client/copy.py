"""Copying keys between two clusters, using only requests that every release serves.

Keys travel one by one, because batches neither report TTLs nor take conditions. Memory holds one page of keys and one
value for each thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Literal, NamedTuple

from zephyr.client.blocking import Client
from zephyr.client.errors import ClientError
from zephyr.client.messages import Response
from zephyr.client.operations import is_miss, key_path
from zephyr.compat.responses import current_value_headers, is_first_release

STORED_HEADERS = ("content-type", "content-encoding", "cache-control")
REFUSALS_OF_ONE_KEY = (400, 413, 507)
"""Statuses that say nothing about the other keys, such as a value above the target's `--value-max`."""


class KeyResult(NamedTuple):
    """What became of one key."""

    key: bytes
    outcome: Literal["copied", "kept", "gone", "failed"]
    """`kept`: the target already has the key. `gone`: it expired or was deleted after it was listed."""
    value_bytes: int = 0
    reason: str = ""


def copy_keys(
    source: Client, target: Client, prefix: bytes, *, overwrite: bool, concurrency: int
) -> Generator[KeyResult, None, None]:
    """Copy the keys with a prefix, in the order of their slots. Raises ClientError if either cluster fails."""
    info = source.request("GET", "/info")  # The first release does not mark this response as a node's.
    is_legacy = is_first_release((info if info.status == 200 else _checked(info)).json())
    _checked(target.request("GET", "/scan?limit=1"))  # A wrong target fails even if there is nothing to copy.
    copy = partial(_copy_key, source, target, overwrite=overwrite, is_legacy=is_legacy)
    cursor: str | None = ""
    pending: deque[Future[KeyResult]] = deque()
    threads = ThreadPoolExecutor(concurrency)
    try:
        while cursor is not None:
            keys, cursor = source.scan_page(prefix, cursor)
            for key in keys:
                pending.append(threads.submit(copy, key))
                while pending and (len(pending) >= 2 * concurrency or key == keys[-1]):
                    yield pending.popleft().result()
    finally:
        threads.shutdown(cancel_futures=True)


def _copy_key(source: Client, target: Client, key: bytes, *, overwrite: bool, is_legacy: bool) -> KeyResult:
    path = key_path(key)
    found = source.request("GET", path)
    if is_miss(found):
        return KeyResult(key, "gone")
    if found.status == 409:  # A Redis hash, which HTTP cannot read.
        return KeyResult(key, "failed", reason=str(found.error()))
    _checked(found)
    described = current_value_headers(found.headers) if is_legacy else found.headers
    ttl = described.get("x-zephyr-ttl")
    if ttl == "0":
        return KeyResult(key, "gone")
    headers = {name: described[name] for name in STORED_HEADERS if name in described}
    if not overwrite:
        headers["If-None-Match"] = "*"
    try:
        stored = target.request("PUT", f"{path}?ttl={ttl}" if ttl else path, found.body, headers, idempotent=True)
    except ClientError as error:
        if error.status != 412:
            raise
        return KeyResult(key, "kept")  # The key is there, whether or not an earlier attempt wrote it.
    if stored.status == 412:
        return KeyResult(key, "kept")
    if stored.status in REFUSALS_OF_ONE_KEY:
        return KeyResult(key, "failed", reason=str(stored.error()))
    _checked(stored)
    return KeyResult(key, "copied", len(found.body))


def _checked(response: Response) -> Response:
    """Return a successful response. The error for any other says which cluster sent it."""
    if error := response.error():
        raise type(error)(f"{response.url}: {error}", error.status) if error.status else error
    return response
