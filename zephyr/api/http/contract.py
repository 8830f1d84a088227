"""The HTTP contract: the meaning of requests, and the answers to outcomes (RFC 9110, 9111, 9457).

This module decides keys, parameters, limits, status codes, headers and error types. It turns a request into one of
these, and an `Outcome` into a `Response`:

- `ReadRequest` for a read.
- `WriteRequest` for a write or a deletion.
- `UpdateRequest` for a change that depends on the current record.

The module is pure: other modules receive and send the bytes, and carry out the requests.

Three rules hold for all requests:

- Keys are never normalised. The key is the raw path after `/kv/`, percent-decoded once. `//`, `..`, `%2F` and `%00` are
  bytes of the key, and `+` is a plus. Two spellings of the same bytes are the same key. In a query, `+` is a space.
- No parameter or condition is silently ignored if a client could rely on it. If the node cannot obey it, it refuses the
  request.
- Every error is one `Problem`, and its type never changes.
"""

from __future__ import annotations

import functools
import json
import re
from binascii import a2b_qp, hexlify
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import quote_from_bytes
from wsgiref.handlers import format_date_time

from zephyr.api.http import cache_control, errors
from zephyr.api.http.cache_control import MUST_ASK
from zephyr.api.http.conditions import is_met, parse_condition
from zephyr.api.http.errors import Problem, RefusedError
from zephyr.api.http.response import Response
from zephyr.config import KEY_BYTES_MAX, NODE_ID_PATTERN, Settings
from zephyr.protocol.limits import transfer_s
from zephyr.protocol.model import (
    Condition,
    Failure,
    NodeId,
    Outcome,
    ReadRequest,
    Trace,
    UpdateRequest,
    Version,
    WriteRequest,
)
from zephyr.store.record import (
    CONTENT_TYPE_BYTES_MAX,
    DEFAULT_CONTENT_TYPE,
    FLAGS_AT,
    HEADER_BYTES,
    VERSION_BYTES,
    record_value,
    unpack_record,
    version_unix_ms,
)
from zephyr.text import readers

TTL_MS_MAX = 10 * 365 * 86_400_000
"""Ten years of 365 days. Cached values live far shorter, and 48 bits of unix ms have room for far more."""
TIMEOUT_S_MAX = 60.0
"""Longest deadline of a client's request, because each request in flight uses one of a limited number of places."""
STEP_MIN, STEP_MAX = -(1 << 63), (1 << 63) - 1
"""The range of `incr`: 64 bits, like the number that it changes."""
SHOWN_CHARACTERS_MAX = 64
"""Limit of a client's text that is quoted in an error."""
KV_PREFIX: Final = b"/kv/"
KV_METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE", "PATCH")
PAGE_METHODS = ("GET", "HEAD")
ACTION_METHODS = ("POST",)
"""Methods of operators' requests."""
COUNTER_CONTENT_TYPE = b"text/plain"
"""Content type of a number that `incr` created, and of the answer to `incr`."""

PARAMETERS: dict[str, tuple[str, ...]] = {
    "GET": ("r", "timeout"),
    "HEAD": ("r", "timeout"),
    "PUT": ("ttl", "w", "sloppy", "timeout"),
    "POST": ("ttl", "w", "sloppy", "timeout", "incr"),
    "DELETE": ("w", "sloppy", "timeout"),
    "PATCH": ("ttl", "w", "timeout"),
    "/batch": ("r", "w", "sloppy", "timeout"),
    "/scan": ("prefix", "limit", "cursor", "timeout"),
    "/kv/": ("prefix", "timeout"),
}
"""Parameters that a request may have: by method for one key, and by path for many keys."""
MAY_BE_EMPTY = ("prefix", "cursor")
QUERY_BYTES_MAX = 8 << 10
"""Limit of a query for keys, because parsed queries are cached. The longest prefix and cursor fit, fully encoded."""
UNIX_MS_MAX = 10**15 - 1
SCAN_LIMIT_MAX = 1000
FLUSH_TIMEOUT_S = 10.0
"""Default deadline of a flush. It may have to wait for members that were cut off a moment ago."""

