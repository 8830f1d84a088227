"""A circuit breaker: cached functions bypass an unresponsive cluster, instead of each waiting for a timeout.

One request that fails slowly opens the breaker, which begins an outage. Its caller and all later ones then compute
without the cluster. The client probes in the background, instead of letting trial calls through. A response for any key
closes the breaker. Only the key that failed remains bypassed until it is served too, because its owners may be the only
nodes that are down.

A prober ends with its event loop, and a fork inherits none. A call that finds the breaker open then starts another, and
gives it a moment, because that call's own loop may close at once too.

Reads and writes have separate breakers. While only writes fail, hits are still served. A write that was abandoned at
one silent node opens neither, because another node has answered.
"""

from __future__ import annotations

import logging
import os
import weakref
from typing import Any

from zephyr.client._forks import copy_at_fork
from zephyr.client._routing.hedging import LookBudget
from zephyr.client._routing.write_watch import AbandonedWriteError
from zephyr.client.errors import ClientError, OutcomeUnknownError, RejectedError, UnavailableError
from zephyr.client.failover import Background, Pause, Steps
from zephyr.client.messages import MARKER_TYPE, ORDER_CODING, Entry, Miss, Response, is_miss, order_in
from zephyr.client.operations import Key, Operations, checked, conditions, entry_of
from zephyr.system.clock import monotonic_s

SLOW_SHARE = 0.02
"""A failure within this share of the timeout, such as a refused connection, is cheap enough for each call."""
PROBE_PAUSE_S = 0.5
IDLE_MAX_S = 60.0
"""Probing ends after this time without a call."""
PROBED_KEYS_MAX = 8
PROBE_KEY = b"zephyr-probe:"
REVIVAL_POLLS = 10
"""A call looks so often whether a new prober has closed the breaker, within `SLOW_SHARE` of the timeout."""
_NO_VERSION = conditions(f'"{"0" * 32}"')
"""A condition that never holds, so that a probe takes the write path but changes nothing."""
OTHER_ORDER_TYPE = "the result of a call in another order"
"""Takes the place of a content type. It is never sent."""

log = logging.getLogger(__name__.partition("._")[0])


class Outage:
    """The circuit breaker for reads or for writes. Each open state expires, unless a prober renews it."""

    def __init__(self, operations: Operations, *, of_writes: bool) -> None:
        self._operations = operations
        self._method, self._headers = ("DELETE", _NO_VERSION) if of_writes else ("HEAD", {})
        self._until_s = self._called_at_s = 0.0
        self._probed_until_s: dict[Key, float] = {}
        self._probers: dict[Key, tuple[int, weakref.ref[Any]]] = {}
        """The process and the steps of each key's prober. Whoever ran those steps closes or drops them."""
        self._revive_at_s = 0.0
        self._is_logged = False
        copy_at_fork(self, "_probed_until_s")

    @property
    def is_open(self) -> bool:
        """Whether it covers all keys. Asking does not keep its probers going."""
        return self._until_s > 0 and monotonic_s() < self._until_s

    def covers(self, key: Key) -> bool:
        """Return whether a call for this key should bypass the cluster."""
        self._called_at_s = now_s = monotonic_s()
        return now_s < self._until_s or now_s < self._probed_until_s.get(key, 0)

    def still_covers(self, key: Key) -> Steps[bool]:
        """Replace the probers that were lost, and then answer like `covers`."""
        lost = [other for other in self._probed_keys() if not self._has_prober(other)]
        if lost and (now_s := monotonic_s()) >= self._revive_at_s:
            self._revive_at_s = now_s + PROBE_PAUSE_S
            for other in lost:
                yield self._new_prober(other)
            for _ in range(REVIVAL_POLLS):
                if self.covers(key):
                    yield Pause(self._operations.timeout_s * SLOW_SHARE / REVIVAL_POLLS)
        return self.covers(key)

    def failed(self, key: Key, error: ClientError, took_s: float) -> Steps[None]:
        """Note a request that got no usable response."""
        is_slow = took_s >= self._operations.timeout_s * SLOW_SHARE
        if not self._is_logged and (is_slow or not isinstance(error, OutcomeUnknownError)):
            self._is_logged = True
            log.warning("the cache is unavailable, so functions run uncached: %r", str(error))
        yield from self.open_if_slow(key, took_s)

    def open_if_slow(self, key: Key, took_s: float) -> Steps[None]:
        """Like `failed`, for a caller that has its own warning."""
        if took_s >= self._operations.timeout_s * SLOW_SHARE:
            self._until_s, self._called_at_s = self._deadline_s(), monotonic_s()  # A long call was no idle time.
            probed = self._probed_keys()
            if key not in probed and len(probed) < PROBED_KEYS_MAX:
                self._probed_until_s[key] = self._until_s
                yield self._new_prober(key)

    def answered(self) -> None:
        """Note a response."""
        self._until_s = 0.0
        if self._is_logged:
            self._is_logged = False
            log.info("the cache is available again")

    def forget(self) -> None:
        """End the outage and its probing."""
        self._until_s, self._probed_until_s = 0.0, {}

    def _probed_keys(self) -> list[Key]:
        now_s = monotonic_s()
        return [key for key, until_s in self._probed_until_s.copy().items() if now_s < until_s]

    def _has_prober(self, key: Key) -> bool:
        process, reference = self._probers.get(key, (0, None))
        return process == os.getpid() and reference is not None and getattr(reference(), "gi_frame", None) is not None

    def _new_prober(self, key: Key) -> Background:
        steps, probed = self._probe(key), self._probed_keys()
        kept = {other: prober for other, prober in self._probers.items() if other in probed}
        self._probers = {**kept, key: (os.getpid(), weakref.ref(steps))}
        return Background(steps)

    def _probe(self, key: Key) -> Steps[None]:
        """Only a round that has ended renews the outage, or probers that never get that far would keep it for ever."""
        probed_until_s = self._probed_until_s
        while probed_until_s is self._probed_until_s and monotonic_s() < self._called_at_s + IDLE_MAX_S:
            if self._until_s and (yield from self._is_served(PROBE_KEY + os.urandom(8).hex().encode())):
                self.answered()
            if not self._until_s and (yield from self._is_served(key)):
                break
            probed_until_s[key] = self._deadline_s()
            if self._until_s:
                self._until_s = self._deadline_s()
            yield Pause(PROBE_PAUSE_S)
        probed_until_s.pop(key, None)
        if not probed_until_s:  # No outage may be left without a prober.
            self._until_s = 0.0

    def _is_served(self, key: Key) -> Steps[bool]:
        """Probe one key. The connection is not kept, because the client may have been closed meanwhile."""
        give_up_at_s, headers = monotonic_s() + self._operations.timeout_s, {"Connection": "close", **self._headers}
        try:
            response = yield from self._operations.send_by(give_up_at_s, self._method, key, headers)
        except ClientError:
            return False
        return response.is_from_node and not response.is_transient

    def _deadline_s(self) -> float:
        """Return a time after the next round of probing."""
        return monotonic_s() + 3 * (self._operations.timeout_s + PROBE_PAUSE_S)


