"""The option `ignore_exceptions` of the Django backend: an outage, or a value that is too large, is only a miss.

A slow failure opens a circuit breaker of `zephyr.client._routing.circuit_breaker`: that of the reads, or that of the
writes.

    open breaker     a read                                            a write
    the reads'       is a miss at once                                 is brief
    the writes'      is brief if no address has answered since         is brief

A *brief* call ends after half a second, unless some address answers (`zephyr.client._routing.health_probe`). Writes
never bypass the cluster without asking: a deletion that was not even tried would leave an old value behind, although
the cluster may be back. Errors of the setup, such as a wrong token, are raised.
"""

from __future__ import annotations

import logging
import math
import weakref
from collections.abc import Callable, Sequence

from zephyr.client._routing.circuit_breaker import PROBE_KEY, SLOW_SHARE, Outage
from zephyr.client._routing.health_probe import one_wait
from zephyr.client.blocking import Client
from zephyr.client.django._errors import OUTAGES
from zephyr.client.django._values import TOO_LARGE
from zephyr.client.errors import ClientError, OutcomeUnknownError, RejectedError, UnavailableError
from zephyr.client.failover import Result
from zephyr.system.clock import monotonic_s

WARNING_GAP_S = 60.0
_OUTAGE = "the cache is unavailable, so reads are misses, and writes and deletions may be lost: %r"
_NO_ROOM = "a value is too large, and is not cached: %r"

log = logging.getLogger(__name__.partition(".django")[0])

_quiet_until_s: weakref.WeakKeyDictionary[Client, dict[str, float]] = weakref.WeakKeyDictionary()
"""For each warning of a client. A backend cannot keep this, because it may serve only one request."""


class Tolerance:
    """Runs the calls of one backend, and returns a substitute for those that fail."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._outages, self._observer = client._outages, client._observer  # noqa: SLF001

    def bypasses(self, name: bytes) -> bool:
        """Return whether the circuit breaker is open for a key."""
        self._outages.follow_redirect()
        outage = self._outages.of_reads
        return outage.covers(name) and self._client._run(outage.still_covers(name))  # noqa: SLF001

    def read(self, operation: str, names: Sequence[bytes], call: Callable[[], Result], substitute: Result) -> Result:
        """Read, unless the breaker is open. Only its probes close it, since a hit may be only a near copy.

        A substitute counts as a miss of each name, unless `operation` is empty.
        """
        is_bypassed = self.bypasses(names[0])
        if not is_bypassed:
            since_s, outages = monotonic_s(), self._outages
            try:
                if not (outages.of_writes.is_open and outages.operations.nodes.health_probe.is_unanswered):
                    return call()
                with one_wait(is_brief=True):
                    return call()
            except UnavailableError as error:
                self._warn(_OUTAGE, error)
                self._open_if_slow(outages.of_reads, names[0], since_s)
        self.count_misses(operation, names, is_reported=not is_bypassed)
        return substitute

    def count_misses(self, operation: str, names: Sequence[bytes], *, is_reported: bool = False) -> None:
        """Count the keys for which the caller gets a miss instead of the cluster's answer."""
        if operation:
            self._observer.count_misses(operation, names, is_reported=is_reported)

    def count_errors(self, count: int = 1) -> None:
        """Count writes that the caller takes for done, and that were not."""
        self._observer.own.errors += count

    def insist(self, call: Callable[[], Result]) -> Result:
        """Make a call that writes, whatever the breakers say. Raises ClientError."""
        self._outages.follow_redirect()
        since_s = monotonic_s()
        try:
            with one_wait(is_brief=self._outages.cover(PROBE_KEY)):
                return call()
        except OUTAGES as error:
            if not self._is_abandoned(error, since_s):
                self._open_if_slow(self._outages.of_writes, PROBE_KEY, since_s)
            raise

    def attempt(self, call: Callable[[], Result], substitute: Result, writes: int) -> Result:
        """Like `insist`, but return a substitute for a failure, which counts as an error of so many writes."""
        try:
            return self.insist(call)
        except OUTAGES as error:
            self._warn(_OUTAGE, error)
        except RejectedError as error:
            if error.status not in TOO_LARGE:
                raise
            self._warn(_NO_ROOM, error)
        self.count_errors(writes)
        return substitute

    def _is_abandoned(self, error: ClientError, since_s: float) -> bool:
        """Tell whether a write has timed out at one node only, while another has answered."""
        operations = self._outages.operations
        if not isinstance(error, OutcomeUnknownError) or error.status is not None:
            return False
        has_waited_once = monotonic_s() < since_s + 2 * operations.timeout_s
        return has_waited_once and operations.nodes.health_probe.heard_s() > since_s + operations.timeout_s * SLOW_SHARE

    def _open_if_slow(self, outage: Outage, name: bytes, since_s: float) -> None:
        self._client._run(outage.open_if_slow(name, monotonic_s() - since_s))  # noqa: SLF001

    def _warn(self, message: str, error: Exception) -> None:
        quiet_until_s, now_s = _quiet_until_s.setdefault(self._client, {}), monotonic_s()
        if now_s >= quiet_until_s.get(message, -math.inf):
            quiet_until_s[message] = now_s + WARNING_GAP_S
            log.warning(message, str(error))
