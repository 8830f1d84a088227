"""The operations of both clients: from arguments to requests, and from responses to results."""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import sys
import warnings
from base64 import b64encode
from binascii import a2b_base64, crc32
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from functools import partial
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, TypeAlias, TypedDict, TypeVar
from urllib.parse import quote, unquote_to_bytes, urlencode

from zephyr.client._near.process import writing
from zephyr.client._routing.router import Router
from zephyr.client.credentials import Authorities, bearer, renewed, tls_context
from zephyr.client.errors import ClientError, ConditionFailedError, OutcomeUnknownError, UnavailableError
from zephyr.client.failover import Attempts, Steps
from zephyr.client.messages import (
    CHECKSUM_HEADER,
    MARKER_TYPE,
    TEXT_TYPE,
    Entry,
    KeyRead,
    Miss,
    Request,
    Response,
    Stats,
    is_miss,
)
from zephyr.client.urls import DEFAULT_URL, REDIRECTS, Url, parse_urls
from zephyr.text.readers import unquoted

if TYPE_CHECKING:
    from zephyr.client._near.cache import NearCache
    from zephyr.client._near.copies import Copy

TIMEOUT_S = 5.0
RETRIES = 3
DEADLINE_SHARE = 0.4
"""A client with a shorter timeout gives the node this share as its deadline. A paused node then rejects a write that
the client has given up on, instead of applying it over later ones."""
FLUSH_DEADLINE_S = 10.0
PAGE_KEYS_MAX = 1000
BATCH_OPERATIONS_MAX = 500
BATCH_BYTES_MAX = 2 << 20
DATABASES = 16
NEAR_BYTES = 32 << 20
NEAR_BYTES_MIN = 4096
SIDE_PREFIX = b"zephyr-refresh:"
"""The prefix of side keys: the refresh locks and permit counters of `zephyr.client._memoize.fills`."""
MARKERS_MAX = 4
"""Limit of the fill leases that one operation removes from its key before it reports the node's refusal."""
_QUOTED = [quote(bytes([byte]), safe="") for byte in range(256)]
_TARGET = re.compile(r"(/[!-~]*)?")
_TOKEN = re.compile(r"[-\w!#$%&'*+.^`|~]+", re.ASCII)
_LINE_BREAK = re.compile(r"[\r\n\0]")
_KEY_PATH = re.compile(r"/(kv|cluster/explain)/[^?]+")
_KV_CHECKSUM = crc32(b"/kv/")

Key: TypeAlias = str | bytes
Value: TypeAlias = str | bytes | bytearray | memoryview
Ttl: TypeAlias = float | timedelta | str | None
"""Seconds, a timedelta or a duration such as "10m". None means no expiry."""
Quorum: TypeAlias = int | str | None
AnyKey = TypeVar("AnyKey", bound=Key)


class Options(TypedDict, total=False):
    """The keyword arguments of both clients."""

    token: str | None
    """Sent as a bearer token, unless the URL has its own credentials. The default is `ZEPHYR_TOKEN`."""
    ca: Authorities | None
    """A PEM file or an `ssl.SSLContext`, for `https://`. The default is `ZEPHYR_CA`, or the system's CAs. Under gevent,
    create a context only after `patch_all()`."""
    timeout: float
    """The seconds that one attempt may take, 5 by default. If you raise the nodes' `--request-timeout`, raise this with
    it. If the whole cluster hangs, a call raises after a little more than twice this time. A cached function waits
    for it only once, and then runs uncached."""
    retries: int
    """Further attempts after transient errors, 3 by default. If you set it, even to 3, a call gives each address its
    whole `timeout` in each round, and so waits much longer in an outage. A flush always does."""
    max_wait: float
    """The seconds for which a request may pause between its attempts, 5 by default."""
    shuffle: bool
    """With `False`, the client tries the URLs in order. By default, it starts at a random node, and reads each key from
    a node that stores it if one is among its addresses."""
    database: int
    """A numbered database as in Redis, from 0, the default, to 15. A URL cannot select it."""
    near: Key | Iterable[Key] | None
    """The literal prefixes of the keys that `get`, `get_many` and `get_or_set` keep in the near cache. `[""]` means all
    keys. A read with `r`, or in the last second of a TTL, still asks the cluster. A near hit does not yield to other
    asyncio tasks."""
    near_bytes: int
    """The memory of the near cache, 32 MiB by default. A value that needs over a quarter of it is not kept."""