class Outages:
    """A client's two circuit breakers: one for reads, and one for writes. Its fills also share the budget of sweeps."""

    def __init__(self, operations: Operations) -> None:
        self.operations = operations
        self.of_reads = Outage(operations, of_writes=False)
        self.of_writes = Outage(operations, of_writes=True)
        self.looks = LookBudget()
        self._nodes = operations.nodes

    def cover(self, key: Key) -> bool:
        """Return whether the reads or the writes of this key bypass the cluster."""
        return self.of_reads.covers(key) or self.of_writes.covers(key)

    def follow_redirect(self) -> None:
        """Reset the breakers if `testing.redirect` has switched to another cluster."""
        if self._nodes is not self.operations.nodes:
            self._nodes = self.operations.nodes
            self.forget()

    def forget(self) -> None:
        """End both outages, and their probing."""
        self.of_reads.forget()
        self.of_writes.forget()


class Requests:
    """Sends the requests of one fill through the circuit breakers.

    Their failures together take at most one timeout. Each method may raise ClientError.
    """

    def __init__(self, outages: Outages, *, opens_breakers: bool = True, order: str = "") -> None:
        """`order` is that of an `OrderedKey`."""
        outages.follow_redirect()
        self._outages, self._opens_breakers, self._order = outages, opens_breakers, order
        self._lost_s = 0.0

    def read(self, key: Key, *, keeps_copy: bool = False) -> Steps[Entry | Miss]:
        """Return what a key holds, even if that is a fill lease. A result for another order has `OTHER_ORDER_TYPE`."""
        response = yield from self._send("GET", key, {}, keeps_copy=keeps_copy)
        found, coding = entry_of(response), response.headers.get("content-encoding")
        if not (coding or self._order) or isinstance(found, Miss) or found.content_type == MARKER_TYPE:
            return found
        return found if order_in(coding) == self._order else found._replace(content_type=OTHER_ORDER_TYPE)

    def put(self, key: Key, body: bytes, content_type: str, ttl_s: float | None, etag: str | None) -> Steps[str]:
        """Replace one version, or without `etag` a missing key. Return the new ETag."""
        headers = {"Content-Type": content_type, **conditions(etag, None if etag else "*")}
        if self._order and content_type != MARKER_TYPE:
            headers["Content-Encoding"] = ORDER_CODING + self._order
        return (yield from self._send("PUT", key, headers, body=body, ttl=ttl_s)).headers.get("etag", "")

    def delete(self, key: Key, etag: str) -> Steps[object]:
        """Delete one version."""
        return self._send("DELETE", key, conditions(etag))

    def count(self, key: Key, ttl_s: float) -> Steps[int]:
        """Add 1 to a counter, and return the sum."""
        return int((yield from self._send("POST", key, {}, ttl=ttl_s, incr=1)).body)

    def _send(self, method: str, key: Key, headers: dict[str, str], **parts: Any) -> Steps[Response]:
        operations = self._outages.operations
        outage = self._outages.of_reads if method == "GET" else self._outages.of_writes
        if (outage.covers(key) and (yield from outage.still_covers(key))) or self._lost_s >= operations.timeout_s:
            raise UnavailableError("the cache is unavailable")
        self._outages.looks.earn()
        since_s = monotonic_s()
        give_up_at_s = since_s + operations.timeout_s - self._lost_s
        try:
            response = yield from operations.send_by(give_up_at_s, method, key, headers, **parts)
            if not is_miss(response):
                checked(response)
        except RejectedError:
            outage.answered()
            raise
        except ClientError as error:
            took_s = monotonic_s() - since_s
            self._lost_s += took_s
            if self._opens_breakers and not isinstance(error, AbandonedWriteError):
                yield from outage.failed(key, error, took_s)
            raise
        outage.answered()
        return response
