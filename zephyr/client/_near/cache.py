"""The near cache of both clients: copies of values in this process, and the stream that keeps them fresh.

`copies` says when a copy may be served. No thread reads the stream: a caller drains it, without waiting, before
it takes a copy. So threads, greenlets and event loops share one logic. Only connecting takes a thread, and nobody waits
for it.

No copy outlives its stream. Only a call opens the next one.

    the stream ends because                                                    the next one is due
    the node has closed it, it is old, or too much of it is unread             at once
    the prefixes, the cluster or the process have changed, or after `close`    at once
    it is silent, late, malformed or short-lived, or a clock has jumped        after a pause that grows

The first row is a *renewal*. After it, as after a change, the next miss reads the dropped keys again: see `refills`.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
import time
from _thread import RLock
from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, NamedTuple, Protocol, TypeVar

from zephyr.client._interruptions import raise_unless_repeated
from zephyr.client._io.http import Watch
from zephyr.client._io.race import AbandonedError, Leash
from zephyr.client._near.batches import Batches, replacing_first_request
from zephyr.client._near.copies import CLOCK_JUMP_S, CLOCK_RATE, Copies, Copy, Reading
from zephyr.client._near.events import Event
from zephyr.client._near.process import COMPUTATIONS, register
from zephyr.client._near.readings import of_batch, of_key
from zephyr.client._near.refills import Refills
from zephyr.client._near.results import MAKER_BYTES, Decoder, maker_of
from zephyr.client._near.retries import Retries
from zephyr.client._near.stream import NoStreamError, covering
from zephyr.client.failover import Send, Steps
from zephyr.client.messages import Response
from zephyr.system.clock import monotonic_s

DRAIN_EVERY_S = 0.002
SILENCE_S = 2.0
"""A stream has failed if its latest event was sent this long ago."""
SHORT_LIFE_S = 0.5
"""A stream that ends sooner has failed."""
STEADY_S = 5.0
"""A stream has worked once its events cover this time."""
LIFE_MAX_S = 180.0
"""Nodes end a stream sooner by default. With its age, more of the lease is lost to `CLOCK_RATE`."""
OPEN_MAX_S = 60.0
"""An attempt to open a stream is given up after this time, because a DNS lookup has no timeout."""

log = logging.getLogger(__name__.partition("._near")[0])
_computations = COMPUTATIONS.get
"""Bound once, because Python would bind the method of an imported object at each hit."""

Step = TypeVar("Step")


class Source(Protocol):
    """An open stream: see `zephyr.client._near.stream.Stream`."""

    asked_s: float

    def read(self) -> list[Event]:
        """Return the events that have arrived."""

    def close(self) -> object:
        """Close the connection."""


def _in_thread(work: Callable[[], None]) -> None:
    if sys.is_finalizing():  # Before Python 3.12, `start` would wait for ever.
        return
    with contextlib.suppress(RuntimeError):  # No thread can start, as while the interpreter exits.
        threading.Thread(target=work, name="zephyr-near", daemon=True).start()


class System(NamedTuple):
    """What tests replace."""

    monotonic_s: Callable[[], float] = monotonic_s
    unix_s: Callable[[], float] = time.time
    begin: Callable[[Callable[[], None]], None] = _in_thread

    def clock_gap_s(self) -> float:
        """Return how far the wall clock is ahead. That grows while a machine sleeps and its monotonic clock stops."""
        return self.unix_s() - self.monotonic_s()


class _Followed:
    """An open stream with its copies."""

    def __init__(self, source: Source, copies: Copies, clock_gap_s: float) -> None:
        self.source, self.copies, self.clock_gap_s = source, copies, clock_gap_s
        self.is_being_read = False
        """It stays set if an exception, such as a signal handler's, has made the reader lose events."""