_Value = TypeVar("_Value")
_PERCENT_MALFORMED = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_CONTROL_CHARACTER = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_AUTHORITY = re.compile(rb"[A-Za-z][A-Za-z0-9+.-]*://[^/?]*")
_NUMBER = re.compile(r"[0-9]{1,15}")
_CODINGS = re.compile(r"[A-Za-z0-9_-]+([ \t]*,[ \t]*[A-Za-z0-9_-]+)*")


class Target(NamedTuple):
    """A request target, split into path and query, but not decoded."""

    path: bytes
    query: bytes
    """The part after the first `?`. Empty without one."""


def parse_target(target: bytes) -> Target:
    """Split a request target.

    An absolute form (`http://host/kv/x`) loses its host. Other forms (`*`, `host:port`) stay as they are, and match no
    page. Raises `RefusedError` (400) for a `#`, which no target may contain.
    """
    if _HASH in target:
        raise RefusedError(errors.MALFORMED, "a request target holds no '#'; in a key it is written %23")
    if not target.startswith(b"/") and (authority := _AUTHORITY.match(target)):
        target = target[authority.end() :]
        target = target if target.startswith(b"/") else b"/" + target
    path, _, query = target.partition(b"?")
    return Target(path, query)


def parse_key(path: bytes, prefix: bytes = KV_PREFIX) -> bytes:
    """Return the key in a path with this prefix.

    Raises `RefusedError`: 404 for an empty key, 400 for a malformed `%`, 414 for more than `KEY_BYTES_MAX` bytes.
    """
    key = path[len(prefix) :]
    if len(key) > 3 * KEY_BYTES_MAX:  # Too long in any spelling, so it is not worth decoding.
        raise RefusedError(errors.KEY_TOO_LONG, f"the key has more than {KEY_BYTES_MAX} bytes")
    return checked_key(percent_decoded(key, errors.BAD_KEY, "the key"))


def checked_key(key: bytes) -> bytes:
    """Return a key after a check of its length. Raises `RefusedError`: 404 if it is empty, 414 if it is too long."""
    if not key:
        raise RefusedError(errors.UNKNOWN_PAGE, "a key has at least one byte")
    if len(key) > KEY_BYTES_MAX:
        raise RefusedError(errors.KEY_TOO_LONG, f"the key has {len(key)} bytes, the most is {KEY_BYTES_MAX}")
    return key


def key_text(key: bytes) -> str:
    """Return a key as text for JSON and paths. All bytes are percent-encoded except letters, digits and `_.-~`."""
    return quote_from_bytes(key, safe="")


def check_origin(method: str, headers: Mapping[str, str]) -> None:
    """Refuse (403) a change that comes from a web page of another origin.

    Browsers since 2023 send `Sec-Fetch-Site`. Older ones send `Origin`. It has the same host as `Host` if the page is
    from this node. Programs send neither header.
    """
    if method in PAGE_METHODS:
        return
    site = headers.get("Sec-Fetch-Site")
    if site is not None:
        is_own = site in {"same-origin", "none"}
    else:
        origin = headers.get("Origin")
        is_own = origin is None or origin.partition("://")[2] == headers.get("Host", "?")
    if not is_own:
        raise RefusedError(errors.CROSS_ORIGIN, "the browser marks this request as sent by a page of another origin")


def check_no_conditions(headers: Mapping[str, str]) -> None:
    """Refuse (501) conditions on requests for many keys, because the node does not check them for each key."""
    for name in ("If-Match", "If-None-Match", "If-Unmodified-Since"):
        if name in headers:
            raise RefusedError(errors.NOT_SUPPORTED, f"a request for many keys has no conditions: {name}")


def check_no_body(body_bytes: int) -> None:
    """Refuse (400) a body of a request that has no use for one."""
    if body_bytes:
        raise RefusedError(errors.MALFORMED, "this request takes no body")