class Operations:
    """The API of both clients without I/O. Each operation yields the steps that a client must perform."""

    def __init__(
        self,
        urls: str | Iterable[str] | None,
        *,
        token: str | None = None,
        ca: Authorities | None = None,
        timeout: float = TIMEOUT_S,
        retries: int | None = None,
        max_wait: float = 5.0,
        shuffle: bool = True,
        database: int = 0,
        near: Key | Iterable[Key] | None = None,
        near_bytes: int = NEAR_BYTES,
        stream_session: object = None,
    ) -> None:
        """Raises ValueError or TypeError for an unusable argument. `stream_session` is that of an `AsyncClient`."""
        self._is_redirectable = urls is None
        parsed = parse_urls((unquoted(os.environ.get("ZEPHYR_URL", "")) or DEFAULT_URL) if urls is None else urls)
        self._has_default_retries = retries is None
        retries = RETRIES if retries is None else retries
        if not (timeout and timeout > 0 and retries >= 0 and max_wait >= 0):
            raise ValueError("timeout must be above 0, and retries and max_wait at least 0")
        if type(database) is not int or not 0 <= database < DATABASES:
            is_atomic = type(database) is int and DATABASES <= database < 2 * DATABASES
            advice = f"; an atomic database needs a Redis client: redis-cli -n {database}" if is_atomic else ""
            raise ValueError(f"database is a number from 0 to {DATABASES - 1}{advice}")
        self._database = database
        deadline = _duration(timeout * DEADLINE_SHARE) if timeout < TIMEOUT_S else None
        self._parameters = _present({"timeout": deadline, "database": database or None})
        self._ca, self._is_shuffled = ca, shuffle
        self.tls: SSLContext | None = None
        self._credentials = _present({"Authorization": bearer(token) or None})
        self._nodes = self._nodes_at(parsed)
        self._redirected = parsed, self._nodes
        self.timeout_s: float = timeout
        self._retries, self._wait_max_s = retries, max_wait
        if type(near_bytes) is not int or near_bytes < NEAR_BYTES_MIN:
            raise ValueError(f"near_bytes is a number of bytes, at least {NEAR_BYTES_MIN}, such as 32 << 20")
        self._near_settings = parsed, _prefixes(near), near_bytes, stream_session
        self.near: NearCache | None = None
        if self._near_settings[1]:
            self.near_cache()

    def near_cache(self) -> NearCache:
        """Return the near cache, which is made for the first prefix or function that asks for one."""
        if self.near is None:
            from zephyr.client._near.cache import NearCache  # noqa: PLC0415
            from zephyr.client._near.stream import Dialer  # noqa: PLC0415

            urls, prefixes, bytes_max, session = self._near_settings
            choice = urls, self._is_redirectable, self._is_shuffled
            dialer = Dialer(*choice, self._credentials, self._database, self.tls, self._ca, session)
            self.near = NearCache(dialer.open, prefixes, bytes_max)
        return self.near

    @property
    def nodes(self) -> Router:
        """Where requests go: to the client's own URLs, or to those of `testing.redirect`."""
        if not REDIRECTS or not self._is_redirectable:
            return self._nodes
        for urls in REDIRECTS[-1:]:  # Another thread may just have ended the block.
            if self._redirected[0] is not urls:
                self._redirected = urls, self._nodes_at(urls)
        return self._redirected[1]

    def current_tls(self) -> SSLContext | None:
        """Return `tls` in a form that works now."""
        self.tls = renewed(self.tls, self._ca)
        return self.tls

    def _nodes_at(self, urls: list[Url]) -> Router:
        for url in urls:
            url.check_database(self._database, "the option `database`")
        if self.tls is None and any(url.scheme == "https" for url in urls):
            self.tls = tls_context(self._ca)
        return Router(urls, self._credentials, is_shuffled=self._is_shuffled)

    # --- one key ------------------------------------------------------------------------------------

    def get(self, key: Key, *, r: Quorum = None) -> Steps[bytes | None]:
        """Return a value, or None if the key is missing. The client has looked for a copy before."""
        steps = self._read_and_keep(key, self.timeout_s) if r is None else self._read(key, r, self.timeout_s)
        found = entry_of((yield from steps))
        return found.value if isinstance(found, Entry) and found.content_type != MARKER_TYPE else None

    def get_entry(self, key: Key, *, r: Quorum = None) -> Steps[Entry | None]:
        """Return a value with its ETag, content type and TTL, or None if the key is missing."""
        found = yield from self.lookup(key, r=r)
        return found if isinstance(found, Entry) else None

    def lookup(self, key: Key, *, r: Quorum = None) -> Steps[Entry | Miss]:
        """Return a value with its metadata, or why the key has none."""
        found = entry_of((yield from self._read(key, r, self.timeout_s)))
        return Miss("filling") if isinstance(found, Entry) and found.content_type == MARKER_TYPE else found

    def left_ms(self, key: Key) -> Steps[int | None]:
        """Return how long a value lasts, None if it does not expire, or 0 if the key is missing."""
        response = yield from self._head(key)
        headers = response.headers
        if "x-zephyr-miss" in headers or checked(response).headers.get("content-type") == MARKER_TYPE:
            return 0
        left_ms = headers.get("x-zephyr-expires-in-ms")
        return None if left_ms is None else max(1, int(left_ms))

    def set(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Ttl = None,
        content_type: str | None = None,
        if_match: str | None = None,
        if_none_match: str | None = None,
        w: Quorum = None,
        sloppy: bool = False,
    ) -> Steps[str]:
        """Store a value and return its ETag. Raises ConditionFailedError if a condition is not met."""
        condition = conditions(if_match, if_none_match)
        headers = {"Content-Type": content_type or content_type_of(value), **condition}
        target = self._target(key_path(key), ttl=_duration(ttl), w=w, sloppy="true" if sloppy else None)
        send = partial(self.request, "PUT", target, to_bytes(value), headers, idempotent=not condition)
        if if_match == "*":
            yield from self._remove_fill_lease(key)
        response = yield from (self._past_fill_leases(key, 412, send) if if_none_match == "*" else send())
        return checked(response).headers.get("etag", "")

    def add(
        self, key: Key, value: Value, *, ttl: Ttl = None, content_type: str | None = None, w: Quorum = None
    ) -> Steps[str | None]:
        """Store a value unless the key exists. Return its ETag, or None if the key exists."""
        try:
            return (yield from self.set(key, value, ttl=ttl, content_type=content_type, if_none_match="*", w=w))
        except ConditionFailedError:
            return None

    def delete(self, key: Key, *, if_match: str | None = None, w: Quorum = None, sloppy: bool = False) -> Steps[None]:
        """Delete a key, whether or not it exists. Raises ConditionFailedError if `if_match` is not met."""
        target = self._target(key_path(key), w=w, sloppy="true" if sloppy else None)
        if if_match == "*":
            yield from self._remove_fill_lease(key)
        checked((yield from self.request("DELETE", target, None, conditions(if_match), idempotent=if_match is None)))

    def remove(self, key: Key) -> Steps[bool]:
        """Delete a key, also after an unknown outcome. Return whether this call is known to have removed its value."""
        try:
            return (yield from self._remove_once(key))
        except OutcomeUnknownError as unknown:
            try:
                with contextlib.suppress(OutcomeUnknownError):
                    return (yield from self._remove_once(key))
                yield from self.delete(key)  # A plain deletion is retried at further nodes.
            except UnavailableError as error:  # It would claim that nothing was changed.
                raise unknown from error
            return False

    def _remove_once(self, key: Key) -> Steps[bool]:
        response = checked((yield from self.request("DELETE", self._target(key_path(key), report="true"))))
        return response.status == 200 and bool(response.json()["existed"])

    def incr(
        self, key: Key, step: int = 1, *, ttl: Ttl = None, if_match: str | None = None, w: Quorum = None
    ) -> Steps[int]:
        """Add to a counter and return the sum. A missing counter starts at 0, and only then gets `ttl`.

        Raises ConditionFailedError if `if_match` is not met. With `*`, no counter is created.
        """
        target = self._target(key_path(key), incr=str(step), ttl=_duration(ttl), w=w)
        send = partial(self.request, "POST", target, None, conditions(if_match))
        return int(checked((yield from self._past_fill_leases(key, 409, send))).body)

    def expire(self, key: Key, ttl: Ttl, *, if_match: str | None = None, w: Quorum = None) -> Steps[bool]:
        """Give a value a new TTL, or none. Return whether the key exists."""
        target = self._target(key_path(key), ttl="none" if ttl is None else _duration(ttl), w=w)
        response = yield from self.request("PATCH", target, None, conditions(if_match), idempotent=if_match is None)
        if is_miss(response):
            return False
        has_version = "etag" in checked(response).headers
        return not (has_version and if_match in (None, "*") and (yield from self._met_fill_lease(key)))

    def send_by(
        self,
        give_up_at_s: float,
        method: str,
        key: Key,
        headers: Mapping[str, str],
        *,
        body: bytes | None = None,
        ttl: Ttl = None,
        incr: int | None = None,
        keeps_copy: bool = False,
    ) -> Steps[Response]:
        """Send a read or an update by a deadline. An attempt has half the timeout, so that two fit.

        An update does not wait for a silent node, but raises AbandonedWriteError.
        """
        if method == "GET" and not headers:
            timing = self.timeout_s / 2, give_up_at_s
            return self._read_and_keep(key, *timing) if keeps_copy else self._read(key, None, *timing)
        is_write, path = method not in ("GET", "HEAD"), key_path(key)
        target = self._target(path, ttl=_duration(ttl), incr=incr) if is_write else self._target(path)
        read = None if is_write else KeyRead(to_bytes(key), None)
        request = Request(method, target, body, headers, self.timeout_s / 2, is_write, not is_write, read=read)
        return self._send(request, give_up_at_s, may_abandon=is_write)

    def _head(self, key: Key) -> Steps[Response]:
        """Read the headers of a value. Unlike a `request`, this is hedged."""
        target = self._target(key_path(key))
        return self._send(Request("HEAD", target, None, {}, self.timeout_s, read=KeyRead(to_bytes(key), None)))

    def _read_and_keep(self, key: Key, timeout_s: float, give_up_at_s: float = math.inf) -> Steps[Response]:
        steps = self._read(key, None, timeout_s, give_up_at_s)
        return steps if self.near is None else self.near.reading(to_bytes(key), steps)

    def _read(self, key: Key, r: Quorum, timeout_s: float, give_up_at_s: float = math.inf) -> Steps[Response]:
        """Unlike `_send`, this need not check the request."""
        read = KeyRead(encoded := to_bytes(key), r)
        path = key_path(encoded)
        target = self._target(path) if r is None else self._target(path, r=r)
        headers = {**self._credentials, CHECKSUM_HEADER: str(crc32(encoded, _KV_CHECKSUM))}
        request = Request("GET", target, None, headers, timeout_s, read=read)
        return self.nodes.exchange(self._attempts(request, give_up_at_s))

    # --- fill leases: a key that is being filled counts as missing ----------------------------------

    def _past_fill_leases(self, key: Key, refusal: int, send: Callable[[], Steps[Response]]) -> Steps[Response]:
        """Send an update, and again if it was refused because of a fill lease."""
        for _ in range(MARKERS_MAX):
            response = yield from send()
            if response.status != refusal or response.is_transient or (yield from self._met_fill_lease(key)) is False:
                break
        return response

    def _met_fill_lease(self, key: Key) -> Steps[bool | None]:
        """Like `_remove_fill_lease`, after a write. If that fails, the node's response to the write stands."""
        try:
            return (yield from self._remove_fill_lease(key))
        except ClientError:
            return False

    def _remove_fill_lease(self, key: Key) -> Steps[bool | None]:
        """Invalidate a fill, as any write does. Return whether there was a lease, or None if the key is missing."""
        target = self._target(key_path(key))
        response = yield from self._head(key)
        if response.is_transient:
            checked(response)
        if response.headers.get("content-type") != MARKER_TYPE:
            return None if response.status == 404 else False
        with contextlib.suppress(ConditionFailedError):
            condition = conditions(response.headers["etag"])
            checked((yield from self.request("DELETE", target, None, condition, idempotent=True)))
        return True

    # --- many keys: an operation that fails in its batch is repeated alone, with the usual retries and errors ---

    def get_many(self, keys: Iterable[AnyKey], *, r: Quorum = None) -> Steps[dict[AnyKey, bytes]]:
        """Return the values of those keys that exist."""
        return (yield from self.get_and_count(Stats(), self.find_copies(keys, r), r))

    def find_copies(self, keys: Iterable[AnyKey], r: Quorum) -> dict[AnyKey, Copy | None]:
        """Return what the near cache has for each key."""
        near = self.near if r is None else None
        return {key: near.find_key(key) if near else None for key in several(keys)}

    def get_and_count(
        self, stats: Stats, copies: Mapping[AnyKey, Copy | None], r: Quorum
    ) -> Steps[dict[AnyKey, bytes]]:
        """Read the keys that have no copy, and return all values. Each key counts as a hit, a near hit or a miss."""
        unknown = [key for key, copy in copies.items() if copy is None]
        read = (yield from self._read_many(unknown, r)) if unknown else {}
        values = ((key, read.get(key) if copy is None else copy.body) for key, copy in copies.items())
        found = {key: value for key, value in values if value is not None} if len(unknown) < len(copies) else read
        hits, near_hits, misses = len(read), len(found) - len(read), len(copies) - len(found)
        stats.hits += hits
        stats.near_hits += near_hits
        stats.misses += misses
        return found

    def _read_many(self, keys: Iterable[AnyKey], r: Quorum) -> Steps[dict[AnyKey, bytes]]:
        values = {}
        for batch in _batches((key, {"op": "get"}) for key in keys):
            for key, row in (yield from self._batch(batch, is_write=False, r=r)):
                if row["status"] == 200:
                    if row.get("content_type") != MARKER_TYPE:
                        values[key] = a2b_base64(row["value"])
                elif row["status"] != 404 and (value := (yield from self.get(key, r=r))) is not None:
                    values[key] = value
        return values

    def set_many(
        self, values: Mapping[AnyKey, Value], *, ttl: Ttl = None, content_type: str | None = None, w: Quorum = None
    ) -> Steps[None]:
        """Store several values. This is not atomic: after any error, some of them may be stored."""

        def put(value: Value) -> dict[str, str]:
            fields = {
                "value": b64encode(to_bytes(value)).decode(),
                "content_type": content_type or content_type_of(value),
            }
            return {"op": "put", **fields, **_present({"ttl": _duration(ttl)})}

        for batch in _batches((key, put(value)) for key, value in values.items()):
            for key, row in (yield from self._batch(batch, is_write=True, w=w)):
                if row["status"] >= 400:
                    yield from self.set(key, values[key], ttl=ttl, content_type=content_type, w=w)

    def delete_many(self, keys: Iterable[Key], *, w: Quorum = None) -> Steps[None]:
        """Delete several keys. This is not atomic: after any error, some of them may be deleted."""
        for batch in _batches((key, {"op": "delete"}) for key in several(keys)):
            for key, row in (yield from self._batch(batch, is_write=True, w=w)):
                if row["status"] >= 400:
                    yield from self.delete(key, w=w)

    def _batch(
        self, batch: Mapping[AnyKey, str], *, is_write: bool, **quorums: Quorum
    ) -> Steps[Iterable[tuple[AnyKey, Any]]]:
        body = f"[{','.join(batch.values())}]".encode()
        each_alone = ((key, {"status": 413}) for key in batch)
        if len(body) > 2 * BATCH_BYTES_MAX:
            return each_alone
        target, headers = self._target("/batch", **quorums), {"Content-Type": "application/json"}
        read = None if is_write else KeyRead(None, quorums["r"])
        request = Request("POST", target, body, headers, self.timeout_s, is_write, read=read)
        steps = self._send(request, keys=map(to_bytes, batch))
        if self.near is not None and read is not None and read.quorum is None:
            steps = self.near.reading_batch(list(map(to_bytes, batch)), steps)
        try:
            return zip(batch, checked((yield from steps)).json(), strict=True)
        except ClientError as error:
            if error.status == 413:  # A proxy may take each value, but not all at once.
                return each_alone
            raise

    def scan_page(self, prefix: Key = "", cursor: str | None = None) -> Steps[tuple[list[bytes], str | None]]:
        """Return one page of keys, which may be empty, and the cursor of the next page, or None at the end."""
        target = self._target("/scan", prefix=to_bytes(prefix) or None, limit=PAGE_KEYS_MAX, cursor=cursor or None)
        request = Request("GET", target, None, {}, self.timeout_s, read=KeyRead(None, None))
        page = checked((yield from self._send(request))).json()
        if not cursor:
            _warn_of_pattern(prefix)
        # A key that is being filled stays listed: whoever scans to delete must invalidate that fill too.
        return [key for key in map(unquote_to_bytes, page["keys"]) if not key.startswith(SIDE_PREFIX)], page["cursor"]

    def flush(self, prefix: Key) -> Steps[None]:
        """Remove all keys with a prefix. The empty prefix removes the whole database."""
        target = self._target("/kv/", prefix=to_bytes(prefix), timeout=FLUSH_DEADLINE_S)
        request = Request("DELETE", target, None, {}, FLUSH_DEADLINE_S + self.timeout_s, is_write=True)
        checked((yield from self._send(request)))
        _warn_of_pattern(prefix)

    # --- any endpoint -------------------------------------------------------------------------------

    def request(
        self,
        method: str,
        target: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        idempotent: bool = False,
    ) -> Steps[Response]:
        """Send a request to a percent-encoded target. A refusal is returned, not raised.

        After an unknown outcome, only GET, HEAD and `idempotent` requests are sent again.
        """
        is_read, data = method in ("GET", "HEAD"), None if body is None else to_bytes(body)
        request = Request(method, target, data, headers or {}, self.timeout_s, not is_read, idempotent or is_read)
        return self._send(request)

    def stream(self, target: str, headers: Mapping[str, str], silence_max_s: float) -> Steps[Response]:
        """Open an event stream, which arrives in `Response.lines`."""
        return self._send(Request("GET", target, None, headers, self.timeout_s, silence_max_s=silence_max_s))

    def _send(
        self,
        request: Request,
        give_up_at_s: float = math.inf,
        *,
        keys: Iterable[bytes] | None = None,
        may_abandon: bool = False,
    ) -> Steps[Response]:
        if not _TARGET.fullmatch(request.target):
            raise ValueError("a target starts with / and is percent-encoded")
        for name in (request.method, *request.headers):
            if not _TOKEN.fullmatch(name):
                raise ValueError(f"{name!r} is not a valid method or header name")
        for name, text in request.headers.items():
            if _LINE_BREAK.search(text):
                raise ValueError(f"{name} cannot contain a line break or NUL")
        path = _KEY_PATH.match(request.target)
        checksum = {CHECKSUM_HEADER: str(crc32(unquote_to_bytes(path[0])))} if path else {}
        request = request._replace(headers={**self._credentials, **checksum, **request.headers})
        attempts = self._attempts(request, give_up_at_s, may_abandon=may_abandon)
        steps = self.nodes.exchange(attempts)
        return writing(steps, request.target, keys) if request.is_write else steps

    def _attempts(self, request: Request, give_up_at_s: float, *, may_abandon: bool = False) -> Attempts:
        """A flush and the requests of a fill have time limits of their own."""
        ends = self._has_default_retries and request.timeout_s == self.timeout_s
        return Attempts(
            request, self._retries, self._wait_max_s, give_up_at_s, may_abandon=may_abandon, ends_in_silence=ends
        )

    def _target(self, path: str, **parameters: object) -> str:
        parameters = self._parameters | _present(parameters) if parameters else self._parameters
        return f"{path}?{urlencode(parameters, quote_via=quote)}" if parameters else path


