"""Sends the refills in one batch with the key that has missed, in the place of that read's first request.

The batch goes to the node that the read has chosen, and only once. It uses none of the read's retries, and its failure
changes neither the routing nor the circuit breakers.

    the batch                                      the read                        later batches
    has a value or a miss for the caller's key     takes that as its response      go on
    has an error for that key                      sends its own request           go on
    fails, or is silent for the delay of a hedge   sends its own request           wait for a pause that grows
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from urllib.parse import quote

from zephyr.client._near.copies import Reading
from zephyr.client._near.readings import of_refills
from zephyr.client._routing.hedging import Latency
from zephyr.client.failover import Failed, Hedge, Send, Steps
from zephyr.client.messages import CHECKSUM_HEADER, KeyRead, Request, Response

PAUSE_FIRST_S, PAUSE_MAX_S = 1.0, 60.0
"""Behind a proxy that forbids batches, a client soon tries only one in each of the longest pauses."""
_SEVERAL_KEYS = KeyRead(None, None)

log = logging.getLogger(__name__.partition("._near")[0])


def replacing_first_request(steps: Steps[Response], replace: Callable[[Send], Steps[object]]) -> Steps[Response]:
    """Take the steps of a read, but let `replace` provide the result of its first request."""
    outcome, is_replaced = None, False
    try:
        while True:
            step = steps.send(outcome)
            if not is_replaced and isinstance(step, Send) and step.request.read is not None:
                is_replaced = True
                outcome = yield from replace(step)
            else:
                outcome = yield step
    except StopIteration as stop:
        response: Response = stop.value
        return response
    finally:
        steps.close()


class Batches:
    """Knows how long a batch may take, and when the next is worth trying. Threads share it without a lock."""

    def __init__(self, monotonic_s: Callable[[], float]) -> None:
        self.paused_until_s = -inf
        self._pause_s = PAUSE_FIRST_S
        self._monotonic_s = monotonic_s
        self._latency = Latency()

    def send(self, alone: Send, keys: Sequence[bytes]) -> Steps[tuple[Response | None, Sequence[Reading | None]]]:
        """Return the response for the first key, which `alone` would read, and what to keep of each of the others."""
        began_s = self._monotonic_s()
        hedge = Hedge(self._latency.silence_s(alone.request.timeout_s), partial(_give_up, alone))
        outcome = yield Send(alone.url, alone.address, _batch(alone.request, keys), hedge)
        own, readings = of_refills(outcome) if isinstance(outcome, Response) else (None, [])
        if 1 + len(readings) != len(keys):
            log.debug("a batch of refills has failed, so the next one waits for %g s", self._pause_s)
            self.paused_until_s = self._monotonic_s() + self._pause_s
            self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
            return None, [None] * (len(keys) - 1)
        self._latency.add(self._monotonic_s() - began_s)
        self._pause_s = PAUSE_FIRST_S
        # The debug log says why a fill has missed, and a row does not tell.
        lacks_cause = own is not None and own.status == 404 and log.isEnabledFor(logging.DEBUG)
        return None if lacks_cause else own, readings

    def send_alone(self, alone: Send) -> Steps[object]:
        """Send the read's own request after all. Its latency counts, or batches to a distant node would never work."""
        began_s = self._monotonic_s()
        outcome = yield alone
        if isinstance(outcome, Response):
            self._latency.add(self._monotonic_s() - began_s)
        return outcome


def _batch(read: Request, keys: Sequence[bytes]) -> Request:
    """Return a batch with the credentials, the database and the deadline of a read."""
    names = [quote(key, safe="") for key in keys]
    operations = ",".join([f'{{"op":"get","key":"{name}"}}' for name in names])
    _, separator, query = read.target.partition("?")
    headers = {**read.headers, "Content-Type": "application/json"}
    del headers[CHECKSUM_HEADER]
    body = f"[{operations}]".encode()
    return Request("POST", f"/batch{separator}{query}", body, headers, read.timeout_s, read=_SEVERAL_KEYS)


def _give_up(send: Send) -> Steps[Failed]:
    """Win the race at once, so that the client abandons the batch."""
    yield from ()
    return Failed(send.url, TimeoutError(), was_sent=True)