def check_transfer_coding(headers: Mapping[str, str]) -> None:
    """Refuse (501) a body with another transfer coding than chunks.

    A transfer coding is not a part of the body, unlike a content coding (RFC 9112, section 6.1).
    """
    if headers.get("Transfer-Encoding", "chunked").lower() != "chunked":
        raise RefusedError(errors.NOT_SUPPORTED, "the only transfer coding understood is chunked")


def check_no_content_coding(headers: Mapping[str, str]) -> None:
    """Refuse (415) a compressed body of a request that the node has to read."""
    coding = headers.get("Content-Encoding", "identity")
    if coding.lower() != "identity":
        detail = f"the body must not be compressed, and its Content-Encoding is {shown(coding)}"
        raise RefusedError(errors.UNSUPPORTED_ENCODING, detail, b"Accept-Encoding: identity\r\n")


def lenient_parameter(query: bytes, name: str) -> bytes | None:
    """Return the first parameter with this name, decoded, or None. Pages ignore unknown parameters.

    Raises `RefusedError` (400) for a malformed `%` in the value.
    """
    for part in query.split(b"&"):
        raw_name, _, raw_value = part.partition(b"=")
        if raw_name == name.encode():
            return _form_decoded(raw_value, name)
    return None


def _form_decoded(text: bytes, what: str) -> bytes:
    """Decode a name or a value of a query, where `+` is a space (WHATWG URL, section 5.1)."""
    return percent_decoded(text.replace(b"+", b" "), errors.BAD_PARAMETER, what)


def wrong(name: str, text: str, reason: str) -> RefusedError:
    """Build the refusal of a parameter with this value."""
    return RefusedError(errors.BAD_PARAMETER, f"{name}: {shown(text)} {reason}")


def _read(reader: Callable[[str], _Value], name: str, text: str, expected: str) -> _Value:
    """Read a parameter with one of `zephyr.text.readers`. Raises `RefusedError` (400)."""
    try:
        return reader(text)
    except ValueError as error:
        raise wrong(name, text, f"is not {expected}{readers.advice_of(error)}") from None


def _whole_number(name: str, text: str, least: int, most: int, expected: str) -> int:
    number = _read(readers.parse_whole_number, name, text, expected)
    if not least <= number <= most:
        raise wrong(name, text, f"is not {expected}")
    return number


def parse_unix_ms(text: str) -> int:
    """Read a time in unix ms. Raises `RefusedError` (400)."""
    return _whole_number("since", text, 0, UNIX_MS_MAX, "a whole number of ms since 1970")


def parse_event_id(text: str | None) -> int | None:
    """Read `Last-Event-ID`. None if it is missing, or if this program never gave out such an id."""
    return int(text) if text is not None and _NUMBER.fullmatch(text) else None


def parse_node_id(text: str) -> NodeId:
    """Check the id of a node. Raises `RefusedError` (404) if no node can have it."""
    if not NODE_ID_PATTERN.fullmatch(text):
        raise RefusedError(errors.UNKNOWN_MEMBER, "an id is 1 to 64 letters, digits, dots, underscores or dashes")
    return text


def parse_count(name: str, text: str, most: int) -> int:
    """Read a number from 1 to `most`. Raises `RefusedError` (400)."""
    return _whole_number(name, text, 1, most, f"between 1 and {most}")


@functools.lru_cache(maxsize=256)  # The operations of a batch repeat their TTL.
def parse_ttl_ms(text: str) -> int:
    """Read a TTL in whole ms, at least 1. Raises `RefusedError` (400) unless it is above 0 and at most `TTL_MS_MAX`."""
    return max(1, round(_duration_s("ttl", text, TTL_MS_MAX / 1000, "ten years") * 1000))


def parse_optional_ttl_ms(text: str) -> int | None:
    """Read a TTL, or `none` for a value that never expires. Raises `RefusedError` (400)."""
    return None if readers.is_word(text, *readers.NO_TTL_WORDS) else parse_ttl_ms(text)