def entry_of(response: Response) -> Entry | Miss:
    """Return what the response to a read of one key says. Raises ClientError."""
    headers = response.headers
    if is_miss(response):
        since = headers.get("x-zephyr-miss-unix-ms")
        return Miss(headers.get("x-zephyr-miss", "unknown"), int(since) if since else None)
    ttl = int(headers["x-zephyr-ttl"]) if "x-zephyr-ttl" in headers else None
    return Entry(checked(response).body, headers.get("etag", ""), headers.get("content-type", ""), ttl)


def checked(response: Response) -> Response:
    """Return a node's successful response. Raises ClientError for any other."""
    if error := response.error():
        raise error
    return response


def key_path(key: Key) -> str:
    """Return the path of a key. Raises ValueError for an empty one."""
    return f"/kv/{_quoted(key)}"


def _quoted(key: Key) -> str:
    if not (encoded := to_bytes(key)):
        raise ValueError("the key is empty; it needs at least one byte")
    return encoded.decode("latin-1").translate(_QUOTED)


def to_bytes(value: Value) -> bytes:
    """Return a key or value as it is stored. Raises TypeError."""
    if type(value) is bytes:
        return value
    if not isinstance(value, Value):
        raise TypeError(f"keys and values are str or bytes, not {type(value).__name__}")
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


