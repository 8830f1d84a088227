"""Lets cached functions pass by a cluster that does not respond, so that they do not each wait for a timeout.

The first request that fails slowly begins an outage. Its caller and all later ones then compute without the cluster,
while the client repeats a read of that key in the background. Any response ends the outage.
"""

from __future__ import annotations

import logging

from zephyr.client.errors import ClientError, OutcomeUnknownError, RejectedError, UnavailableError
from zephyr.client.failover import Background, Pause, Steps
from zephyr.client.messages import Entry, Miss, Response
from zephyr.client.operations import Key, Operations, checked, conditions, entry_of, is_miss
from zephyr.system.clock import monotonic_s

SLOW_SHARE = 0.02
"""A failure within this share of the timeout, such as a refused connection, is cheap enough for each call."""
PROBE_PAUSE_S = 0.5
IDLE_MAX_S = 60.0
"""Probing ends after this time without a call."""

log = logging.getLogger(__package__)


class Outage:
    """Whether a client's calls pass by the cluster. That is a deadline, so it ends even where a fork has no prober."""

    def __init__(self, operations: Operations) -> None:
        self.operations = operations
        self._until_s = self._called_at_s = 0.0
        self._is_logged = False

    def is_on(self) -> bool:
        """Tell a call whether to leave the cluster alone."""
        self._called_at_s = monotonic_s()
        return self._called_at_s < self._until_s

    def failed(self, key: Key, error: ClientError, took_s: float) -> Steps[None]:
        """Note a request that got no usable response."""
        if not self._is_logged:
            self._is_logged = True
            log.warning("the cache is unavailable, so functions run uncached: %r", str(error))
        if not self.is_on() and took_s >= self.operations.timeout_s * SLOW_SHARE:
            self._extend()
            yield Background(self._probe(key))

    def answered(self) -> None:
        """Note a response."""
        self._until_s = 0.0
        if self._is_logged:
            self._is_logged = False
            log.info("the cache is available again")

    def forget(self) -> None:
        """End the outage and its probing."""
        self._until_s = 0.0

    def _probe(self, key: Key) -> Steps[None]:
        while self._until_s and monotonic_s() < self._called_at_s + IDLE_MAX_S:
            self._extend()
            give_up_at_s = monotonic_s() + self.operations.timeout_s
            try:  # The connection is not kept, because the client may have been closed meanwhile.
                response = yield from self.operations.send_by(give_up_at_s, "HEAD", key, {"Connection": "close"})
            except ClientError:
                response = None
            if response is not None and response.is_from_node and not response.is_transient:
                self.answered()
            else:
                yield Pause(PROBE_PAUSE_S)
        self.forget()

    def _extend(self) -> None:
        self._until_s = monotonic_s() + 2 * (self.operations.timeout_s + PROBE_PAUSE_S)


class Requests:
    """The requests of one call, whose failures together take one timeout at most. Each raises ClientError."""

    def __init__(self, outage: Outage) -> None:
        self._outage = outage
        self._lost_s: float | None = None
        """The time that a write with an unknown outcome has taken, if there was one."""

    def read(self, key: Key) -> Steps[Entry | Miss]:
        """Return what a key holds, even if that is a marker."""
        return entry_of((yield from self._send("GET", key, {})))

    def put(self, key: Key, body: bytes, content_type: str, ttl_s: float | None, etag: str | None) -> Steps[str]:
        """Replace one version, or without `etag` a missing key. Return the new ETag."""
        headers = {"Content-Type": content_type, **conditions(etag, None if etag else "*")}
        return (yield from self._send("PUT", key, headers, body, ttl_s)).headers.get("etag", "")

    def delete(self, key: Key, etag: str) -> Steps[object]:
        """Delete one version."""
        return self._send("DELETE", key, conditions(etag))

    def _send(
        self, method: str, key: Key, headers: dict[str, str], body: bytes | None = None, ttl_s: float | None = None
    ) -> Steps[Response]:
        outage = self._outage
        if outage.is_on():
            raise UnavailableError("the cache is unavailable")
        since_s = monotonic_s() - (self._lost_s or 0)
        give_up_at_s = since_s + outage.operations.timeout_s
        try:
            response = yield from outage.operations.send_by(give_up_at_s, method, key, headers, body=body, ttl=ttl_s)
            if not is_miss(response):
                checked(response)
        except RejectedError:
            outage.answered()
            raise
        except ClientError as error:
            if isinstance(error, OutcomeUnknownError) and self._lost_s is None:
                self._lost_s = monotonic_s() - since_s  # Perhaps one node has died, and the next read tells more.
                raise
            yield from outage.failed(key, error, monotonic_s() - since_s)
            raise UnavailableError(str(error), error.status) from error
        outage.answered()
        return response