def parse_timeout_s(text: str) -> float:
    """Read a deadline in seconds. Raises `RefusedError` (400) unless it is above 0 and at most `TIMEOUT_S_MAX`."""
    return _duration_s("timeout", text, TIMEOUT_S_MAX, f"{TIMEOUT_S_MAX:.0f} s")


def _duration_s(name: str, text: str, most_s: float, most: str) -> float:
    expected = "a duration above 0 such as 30, 1.5, 500ms, 5m, 1h30m or 7d"
    if name == "ttl":
        expected += ", or none for no expiry"
    seconds = _read(readers.parse_duration_s, name, text, expected)
    if seconds <= 0:
        raise wrong(name, text, f"is not {expected}")
    if seconds > most_s:
        raise wrong(name, text, f"is more than {most}")
    return seconds


def parse_step(text: str) -> int:
    """Read the step of `incr`. Raises `RefusedError` (400) unless it is an integer of 64 bits."""
    return _whole_number("incr", text, STEP_MIN, STEP_MAX, "an integer of 64 bits")


def parse_sloppy(text: str) -> bool:
    """Read `sloppy`. Raises `RefusedError` (400) unless it is true or false."""
    return _read(readers.parse_boolean, "sloppy", text, "true or false")


def parse_prefix(text: str) -> bytes:
    """Read the prefix of keys. Raises `RefusedError` (400) if it is longer than a key."""
    if len(text) > KEY_BYTES_MAX:
        raise RefusedError(errors.BAD_PARAMETER, f"prefix: no key has more than {KEY_BYTES_MAX} bytes")
    return text.encode("latin-1")


def parse_conditions(method: str, headers: Mapping[str, str]) -> tuple[Condition, ...]:
    """Return the conditions of a request under `/kv/`, in the order of their evaluation.

    Raises `RefusedError` (400) for a malformed list, and for headers that change the meaning of the request in a way
    that the node does not support. `If-Modified-Since` is ignored. A full answer to such a read is always correct, and
    a date in whole seconds cannot distinguish two writes.
    """
    if "If-Unmodified-Since" in headers and "If-Match" not in headers:  # RFC 9110, section 13.1.4
        raise RefusedError(errors.NOT_SUPPORTED, "a date cannot tell two writes apart: use If-Match")
    if method in {"PUT", "POST"}:
        if "Content-Range" in headers:
            raise RefusedError(errors.BAD_HEADER, "a part of a value cannot be written: Content-Range")
        check_transfer_coding(headers)
    conditions: list[Condition] = []
    for name, is_match in (("If-Match", True), ("If-None-Match", False)):
        if name not in headers:
            continue
        try:
            condition = parse_condition(headers[name].encode("latin-1"), is_match=is_match)
        except ValueError as error:
            raise RefusedError(errors.BAD_HEADER, f"{name}: {error}") from None
        if condition is not None:
            conditions.append(condition)
    return tuple(conditions)


def parse_content_type(raw: bytes) -> bytes:
    """Return a Content-Type that may be stored, and sent again unchanged. An empty one means the default.

    Raises `RefusedError` (400) for more than 255 bytes or for control characters other than a tab.
    """
    if len(raw) > CONTENT_TYPE_BYTES_MAX:
        raise RefusedError(
            errors.BAD_HEADER, f"Content-Type has {len(raw)} bytes, the most is {CONTENT_TYPE_BYTES_MAX}"
        )
    if _CONTROL_CHARACTER.search(raw):
        raise RefusedError(errors.BAD_HEADER, "Content-Type holds a control character")
    return raw