def content_type_of(value: Value) -> str:
    """Return the default content type of a value."""
    return TEXT_TYPE if isinstance(value, str) else "application/octet-stream"


def _duration(ttl: Ttl) -> str | None:
    if ttl is None or isinstance(ttl, str):
        return ttl
    return f"{ttl.total_seconds() if isinstance(ttl, timedelta) else ttl:f}".rstrip("0").rstrip(".")


def conditions(if_match: str | None, if_none_match: str | None = None) -> dict[str, str]:
    """Return the headers of a conditional request. Raises ValueError."""
    if "" in (if_match, if_none_match):
        raise ValueError("a condition is an ETag or *, and cannot be empty")
    return _present({"If-Match": if_match, "If-None-Match": if_none_match})


def _present(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _prefixes(near: Any) -> list[bytes]:
    prefixes = (
        [] if near is None else list(near) if isinstance(near, Iterable) and not isinstance(near, Key) else [near]
    )
    if not all(isinstance(prefix, Key) for prefix in prefixes):
        raise TypeError('near is a list of the prefixes of keys, such as ["flags:"], or [""] for all keys')
    for prefix in prefixes:
        _warn_of_pattern(prefix)
    return list(map(to_bytes, prefixes))


def several(keys: Iterable[AnyKey]) -> Iterable[AnyKey]:
    """Return the argument of an operation on many keys. Raises TypeError."""
    if isinstance(keys, Key):  # Each of its characters would count as a key.
        raise TypeError("give a list of keys, not one key")
    return keys


def _batches(operations: Iterable[tuple[AnyKey, dict[str, str]]]) -> Iterator[dict[AnyKey, str]]:
    """Encode operations, and group them into batches that a node accepts."""
    batch: dict[AnyKey, str] = {}
    size_bytes = 0
    for key, fields in operations:
        text = json.dumps({"key": _quoted(key), **fields})
        if batch and (len(batch) == BATCH_OPERATIONS_MAX or size_bytes + len(text) > BATCH_BYTES_MAX):
            yield batch
            batch, size_bytes = {}, 0
        batch[key] = text
        size_bytes += len(text)
    if batch:
        yield batch


def _warn_of_pattern(prefix: Key) -> None:
    """Warn at the line that called the client. Bytes are taken to be meant literally."""
    if isinstance(prefix, str) and "*" in prefix:
        frame, level = sys._getframe(), 1  # noqa: SLF001
        while frame.f_back is not None and str(frame.f_globals.get("__package__")).partition("._")[0] == __package__:
            frame, level = frame.f_back, level + 1
        advice = 'for all keys like "user:*", pass "user:"; for keys with a star, pass bytes'
        warnings.warn(f"a prefix is literal text, not a pattern: {advice}", stacklevel=level)