class NearCache:
    """The copies of one client. A hit takes no lock, and nothing waits or logs while it holds the lock."""

    def __init__(
        self,
        dial: Callable[[Sequence[bytes], Watch], tuple[Source, list[Event]]],
        prefixes: Sequence[bytes],
        bytes_max: int,
        system: System = System(),  # noqa: B008  # it is immutable
    ) -> None:
        """`prefixes` are those of `get`, `get_many` and `get_or_set`."""
        self._dial, self._bytes_max, self._system = dial, bytes_max, system
        self._monotonic_s, self._unix_s = system.monotonic_s, system.unix_s
        self._key_prefixes = self._prefixes = covering(prefixes)
        self._followed: _Followed | None = None
        self._attempt: Leash | None = None
        self._retries = Retries()
        self._refills = Refills(bytes_max)
        self._batches = Batches(system.monotonic_s)
        self._open_at_s = self._drain_at_s = self._drain_at_unix_s = -inf
        self._locks = {os.getpid(): RLock()}
        """Unlike `threading.RLock`, this one is the same before and after gevent's patch."""
        register(self)

    def follow(self, prefix: bytes) -> None:
        """Keep copies under one more prefix, for a cached function. That takes a new stream."""
        with self._lock():
            if not prefix.startswith(self._prefixes):
                self._prefixes = covering([*self._prefixes, prefix])
                if self._followed or self._attempt:
                    self._end()

    def close(self) -> None:
        """End the stream. The next call opens another."""
        with self._lock():
            self._end()
            self._refills.clear()

    # --- taking copies ------------------------------------------------------------------------------

    def find_key(self, key: object, stale_s: float = 0.0, prefix: bytes | None = None) -> Copy | None:
        """Return a copy that may be served now, and has more than `stale_s` of its TTL left.

        The key must begin with `prefix`, which is that of a cached function, or else with one of the client's.
        Like that TTL, `stale_s` must be scaled by `CLOCK_RATE`, or its margin would be taken from the fresh time.
        """
        if type(key) is not bytes:
            if not isinstance(key, str):
                return None
            try:
                key = key.encode()  # This is quicker without an argument.
            except UnicodeEncodeError:
                key = str(key).encode(errors="surrogateescape")
        if not key.startswith(self._key_prefixes if prefix is None else prefix):
            return None
        monotonic_s, unix_s = self._monotonic_s, self._unix_s  # Python is slow to call an attribute that is no method.
        now_s = monotonic_s()
        if now_s >= self._drain_at_s or unix_s() >= self._drain_at_unix_s:
            self._drain()
        followed, computations = self._followed, _computations()
        if followed is None or (computations and any(item.is_running for item in computations)):
            return None
        return followed.copies.find(key, now_s, stale_s)

    def find_result(self, key: object, decoder: Decoder) -> Callable[[], Any] | None:
        """Return what makes the result of `get_or_set`, if a copy may be served."""
        copy = self.find_key(key, decoder.aged_below_s * CLOCK_RATE)
        return None if copy is None else self.maker(copy, decoder, False)

    def maker(self, copy: Copy, decoder: Decoder, is_shared: bool) -> Callable[[], Any] | None:  # noqa: FBT001
        """Return what makes a caller's result from a copy. None for a miss, or for a value that cannot be read."""
        reader = decoder if is_shared else decoder.serializer
        last_reader, make = copy.decoded
        if last_reader is reader:
            return make
        if copy.body is None:
            return None
        prepare = partial(maker_of, copy.body, copy.content_type, decoder, is_shared=is_shared)
        try:
            make, size_bytes = prepare()
        except Exception as error:  # noqa: BLE001  # each serializer has its own, and the fill reports it
            raise_unless_repeated(error, prepare)
            return None
        with self._lock():
            if (followed := self._followed) is None:
                return make
            if followed.copies.try_grow(copy, size_bytes):
                copy.decoded = reader, make
            elif followed.copies.try_grow(copy, MAKER_BYTES):  # Measuring it at each hit would cost more than decoding.
                copy.decoded = reader, partial(decoder.decode, copy.body, copy.content_type)
        return make

    # --- keeping and dropping copies ----------------------------------------------------------------

    def reading(self, key: bytes, steps: Steps[Response]) -> Steps[Response]:
        """Run the read of a key, with the refills that wait. Keep each result unless its key changes meanwhile."""
        if not key.startswith(self._prefixes):
            return steps
        if self._refills.size_bytes:
            steps = replacing_first_request(steps, partial(self._refilling, key))
        return self._keeping([key], steps, of_key)

    def reading_batch(self, keys: list[bytes], steps: Generator[Step, Any, Response]) -> Generator[Step, Any, Response]:
        """Like `reading`, for a batch of the application. It takes no refills along."""
        return self._keeping(keys, steps, of_batch)

    def _keeping(
        self,
        keys: list[bytes],
        steps: Generator[Step, Any, Response],
        readings_of: Callable[[Response], list[Reading | None]],
    ) -> Generator[Step, Any, Response]:
        with self._lock():
            followed, now_s = self._followed, self._monotonic_s()
            places = [
                followed.copies.reserve(key, now_s) if followed and key.startswith(self._prefixes) else None
                for key in keys
            ]
        if followed is None or not any(places):
            return (yield from steps)
        readings: Sequence[Reading | None] = [None] * len(keys)
        try:
            response = yield from steps
            if len(found := readings_of(response)) == len(keys):
                readings = found
            return response
        finally:
            self._fill(followed.copies, places, readings)

    def _refilling(self, key: bytes, alone: Send) -> Steps[object]:
        """Return the result of a key's request, or what a batch with the refills has found in its place."""
        with self._lock():
            followed, now_s = self._followed, self._monotonic_s()
            is_due = now_s >= self._batches.paused_until_s
            places = followed.copies.reserve_refills(now_s) if followed and is_due else []
        if followed is None or not places:
            return (yield alone)
        readings: Sequence[Reading | None] = [None] * len(places)
        try:
            response, readings = yield from self._batches.send(alone, [key, *[place.key for place in places]])
        finally:
            self._fill(followed.copies, places, readings)
        return response if response is not None else (yield from self._batches.send_alone(alone))

    def _fill(self, copies: Copies, places: Sequence[Copy | None], readings: Sequence[Reading | None]) -> None:
        with self._lock():
            for place, reading in zip(places, readings, strict=True):
                if place is not None:
                    copies.fill(place, reading)

    def forget(self, keys: Iterable[bytes] | None) -> None:
        """Drop some copies or all, with the reads that are under way."""
        with self._lock():
            if (followed := self._followed) is None:
                return
            if keys is None:
                followed.copies.clear()
            for key in keys or ():
                followed.copies.outdate(key)

    # --- the stream ---------------------------------------------------------------------------------

    def _drain(self) -> None:
        attempt = None
        with self._lock():
            unix_s, now_s = self._unix_s(), self._monotonic_s()
            if (followed := self._followed) is not None:
                self._catch_up(followed, unix_s, now_s)
            if self._followed is None and now_s >= self._open_at_s:
                self._end(OPEN_MAX_S)
                attempt = self._attempt = Leash()
            self._drain_at_s, self._drain_at_unix_s = now_s + DRAIN_EVERY_S, unix_s + DRAIN_EVERY_S
        if self._retries.news:
            self._report()
        if attempt is not None:
            self._system.begin(partial(self._open, attempt))

    def _catch_up(self, followed: _Followed, unix_s: float, now_s: float) -> None:
        """Apply the events that have arrived, or end the stream."""
        copies = followed.copies
        if followed.is_being_read:
            self._end()
            return
        if now_s >= copies.asked_s + LIFE_MAX_S:
            self._renew(copies, now_s)
            return
        followed.is_being_read = True
        try:
            events = followed.source.read()
        except (EOFError, OSError):
            if now_s < copies.asked_s + SHORT_LIFE_S:
                self._end(self._retries.note_failure("the stream ends at once"))
            else:
                self._renew(copies, now_s)
            return
        except ValueError as error:
            self._end(self._retries.note_failure(str(error)))
            return
        for event in events:
            copies.apply(event)
        followed.is_being_read = False
        if events and copies.sent_s >= copies.asked_s + STEADY_S:
            self._retries.note_success()
        if fault := self._fault(followed, unix_s, now_s):
            self._end(self._retries.note_failure(fault))

    def _fault(self, followed: _Followed, unix_s: float, now_s: float) -> str:
        """Return why a stream cannot be trusted, or an empty string.

        The clocks are read again before they are blamed, because this thread may have been interrupted.
        """
        sent_s, gap_s = followed.copies.sent_s, followed.clock_gap_s
        if abs(unix_s - now_s - gap_s) > CLOCK_JUMP_S and abs(self._system.clock_gap_s() - gap_s) > CLOCK_JUMP_S:
            return "the wall clock has jumped"
        if sent_s > now_s + CLOCK_JUMP_S and sent_s > self._monotonic_s() + CLOCK_JUMP_S:
            return "an event is dated in the future"
        return "the stream is silent or late, as when its node hangs" if now_s > sent_s + SILENCE_S else ""

    def _open(self, attempt: Leash) -> None:
        gap_s = self._system.clock_gap_s()
        try:
            source, events = self._dial(self._prefixes, attempt)
        except AbandonedError:
            return
        except NoStreamError as error:
            with self._lock():
                if attempt is self._attempt:
                    self._end(self._retries.note_failure(str(error), is_lasting=error.is_lasting))
            self._report()
            return
        copies = Copies(source.asked_s, self._bytes_max, self._refills)
        for event in events:
            copies.apply(event)
        with self._lock():
            if attempt is self._attempt:
                self._followed, self._attempt = _Followed(source, copies, gap_s), None
            else:
                source.close()

    def _renew(self, copies: Copies, now_s: float) -> None:
        copies.remember_all(now_s)
        self._end()

    def _end(self, pause_s: float = 0) -> None:
        """Give up the stream with its copies, or the attempt to open one."""
        followed, attempt = self._followed, self._attempt
        self._followed = self._attempt = None
        self._open_at_s = self._monotonic_s() + pause_s if pause_s else -inf
        self._drain_at_s = -inf
        if attempt is not None:
            attempt.is_cut = True
        if followed is not None:
            followed.copies.clear()
            followed.source.close()

    def _report(self) -> None:
        with self._lock():
            news, self._retries.news = self._retries.news, []
        for level, message in news:
            log.log(level, "%s", message)

    def _lock(self) -> RLock:
        """Return the lock of this process. A fork may inherit one that is held, and gets its own stream.

        An interpreter that exits counts as a new process, because it freezes a daemon thread that holds the lock.
        """
        pid = 0 if sys.is_finalizing() else os.getpid()
        lock = self._locks.get(pid) or self._locks.setdefault(pid, RLock())
        if len(self._locks) > 1:
            with lock:
                self._end()
                self._refills.clear()
                self._locks = {pid: lock}
        return lock