def parse_content(headers: Mapping[str, str]) -> bytes:
    """Return the headers to store with a value: its Content-Type, followed by lines for later answers.

    These lines are the `Content-Encoding`, and those of `zephyr.api.http.cache_control`. Raises `RefusedError` (400).
    """
    content_type = parse_content_type(headers.get("Content-Type", "").encode("latin-1"))
    lines = b""
    encoding = headers.get("Content-Encoding", "")
    if encoding:
        if not _CODINGS.fullmatch(encoding):
            raise RefusedError(errors.BAD_HEADER, f"Content-Encoding: {shown(encoding)} is no list of codings")
        lines = b"\r\nContent-Encoding: %b" % encoding.encode()
    if "Cache-Control" in headers:
        lines += cache_control.stored_lines(headers["Cache-Control"])
    if not lines:
        return content_type
    content = (content_type or DEFAULT_CONTENT_TYPE) + lines
    if len(content) > CONTENT_TYPE_BYTES_MAX:
        raise RefusedError(
            errors.BAD_HEADER,
            f"Content-Type, Content-Encoding and Cache-Control together: the most is {CONTENT_TYPE_BYTES_MAX} bytes",
        )
    return content


@functools.lru_cache(maxsize=4096)  # Values are read far more often than written. The cache holds one hour of seconds.
def http_date(unix_s: int) -> bytes:
    """Return a time in HTTP's format (IMF-fixdate, RFC 9110, section 5.6.7)."""
    return format_date_time(unix_s).encode()


