"""`Client`: performs the I/O of `zephyr.client.operations` with blocking sockets."""

from __future__ import annotations

import concurrent.futures
import contextlib
import functools
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Concatenate

from zephyr.client._base import Arguments, BaseClient
from zephyr.client._driving import drive
from zephyr.client._hooks import Hook, Scope, keys_reader
from zephyr.client._io.http import Connection, Watch
from zephyr.client._io.lookups import Lookups, outcome_of
from zephyr.client._io.pool import Pool
from zephyr.client._io.race import AbandonedError, Leash, Race, in_thread
from zephyr.client._memoize.fills import Fill, FillSteps
from zephyr.client._memoize.policy import LEASE_S, Policy, Serializer
from zephyr.client._near.process import Computation
from zephyr.client.errors import UnavailableError
from zephyr.client.failover import CONNECT_SHARE, Failed, Hedge, Overtaken, Pause, Resolve, Result, Send, Step, Steps
from zephyr.client.locks import Lock
from zephyr.client.messages import Entry, Miss, Response, Stats
from zephyr.client.operations import AnyKey, Key, Operations, Options, Quorum, Ttl, several

if sys.version_info >= (3, 11):
    from typing import Self, Unpack
elif TYPE_CHECKING:
    from typing_extensions import Self, Unpack


