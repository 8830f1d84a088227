"""Copying keys between two clusters of any release.

Keys travel one by one, because batches neither report TTLs nor take conditions. Memory holds one page of keys and one
value for each thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Literal, NamedTuple
from urllib.parse import urlencode

from zephyr.client.blocking import Client
from zephyr.client.errors import ClientError
from zephyr.client.messages import Response
from zephyr.client.operations import is_miss, key_path
from zephyr.compat.responses import current_value_headers, is_first_release
from zephyr.protocol.keys import DATABASES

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
    if (cluster_id := _cluster_id(source)) and cluster_id == _cluster_id(target):
        raise ClientError("the source and the target are the same cluster")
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


def databases_left_out(source: Client, prefix: bytes) -> list[int]:
    """Return the Redis databases other than 0 that hold keys with the prefix."""
    if not _cluster_id(source):
        return []
    return [database for database in range(1, DATABASES) if _has_keys(source, database, prefix)]


def _has_keys(source: Client, database: int, prefix: bytes) -> bool:
    cursor: str | None = ""
    while cursor is not None:
        query = urlencode({"database": database, "prefix": prefix, "limit": 1, "cursor": cursor})
        page = _checked(source.request("GET", f"/scan?{query}")).json()
        if page["keys"]:
            return True
        cursor = page["cursor"]
    return False


def _cluster_id(cluster: Client) -> str | None:
    """Return a cluster's id. Before cluster version 2 it has none, and only database 0."""
    response = cluster.request("GET", "/cluster/upgrade")
    if response.status == 404:
        return None
    status = _checked(response).json()
    return str(status["cluster_id"]) if status["cluster_version"] >= 2 else None


def _copy_key(source: Client, target: Client, key: bytes, *, overwrite: bool, is_legacy: bool) -> KeyResult:
    path = key_path(key)
    found = source.request("GET", path)
    if is_miss(found):
        return KeyResult(key, "gone")
    if found.status == 409:
        return KeyResult(key, "failed", reason="it is a Redis hash, which HTTP cannot read")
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
        return KeyResult(key, "failed", reason=f"the target refused it: {stored.error()}")
    _checked(stored)
    return KeyResult(key, "copied", len(found.body))


def _checked(response: Response) -> Response:
    """Return a successful response. The error for any other says which cluster sent it."""
    if error := response.error():
        raise type(error)(f"{response.url}: {error}", error.status) if error.status else error
    return response