def entity_tag(version: Version) -> bytes:
    """Return the ETag of a version. It is the same on every replica."""
    return b'"%b"' % version.hex().encode()


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of a request for keys, checked."""

    r: str | None = None
    w: str | None = None
    timeout: float | None = None
    """In seconds."""
    ttl: int | None = None
    """In ms. `none` is 0 for PATCH, which must tell it from a missing parameter, and otherwise None."""
    sloppy: bool = False
    incr: int | None = None
    prefix: bytes | None = None
    limit: int = 100
    cursor: str = ""


class Contract:
    """The part of the contract that depends on the node's settings and id."""

    def __init__(self, settings: Settings) -> None:
        self._replicas = settings.replicas
        self._value_bytes_max = settings.value_max
        self._request_timeout_s = settings.request_timeout
        self._origin = b"%bX-Zephyr-Coordinator: %b\r\n" % (_NOSNIFF, settings.id.encode())
        self._own_origin = self._origin + b"X-Zephyr-Replicas: 1/1\r\n"
        self.options = functools.lru_cache(maxsize=1024)(self._parse_options)  # Clients repeat their queries.
        self._parsers: dict[str, Callable[[str], Any]] = {
            "r": partial(self._quorum, "r"),
            "w": partial(self._quorum, "w"),
            "timeout": parse_timeout_s,
            "ttl": parse_optional_ttl_ms,
            "sloppy": parse_sloppy,
            "incr": parse_step,
            "prefix": parse_prefix,
            "limit": partial(parse_count, "limit", most=SCAN_LIMIT_MAX),
            "cursor": str,
        }

    # --- requests -----------------------------------------------------------------------------------

    def read_request(self, method: str, target: Target) -> ReadRequest:
        """Read a GET or HEAD under `/kv/`. Raises `RefusedError`."""
        key, options = parse_key(target.path), self.options(method, target.query)
        return ReadRequest(key, options.r, options.timeout)

    def write_request(
        self, method: str, target: Target, content_type: bytes = b"", conditions: tuple[Condition, ...] = ()
    ) -> WriteRequest | UpdateRequest:
        """Read a PUT, POST, DELETE or PATCH under `/kv/`. Its value follows in `take_value`.

        `content_type` is the result of `parse_content`. Raises `RefusedError`.
        """
        key, options = parse_key(target.path), self.options(method, target.query)
        if method not in {"PUT", "POST"}:
            content_type = b""
        if not conditions and method != "PATCH" and options.incr is None:
            return WriteRequest(key, None, content_type, options.ttl, options.w, options.timeout, options.sloppy)
        if options.sloppy:
            reason = "sloppy: not allowed with a condition or incr, because an owner must make the change"
            raise RefusedError(errors.BAD_PARAMETER, reason)
        update = UpdateRequest(
            key, "put", conditions, content_type=content_type, ttl_ms=options.ttl or None, quorum=options.w,
            timeout_s=options.timeout,
        )  # fmt: skip
        if method == "DELETE":
            update.kind = "delete"
        elif method == "PATCH":
            update.kind = "expire"
            if options.ttl is None:
                reason = "ttl is missing: give the time to keep the value from now on, or none"
                raise RefusedError(errors.BAD_PARAMETER, reason)
        elif options.incr is not None:
            update.kind = "increment"
            update.step = options.incr
            update.content_type = COUNTER_CONTENT_TYPE
        return update

    def _parse_options(self, kind: str, query: bytes) -> Options:
        """Read a query strictly. Each character of a value stands for one byte.

        Raises `RefusedError` (400) for a parameter that is unknown, empty, repeated or malformed.
        """
        if len(query) > QUERY_BYTES_MAX:
            raise RefusedError(errors.BAD_PARAMETER, f"a query has at most {QUERY_BYTES_MAX} bytes")
        known = PARAMETERS[kind]
        options: dict[str, Any] = {}
        for part in filter(None, query.split(b"&")):
            raw_name, equals, raw_value = part.partition(b"=")
            name = _form_decoded(raw_name, "a parameter").lower().decode("latin-1")
            text = _form_decoded(raw_value, "a parameter").decode("latin-1")
            if name not in known:
                raise RefusedError(errors.BAD_PARAMETER, f"{shown(name)} is unknown here; known are {', '.join(known)}")
            if name in options:
                raise RefusedError(errors.BAD_PARAMETER, f"{name} is given twice")
            if name == "sloppy" and not equals:
                text = "true"
            if not text and name not in MAY_BE_EMPTY:
                raise RefusedError(errors.BAD_PARAMETER, f"{name} is empty")
            options[name] = self._parsers[name](text)
        if kind == "PATCH" and "ttl" in options:
            options["ttl"] = options["ttl"] or 0
        return Options(**options)

    def _quorum(self, name: str, text: str) -> str:
        """Read `r` or `w`. Raises `RefusedError` (400) if no cluster with these settings can meet it."""
        expected = f"quorum, all or a number between 1 and {self._replicas}"
        quorum = _read(readers.parse_quorum, name, text, expected)
        if quorum.isdigit() and int(quorum) > self._replicas:
            raise wrong(name, text, f"is not {expected}")
        return quorum

    def flush(self, query: bytes) -> tuple[bytes, float]:
        """Read a flush: (prefix of the keys to remove, deadline in seconds). Even an empty prefix must be given.

        Raises `RefusedError` (400).
        """
        options = self.options("/kv/", query)
        if options.prefix is None:
            raise RefusedError(
                errors.BAD_PARAMETER,
                "prefix is missing: /kv/?prefix=a%2F removes the keys that begin with a/, /kv/?prefix= all keys",
            )
        if b"" in query.split(b"&"):  # If it belongs to the prefix, ignoring it would remove too many keys.
            raise RefusedError(errors.BAD_PARAMETER, "the query has a stray &: remove it, or write %26 in a prefix")
        return options.prefix, options.timeout or FLUSH_TIMEOUT_S

    def check_length(self, value_bytes: int) -> None:
        """Refuse a value that is too large (413), before or while it is read."""
        if value_bytes > self._value_bytes_max:
            raise RefusedError(errors.VALUE_TOO_LARGE, f"the most is {self._value_bytes_max} bytes")

    def take_value(self, write: WriteRequest | UpdateRequest, value: bytes) -> None:
        """Complete a write with its value. A large value gets more time, unless the client set its own deadline."""
        write.value = value
        more_s = transfer_s(len(value))
        if more_s and write.timeout_s is None:
            write.timeout_s = self._request_timeout_s + more_s

    # --- responses ----------------------------------------------------------------------------------

    def outcome_of_read(self, outcome: Outcome, now_unix_ms: int, conditions: tuple[Condition, ...] = ()) -> Response:
        """Answer a GET or HEAD with 200, 304, 404, 412 or a failure. For an absent key, conditions do not count."""
        record = outcome.record
        if record is None:
            if outcome.failure is not None:
                return self._failed(outcome.failure, outcome)
            return self.problem(errors.NOT_FOUND, "no value is stored under this key", self._origin_of(outcome))
        version, lifetime = record[:VERSION_BYTES], b""
        if record[FLAGS_AT]:
            content_type, freshness, lifetime, value = _described(record, now_unix_ms)
        else:  # Most values have neither a deadline nor a content type.
            content_type, freshness, value = DEFAULT_CONTENT_TYPE, MUST_ASK, record[HEADER_BYTES:]
        # A version may be slightly ahead of the wall clock, but no value may be modified later than it is served.
        written_ms = version_unix_ms(record)
        modified_ms = written_ms if written_ms < now_unix_ms else now_unix_ms  # noqa: FURB136  # `min` is slow
        lines = _FOUND % (
            content_type, len(value), hexlify(version), http_date(modified_ms // 1000), freshness,
            self._own_origin if outcome.asked == 1 and not outcome.is_unconfirmed else self._origin_of(outcome),
        )  # fmt: skip
        if lifetime:
            lines += lifetime
        for condition in conditions:
            if not is_met(condition, version):
                if condition.is_match:
                    origin = self._origin_of(outcome)
                    return self.problem(errors.PRECONDITION_FAILED, "the value has another version", origin)
                return Response(304, lines[lines.index(b"\r\nETag: ") + 2 :])
        return Response(200, lines, value)

    def outcome_of_write(self, method: str, outcome: Outcome, update: UpdateRequest | None = None) -> Response:
        """Answer a PUT, POST, DELETE or PATCH with 201, 204, a new number or a failure.

        `update` is the request if the change depended on the current record.
        """
        if outcome.failure is not None:
            is_repeatable = update is None or (update.kind == "expire" and not update.conditions)
            return self._failed(outcome.failure, outcome, is_repeatable=is_repeatable)
        origin = self._origin_of(outcome)
        if method == "DELETE":
            return Response(204, origin)
        lines = b'ETag: "%b"\r\n%b' % (hexlify(outcome.version), origin)
        if update is not None and update.kind == "increment":
            assert outcome.record is not None, "the record of an increment is its answer"
            number = record_value(outcome.record)
            head = b"Content-Type: %b\r\nContent-Length: %d\r\n%b"
            return Response(200, head % (COUNTER_CONTENT_TYPE, len(number), lines), number)
        if outcome.existed or method == "PATCH":
            return Response(204, lines)
        return Response(201, b"Content-Length: 0\r\n" + lines)

    def _origin_of(self, outcome: Outcome) -> bytes:
        """Return the header lines with the coordinator and the number of replicas."""
        if outcome.asked == 1 == outcome.answered and not outcome.is_unconfirmed and not outcome.hinted:
            return self._own_origin
        lines = b"%bX-Zephyr-Replicas: %d/%d\r\n" % (self._origin, outcome.answered, outcome.asked)
        if outcome.is_unconfirmed:
            lines += b"X-Zephyr-Authority: unconfirmed\r\n"
        return lines + b"X-Zephyr-Hinted: %b\r\n" % ", ".join(outcome.hinted).encode() if outcome.hinted else lines

    def problem(self, problem: Problem, detail: str, origin: bytes = b"") -> Response:
        """Build the answer for an error. `detail` is one sentence for a person."""
        body = json.dumps(errors.problem_members(problem, detail)).encode()
        lines = _CONTENT % (b"application/problem+json", len(body)) + (origin or self._origin)
        if problem.status in errors.WAIT_STATUSES:
            lines += b"Retry-After: %d\r\n" % problem.retry_after_s
        return Response(problem.status, lines, body)

    def refusal(self, refused: RefusedError) -> Response:
        """Build the answer to a refused request."""
        return self.problem(refused.problem, refused.detail, self._origin + refused.lines)

    def page(self, body: bytes, content_type: bytes, status: int = 200) -> Response:
        """Build an answer that is not a value. It names this node, and no cache may store it."""
        return Response(status, _CONTENT % (content_type, len(body)) + self._origin, body)

    def flushed(self, prefix: bytes, version: Version) -> Response:
        """Answer a request that removed all keys with a prefix."""
        document = {"prefix": key_text(prefix), "flushed": True, "version": version.hex()}
        return self.page(json.dumps(document).encode() + b"\n", b"application/json")

    def _failed(self, failure: Failure, outcome: Outcome, *, is_repeatable: bool = True) -> Response:
        """Answer a failure. `is_repeatable` says that sending the request twice has the same effect as once."""
        problem = errors.FAILURES[failure]
        if failure is Failure.UNKNOWN and not is_repeatable:
            problem = replace(problem, retryable=False)
        return self.problem(problem, outcome.detail or problem.title, self._origin_of(outcome))


STATUS_LINES = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus}
"""Status -> first line of the answer."""
_CONTENT: Final = b"Content-Type: %b\r\nContent-Length: %d\r\nCache-Control: no-store\r\n"
_NOSNIFF: Final = b"X-Content-Type-Options: nosniff\r\n"
_FOUND: Final = (
    b"Content-Type: %b\r\nContent-Length: %d\r\n"
    # A value may claim to be a web page. The sandbox keeps its scripts out of the origin of /debug and of operators'
    # requests.
    b'Content-Security-Policy: sandbox\r\nETag: "%b"\r\nLast-Modified: %b\r\nCache-Control: %b\r\n%b'
)
"""Headers of a value. From the ETag on, they are also those of an answer that the value has not changed."""
_CR, _HASH, _PERCENT = b"\r#%"  # `in` is far faster for a byte than for `bytes`.


