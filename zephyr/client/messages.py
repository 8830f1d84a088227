"""Requests and responses, independent of the library that carries them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from zephyr.client.errors import (
    AccessDeniedError,
    ClientError,
    ConditionFailedError,
    RejectedError,
    UnavailableError,
)

NODE_HEADER = "x-zephyr-coordinator"
TEXT_TYPE = "text/plain; charset=utf-8"
MARKER_TYPE = "application/vnd.zephyr.fill"
"""The content type of a fill lease, which a key holds while `get_or_set` computes its value."""
ORDER_CODING = "zephyr-order-"
"""With a digest after it, this `Content-Encoding` records the order of a cached call's dicts. It changes no byte.

No other header would do: clients of 0.10 need the exact content type, and a batch does not return `Cache-Control`.
"""
CHECKSUM_HEADER = "X-Zephyr-Path-Checksum"
"""The CRC-32 of the decoded path, by which a node notices that a proxy has changed a key."""
_REJECTIONS = {401: AccessDeniedError, 403: AccessDeniedError, 412: ConditionFailedError}
_TARGET_REFUSALS = (400, 414, 431)
"""How proxies refuse a path that they dislike, or that is too long."""


class Entry(NamedTuple):
    """A value with its metadata."""

    value: bytes
    etag: str
    content_type: str
    ttl: int | None
    """Seconds until expiry, rounded down. None if the value does not expire."""


class Miss(NamedTuple):
    """Why a key has no value. It is false, like the None of `get`."""

    cause: str
    """`expired`, `evicted`, `deleted`, `flushed` or `unknown`, or `filling` while the value is being computed."""
    unix_ms: int | None = None
    """When the value was removed, if that is known."""

    def __bool__(self) -> bool:
        """Be false, although a tuple with items is true."""
        return False


@dataclass
class Stats:
    """The counters of a cached function or of a client, in this process. A client also counts each key it reads."""

    hits: int = 0
    """Calls that got a value at once, fresh or stale."""
    misses: int = 0
    """All other calls: they waited or computed."""
    fills: int = 0
    """Results that were stored."""
    errors: int = 0
    """Results that were not stored because the cache failed or refused them, or because JSON would change them."""
    near_hits: int = 0
    """Those of the hits that the near cache has served."""


@dataclass(eq=False)
class Call:
    """One operation, as a client's hook sees it. The fields from `stats` on are set when it has ended."""

    operation: str
    """The name of the client's method, or `cached` for a call of a cached function."""
    keys: tuple[str | bytes, ...] = field(repr=False)
    """The keys or the prefix, as the caller gave them."""
    database: int = 0
    function: str = ""
    """The name of the cached function."""
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    """What the hook puts here before the operation begins is sent with each of its requests."""
    stats: Stats = field(default_factory=Stats)
    """The counts of this operation alone."""
    server: tuple[str, int] | None = None
    """The host and port in the URL of the last request. None if nothing was sent."""
    status: int | None = None
    """The HTTP status of the response to that request."""
    error: BaseException | None = field(default=None, repr=False)
    """What the operation raises, or the failure of the cache that has left a computed result uncached."""


class KeyRead(NamedTuple):
    """What the choice of a node for a read of keys depends on."""

    key: bytes | None
    """None for several keys, and for a scan."""
    quorum: int | str | None


class Request(NamedTuple):
    """A request for any node."""

    method: str
    target: str
    """Path and query, percent-encoded. It is sent as it is, because normalising it would change keys."""
    body: bytes | None
    headers: Mapping[str, str]
    timeout_s: float
    is_write: bool = False
    is_idempotent: bool = True
    silence_max_s: float | None = None
    """If set, an event stream is returned as `Response.lines`, and may be silent for this long."""
    read: KeyRead | None = None


class Response(NamedTuple):
    """A response, with header names in lower case. A repeated header is one list with commas (RFC 9110, 5.3)."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    url: str = ""
    """The configured URL that responded, without its credentials."""
    lines: Iterable[bytes] | None = None

    def json(self) -> Any:
        """Parse the body. Raises ClientError."""
        try:
            return json.loads(self.body)
        except (ValueError, RecursionError):
            raise ClientError(f"{self.url}: the response is not JSON", self.status) from None

    @property
    def is_from_node(self) -> bool:
        """Whether a node made this response, as opposed to a proxy or an unrelated server."""
        return NODE_HEADER in self.headers or str(self._problem().get("type")).startswith("urn:zephyr:")

    @property
    def is_inconclusive(self) -> bool:
        """Whether the request may have been applied despite this error. A proxy's 503 promises nothing."""
        return self.status >= 500 and not (self.is_from_node and self.status in (501, 503, 507))

    @property
    def is_transient(self) -> bool:
        """Whether this is an error after which a retry may succeed."""
        if self.status == 409:
            return self._problem().get("retryable") is True
        return self.status in (408, 429, 503) or self.is_inconclusive

    @property
    def retry_after(self) -> float | None:
        """The seconds of `Retry-After`, if the server sent any."""
        text = self.headers.get("retry-after", "").strip()
        return float(text) if text.isdecimal() else None

    def error(self) -> ClientError | None:
        """Return the exception that describes this response, or None for a node's success."""
        if self.is_from_node and self.status < 400:
            return None
        kind = UnavailableError if self.is_transient else _REJECTIONS.get(self.status, RejectedError)
        problem = self._problem()
        detail = problem.get("detail") or problem.get("title") or f"the response has status {self.status}"
        if kind is RejectedError and not self.is_from_node:
            if self.status == 413:
                return RejectedError(f"a proxy at {self.url} refuses a request of this size", self.status)
            if self.status in _TARGET_REFUSALS:
                return ClientError(
                    f"{self.url} gave status {self.status}, but not as a ZephyrCache node: a proxy may have refused"
                    " this key, for its length, a NUL or `..` between slashes; if all keys fail, check the URL"
                )
            place = self.headers.get("location")
            why = f"it redirects to {place}" if place else f"its response has status {self.status}"
            return ClientError(f"{self.url} is not a ZephyrCache node: {why}; check the URL")
        return kind(str(detail), self.status, self.retry_after)

    def _problem(self) -> dict[str, Any]:
        try:
            document = self.json()
        except ClientError:
            return {}
        return document if isinstance(document, dict) else {}


def is_miss(response: Response) -> bool:
    """Tell a missing key from the 404 of a wrong URL. The response to a HEAD has only the header."""
    return response.status == 404 and (
        b'"urn:zephyr:problem:not-found"' in response.body or "x-zephyr-miss" in response.headers
    )


def order_in(coding: str | None) -> str:
    """Return the order that a value's `Content-Encoding` records. It is empty for the sorted one."""
    return coding.partition(ORDER_CODING)[2].partition(",")[0] if coding else ""
