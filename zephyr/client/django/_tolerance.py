"""The option `ignore_exceptions` of the Django backend: an outage, or a value that is too large, is only a miss.

Reads go through the circuit breaker of cached functions. Writes never do: a deletion that was not even tried would
leave an old value behind, although the cluster may be back. Errors of the setup, such as a wrong token, are raised.
"""

from __future__ import annotations

import logging
import math
import weakref
from collections.abc import Callable

from zephyr.client.blocking import Client
from zephyr.client.django._values import TOO_LARGE
from zephyr.client.errors import OutcomeUnknownError, RejectedError, UnavailableError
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
        self._outages = client._outages  # noqa: SLF001

    def bypasses(self, name: bytes) -> bool:
        """Return whether the circuit breaker is open for a key."""
        self._outages.follow_redirect()
        outage = self._outages.of_reads
        return outage.covers(name) and self._client._run(outage.still_covers(name))  # noqa: SLF001

    def read(self, name: bytes, call: Callable[[], Result], substitute: Result) -> Result:
        """Read, unless the breaker is open. Only its probes close it, since a hit may be only a near copy."""
        if self.bypasses(name):
            return substitute
        since_s = monotonic_s()
        try:
            return call()
        except UnavailableError as error:
            self._warn(_OUTAGE, error)
            self._client._run(self._outages.of_reads.open_if_slow(name, monotonic_s() - since_s))  # noqa: SLF001
        return substitute

    def attempt(self, call: Callable[[], Result], substitute: Result) -> Result:
        """Make a call whatever the breaker says."""
        try:
            return call()
        except (UnavailableError, OutcomeUnknownError) as error:
            self._warn(_OUTAGE, error)
        except RejectedError as error:
            if error.status not in TOO_LARGE:
                raise
            self._warn(_NO_ROOM, error)
        return substitute

    def _warn(self, message: str, error: Exception) -> None:
        quiet_until_s, now_s = _quiet_until_s.setdefault(self._client, {}), monotonic_s()
        if now_s >= quiet_until_s.get(message, -math.inf):
            quiet_until_s[message] = now_s + WARNING_GAP_S
            log.warning(message, str(error))