def _described(record: bytes, now_unix_ms: int) -> tuple[bytes, bytes, bytes, bytes]:
    """Return (content type, `Cache-Control`, header line with the remaining time to live, value) of a record."""
    expires_unix_ms, content_type, value = unpack_record(record)
    left_s = max(0, (expires_unix_ms - now_unix_ms) // 1000)
    freshness = MUST_ASK
    if _CR in content_type:
        content_type, freshness = cache_control.split(content_type, left_s if expires_unix_ms else None)
    return content_type, freshness, b"X-Zephyr-Ttl: %d\r\n" % left_s if expires_unix_ms else b"", value


def shown(text: str) -> str:
    """Quote a client's text, shortened to keep an error to one sentence."""
    return repr(text if len(text) <= SHOWN_CHARACTERS_MAX else text[:SHOWN_CHARACTERS_MAX] + "...")


def server_timing(node_id: NodeId, took_s: float, trace: Trace) -> bytes:
    """Return the header with the time of a request in ms: in total, waiting for replicas, and at each replica."""
    answers = [(call.node_id, call.answered_s, call.asked_s) for call in trace.values() if call.answered_s is not None]
    waited_s = max((at_s for _, at_s, _ in answers), default=0.0) - min((at_s for _, _, at_s in answers), default=0.0)
    parts = [f'total;desc="{node_id}";dur={took_s * 1000:.3f}', f"wait;dur={waited_s * 1000:.3f}"]
    for call in trace.values():
        lasted = "" if call.answered_s is None else f";dur={(call.answered_s - call.asked_s) * 1000:.3f}"
        parts.append(f'replica;desc="{call.node_id}"{lasted}')
    return f"Server-Timing: {', '.join(parts)}\r\n".encode()


def percent_decoded(text: bytes, problem: Problem, what: str) -> bytes:
    """Decode the text once. Raises `RefusedError` (400, with this problem) for a malformed `%`."""
    if _PERCENT not in text:
        return text
    if _PERCENT_MALFORMED.search(text):
        raise RefusedError(problem, f"{what} holds a % that two hexadecimal digits do not follow")
    # Quoted-printable has the same escapes with `=`, and a decoder in C. A batch may hold a million escapes.
    return a2b_qp(text.replace(b"=", b"=3D").replace(b"%", b"="))