def _blocking(
    operation: Callable[Concatenate[Operations, Arguments], Steps[Result]],
    name: str = "",
) -> Callable[Concatenate[Client, Arguments], Result]:
    """Return the method for an operation. A hook sees it under `name`, or else under its own."""
    read_keys = keys_reader(operation)

    @functools.wraps(operation)
    def method(self: Client, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        if self._observer.hook is None:
            return self._run(operation(self._operations, *args, **kwargs))
        keys, steps_of = read_keys(args, kwargs)
        with self._observer.scope(name or operation.__name__, keys) as scope:
            return self._run(scope.carry(steps_of(self._operations)))

    return method


class Client(BaseClient[None, Lock]):
    """A client with pooled connections and failover. Threads and greenlets may share it, and it survives a fork.

    Keys and values are `bytes`, or `str`, which is stored as UTF-8. A `ttl` is a number of seconds, a `timedelta`, or
    a text such as `"10m"`. `r` and `w` are the quorums of one request.

    The client stays with one node until that fails, and picks a node anew every 30 s. A read that is unusually late
    asks a second node too, but a write waits for its `timeout`.

    A request that was certainly not applied is sent to the next node. After an unknown outcome, only reads and writes
    without a condition are repeated, and never `incr` or `add`. So a `set` can be applied twice, and replace what
    another client wrote in between. Use `if_match` where that matters.
    """

    _is_async = False
    _new_lock = Lock

    def __init__(
        self, urls: str | Iterable[str] | None = None, *, hook: Hook | None = None, **options: Unpack[Options]
    ) -> None:
        """Describe the cluster. Connections are opened on demand.

        `urls` is a list or a comma-separated string, by default `ZEPHYR_URL`, or else `http://127.0.0.1:8080`. A DNS
        name stands for all its addresses.

        `hook` is a function that takes a `Call` and returns a context manager, within which the operation runs. It
        cannot swallow the operation's exception, and its own are only logged.
        """
        super().__init__(Operations(urls, **options), hook, options.get("database", 0))
        self._lookups = Lookups()
        self._pool = Pool()
        self._background = Leash()
        weakref.finalize(self, self._pool.close)

    def get(self, key: Key, *, r: Quorum = None) -> bytes | None:
        """Return a value, or None if the key is missing."""
        near = self._operations.near
        if near is not None and r is None and (copy := near.find_key(key)) is not None:
            observer, body = self._observer, copy.body
            if observer.hook is not None:  # Without one, this call would cost a near hit too much.
                observer.report_copies("get", [key], int(body is not None))
            elif body is None:
                observer.own.misses += 1
            else:
                observer.own.near_hits += 1
            return body
        with self._observer.scope("get", (key,)) as scope:
            return scope.count(self._run(scope.carry(self._operations.get(key, r=r))))

    def get_entry(self, key: Key, *, r: Quorum = None) -> Entry | None:
        """Return a value with its ETag, content type and TTL, or None if the key is missing."""
        with self._observer.scope("get_entry", (key,)) as scope:
            return scope.count(self._run(scope.carry(self._operations.get_entry(key, r=r))))

    def lookup(self, key: Key, *, r: Quorum = None) -> Entry | Miss:
        """Return a value with its metadata, or why the key has none."""
        with self._observer.scope("lookup", (key,)) as scope:
            return scope.count(self._run(scope.carry(self._operations.lookup(key, r=r))))

    def get_many(self, keys: Iterable[AnyKey], *, r: Quorum = None) -> dict[AnyKey, bytes]:
        """Return the values of those keys that exist."""
        copies = self._operations.find_copies(keys := tuple(several(keys)), r)
        with self._observer.scope("get_many", keys, is_local=None not in copies.values()) as scope:
            return self._run(scope.carry(self._operations.get_and_count(scope.stats, copies, r)))

    set = _blocking(Operations.set)
    add = _blocking(Operations.add)
    delete = _blocking(Operations.delete)
    incr = _blocking(Operations.incr)
    expire = _blocking(Operations.expire)
    set_many = _blocking(Operations.set_many)
    delete_many = _blocking(Operations.delete_many)
    scan_page = _blocking(Operations.scan_page)
    flush = _blocking(Operations.flush)
    request = _blocking(Operations.request)
    stream = _blocking(Operations.stream)
    # Only the Django backend uses these.
    _remove = _blocking(Operations.remove, "delete")
    _left_ms = _blocking(Operations.left_ms, "ttl")

    def get_or_set(
        self,
        key: Key,
        make: Callable[[], object],
        *,
        ttl: Ttl = None,
        stale: Ttl = None,
        lease: Ttl = LEASE_S,
        serializer: Serializer | None = None,
        stale_if_error: bool = False,
    ) -> Any:
        """Return a value. On a miss, only one of all callers computes it. It is bytes, unless there is a serializer.

        The options are those of `cached`. Meanwhile, the key holds a *fill lease*, which other clients see as a value
        that begins with `zephyr-fill-`. They can safely overwrite or delete it.
        """
        policy = Policy(ttl, stale, lease, serializer, stale_if_error=stale_if_error)
        near = self._operations.near
        if near is not None and (from_copy := near.find_result(key, policy)) is not None:
            if self._observer.hook is None:
                self._observer.own.near_hits += 1
            else:
                self._observer.report_copies("get_or_set", [key], 1)
            return from_copy()
        return self._get_or_set(key, make, policy, self._observer.own)

    def scan(self, prefix: Key = "") -> Iterator[bytes]:
        """Yield the keys with a prefix. A key can appear more than once."""
        cursor: str | None = ""
        while cursor is not None:
            keys, cursor = self.scan_page(prefix, cursor)
            yield from keys

    def close(self) -> None:
        """Close the pooled connections, and end the work in the background."""
        self._background.is_cut, self._background = True, Leash()
        self._end_background()
        self._pool.close()

    def __enter__(self) -> Self:
        """Return the client, which is closed after the block."""
        return self

    def __exit__(self, *_error: object) -> None:
        """Close the client."""
        self.close()

    def _get_or_set(self, key: Key, make: Callable[[], object], policy: Policy, stats: Stats) -> Any:
        with self._observer.scope_of_fill(key, policy.function_name, stats) as scope:
            return self._find_or_compute(Fill(self._outages, key, policy, scope.stats), make, scope)

    def _find_or_compute(self, fill: Fill, make: Callable[[], object], scope: Scope) -> Any:
        try:
            if found := self._fill(fill.find(), scope):
                return found.result
            with Computation():  # Storing belongs to it, because a result may be a generator.
                try:
                    result = make()
                except Exception as error:
                    if found := self._fill(fill.fall_back(error), scope):
                        return found.result
                    raise
                return self._fill(fill.store(result), scope)
        except BaseException:
            self._fill(fill.release(), scope)
            raise

    def _fill(self, steps: FillSteps[Result], scope: Scope) -> Result:
        return drive(
            steps, lambda step: self._perform(step) if isinstance(step, Pause) else self._run(scope.carry(step.steps))
        )

    def _run(self, steps: Steps[Result], watch: Watch | None = None) -> Result:
        outcome = None
        try:
            while True:
                outcome = self._perform(steps.send(outcome), watch)
        except StopIteration as stop:
            result: Result = stop.value
            return result
        except BaseException:
            steps.close()  # A write that is interrupted must drop its copies now, and not when it is collected.
            raise

    def _perform(self, step: Step, watch: Watch | None = None) -> object:
        if watch is not None:
            watch.check()
        if isinstance(step, Send):
            return self._send(step, watch) if step.hedge is None else self._race(step, step.hedge)
        if isinstance(step, Resolve):
            lookup, left_s = self._lookups.join(step)
            concurrent.futures.wait([lookup], left_s)
            return outcome_of(step, lookup)
        if isinstance(step, Pause):
            time.sleep(step.seconds)
        else:
            in_thread(self._run, step.steps, self._background)
        return None

    def _race(self, send: Send, hedge: Hedge) -> Response | Failed | Overtaken | None:
        race = Race(hedge, self._run)
        try:
            return self._send(send, race)
        except AbandonedError:
            return race.winner
        finally:
            if race.second is not None:
                race.second.is_cut = True

    def _send(self, send: Send, watch: Watch | None) -> Response | Failed:
        try:
            idle = None if send.needs_new_connection else self._pool.take((send.url, send.address))
            connection = idle or self._connect(send, watch)
        except (OSError, UnicodeError) as error:
            return Failed(send.url, error)
        try:
            return self._exchange(connection, send, watch)
        except BaseException as error:
            if send.request.is_write:
                connection.reset()
            else:
                connection.close()
            if isinstance(error, OSError):
                return Failed(send.url, error, was_sent=True)
            raise

    def _connect(self, send: Send, watch: Watch | None) -> Connection:
        url, timeout_s = send.url, send.request.timeout_s * CONNECT_SHARE
        tls = self._operations.current_tls() if url.scheme == "https" else None
        assert tls is not None or url.scheme == "http"
        return Connection.open(send.address, url.port, timeout_s, tls, url.host, watch=watch)

    def _exchange(self, connection: Connection, send: Send, watch: Watch | None) -> Response:
        url, request = send.url, send.request
        connection.set_timeout(request.timeout_s, watch)
        connection.send(request.method, url.prefix + request.target or "/", send.headers, request.body)
        status, headers = connection.read_head(request.method)
        if request.silence_max_s and status == 200 and headers.get("content-type", "").startswith("text/event-stream"):
            connection.set_timeout(request.silence_max_s)
            return Response(status, headers, b"", str(url), _lines(connection, send))
        body = connection.read_body()
        if connection.is_reusable():
            self._pool.give((url, send.address), connection)
        else:
            connection.close()
        return Response(status, headers, body, str(url))


def _lines(connection: Connection, send: Send) -> Iterator[bytes]:
    with contextlib.closing(connection):
        try:
            yield from connection.read_lines()
        except TimeoutError:
            raise UnavailableError(f"{send.url}: has been silent for {send.request.silence_max_s:g} s") from None
        except OSError as error:
            raise UnavailableError(str(Failed(send.url, error))) from error
