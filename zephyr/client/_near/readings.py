"""What a near cache may keep of a response: a node's own, confirmed answer, which tells how long the value lives."""

from __future__ import annotations

import re
from base64 import b64decode
from math import inf
from typing import Any

from zephyr.client._near.copies import Reading
from zephyr.client._near.events import VERSION
from zephyr.client.errors import ClientError
from zephyr.client.messages import MARKER_TYPE, NODE_HEADER, Response, is_miss, order_in

_CACHE_REPORTS = ("cache-status", "x-cache", "x-cache-status")
_FROM_CACHE = re.compile(r"hit|stale|updating", re.IGNORECASE)
_LIFETIME = re.compile(r"max-?age=\"?0*[1-9]", re.IGNORECASE)
_TTL = re.compile(r"[0-9]{1,12}")
_MISS = Reading(None)
_MALFORMED = (ClientError, ValueError, LookupError, TypeError, AttributeError)


def of_key(response: Response) -> list[Reading | None]:
    """Return what to keep of the response to a read of one key."""
    headers = response.headers
    if not _is_first_hand(response) or "x-zephyr-authority" in headers:
        return [None]
    if is_miss(response):
        return [_MISS]
    ttl = headers.get("x-zephyr-ttl")
    if response.status != 200 or not (ttl is None or _TTL.fullmatch(ttl)):
        return [None]
    content_type, etag = headers.get("content-type", ""), headers.get("etag", "")
    return [
        _value(response.body, content_type, etag, inf if ttl is None else int(ttl), headers.get("content-encoding"))
    ]


def of_batch(response: Response) -> list[Reading | None]:
    """Return what to keep of each row of the response to a batch of reads."""
    try:
        return list(map(_of_row, _rows(response)))
    except _MALFORMED:
        return []


def of_refills(response: Response) -> tuple[Response | None, list[Reading | None]]:
    """Like `of_batch`, but the first row becomes the response to a read of its key, or None if it is an error."""
    try:
        first, *others = _rows(response)
        return _as_response(first, response), list(map(_of_row, others))
    except _MALFORMED:
        return None, []


def _rows(response: Response) -> Any:
    return response.json() if response.status == 200 and _is_first_hand(response) else []


def _as_response(row: Any, batch: Response) -> Response | None:
    headers = {NODE_HEADER: batch.headers[NODE_HEADER]}
    if (authority := row.get("authority")) is not None:
        headers["x-zephyr-authority"] = authority
    if row["status"] == 404:
        return Response(404, {**headers, "x-zephyr-miss": "unknown"}, b"", batch.url)
    if row["status"] != 200:
        return None
    if row["ttl"] is not None:
        headers["x-zephyr-ttl"] = str(int(row["ttl"]))
    headers["content-type"] = str(row["content_type"])
    headers["etag"] = str(row["etag"])
    if "content_encoding" in row:
        headers["content-encoding"] = str(row["content_encoding"])
    return Response(200, headers, b64decode(row["value"]), batch.url)


def _of_row(row: Any) -> Reading | None:
    if "authority" in row:
        return None
    if row["status"] == 404:
        return _MISS
    if row["status"] != 200:
        return None
    ttl_s = inf if row["ttl"] is None else float(row["ttl"])
    return _value(b64decode(row["value"]), row["content_type"], row["etag"], ttl_s, row.get("content_encoding"))


def _value(body: bytes, content_type: str, etag: str, ttl_s: float, coding: str | None) -> Reading | None:
    version = VERSION.search(etag)  # A proxy that compresses adds to the ETag.
    if version is None or content_type == MARKER_TYPE or not ttl_s > 0:
        return None
    return Reading(body, content_type, version[0], ttl_s, order_in(coding))


def _is_first_hand(response: Response) -> bool:
    """Tell whether no HTTP cache can have served a response. nginx adds no `Age`, so a lifetime is reason enough."""
    headers = response.headers
    if NODE_HEADER not in headers or "age" in headers or _LIFETIME.search(headers.get("cache-control", "")):
        return False
    return not any(_FROM_CACHE.search(headers[name]) for name in _CACHE_REPORTS if name in headers)
