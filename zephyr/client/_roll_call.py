"""Ends a request early while no address answers (docs/internals/decisions/client.md#the-cost-of-an-outage).

Waiting for each address in each round would take minutes. So when the client has heard nothing for a while, it begins
a *roll call*: it probes all addresses at once, each on a new connection, and repeats that while a request waits. Any
response ends the roll call, whatever its status, and whichever request it belongs to.

    the last attempt     the roll call                                      the request
    has not timed out    in any state                                       goes on
    has timed out        has ended, or has room for another attempt         goes on
    has timed out        has less time left than an attempt may take        waits for it
    has timed out        has had no response for twice the timeout          ends, once it has waited as long itself

No attempt is ever interrupted, so a slow transfer goes on, and the usual rules tell what has become of a write.
"""

from __future__ import annotations

import math
from functools import partial

from zephyr.client._addresses import Address, AddressTable, Host
from zephyr.client.failover import (
    PROBE,
    Attempts,
    Background,
    Failed,
    Hedge,
    Overtaken,
    Pause,
    Probe,
    Resolve,
    Send,
    Steps,
)
from zephyr.client.messages import Response
from zephyr.system.clock import monotonic_s

SILENCE_TIMEOUTS = 2
FIRST_WAVE_SHARE = 0.1
"""A request that has heard nothing for this share of its timeout begins a roll call. Otherwise its timeout does."""
REQUESTS_PER_EARLY_PROBE = 100
"""After a slow response, roll calls wait for a timeout for a while. Slow nodes would otherwise get many probes."""
PROBES_PER_TIMEOUT = 8
"""The rate of probes, although each address gets one per timeout. A proxy may lead each to another node."""
TRANSFER_TIMEOUTS = 1.5
"""An attempt that has lasted longer has moved data, so the request's silence begins anew."""
REST_TIMEOUTS = 6
"""A request sends no probes for so long, once an address that left it waiting has answered one. That may be a proxy
with a hung node, and further probes could take each good turn of its round robin."""
POLL_S = 0.05


class _Wait:
    """The state of one request."""

    is_watched = has_timed_out = is_over = False
    rests_until_s = -math.inf

    def __init__(self, timeout_s: float, since_s: float) -> None:
        self.timeout_s = timeout_s
        self.since_s = since_s
        self.sends: list[Send] = []


class RollCall:
    """The probes of one client. Each waiting request drives them, so a fork or a closed event loop stops nothing."""

    def __init__(self, table: AddressTable) -> None:
        self._table = table
        self._began_s = self._wave_s = self._answered_s = -math.inf
        self._requests_until_early = 0

    def bound(self, steps: Steps[Response], attempts: Attempts) -> Steps[Response]:
        """Take the steps of a request, until they end or all addresses are silent. Raises ClientError."""
        wait = _Wait(attempts.request.timeout_s, step_s := monotonic_s())
        self._requests_until_early -= 1
        result = timed_out = None
        try:
            while True:
                step = steps.send(result)
                if timed_out is not None:
                    if (yield from self._stays_silent(wait, step_s)):
                        return attempts.give_up(timed_out)
                    step_s = monotonic_s()
                result = yield self._watched(step, wait) if isinstance(step, Send) else step
                timed_out = result if isinstance(result, Failed) and result.is_timeout else None
        except StopIteration as stop:
            if wait.is_watched and monotonic_s() >= wait.since_s + wait.timeout_s * FIRST_WAVE_SHARE:
                self._put_off_early_calls()
            response: Response = stop.value
            return response
        finally:
            wait.is_over = True
            steps.close()

    def _watched(self, send: Send, wait: _Wait) -> Send:
        wait.sends.append(send)
        after_s = wait.timeout_s * FIRST_WAVE_SHARE if send.hedge is None else send.hedge.after_s
        return Send(send.url, send.address, send.request, Hedge(after_s, partial(self._beside, send.hedge, wait)))

    def _beside(self, hedge: Hedge | None, wait: _Wait) -> Steps[Overtaken | Failed | None]:
        if self._may_call(wait):
            yield from self._watch(wait)
        if hedge is not None:
            return (yield from hedge.steps())
        while True:  # An end would tell `AsyncClient` that a write's node was left.
            yield Pause(POLL_S)

    def _stays_silent(self, wait: _Wait, step_s: float) -> Steps[bool]:
        """Decide after an attempt that began at `step_s`, and has timed out."""
        wait.has_timed_out = True
        if monotonic_s() - step_s > TRANSFER_TIMEOUTS * wait.timeout_s:
            wait.since_s = monotonic_s()
        yield from self._watch(wait)
        while self._is_open(wait):
            left_s = max(wait.since_s, self._began_s) + SILENCE_TIMEOUTS * wait.timeout_s - monotonic_s()
            if left_s > wait.timeout_s:
                break
            if left_s <= 0:
                return True
            yield Pause(POLL_S)
        return False

    # --- probes -------------------------------------------------------------------------------------

    def _watch(self, wait: _Wait) -> Steps[None]:
        if not wait.is_watched:
            wait.is_watched = True
            yield Background(self._call(wait))

    def _call(self, wait: _Wait) -> Steps[None]:
        while not wait.is_over:
            if self._is_wave_due(wait):
                yield from self._wave(wait)
            yield Pause(POLL_S)

    def _is_wave_due(self, wait: _Wait) -> bool:
        if (now_s := monotonic_s()) < wait.rests_until_s:
            return False
        if now_s < max(wait.since_s, self._heard_s()) + wait.timeout_s * FIRST_WAVE_SHARE or not self._may_call(wait):
            return False
        share = min(1, self._size() / PROBES_PER_TIMEOUT) if wait.has_timed_out else 1
        return now_s >= self._wave_s + wait.timeout_s * share

    def _wave(self, wait: _Wait) -> Steps[None]:
        if not self._is_open(wait):
            self._began_s = monotonic_s()
        self._wave_s = monotonic_s()
        self._put_off_early_calls()
        for host, addresses in self._table.view().order.items():
            for address in addresses:
                yield self._probe(host, address.ip, wait)
            if not host.is_literal:  # The name may be new, or have moved.
                yield Background(self._probe_new_addresses(host, addresses, wait))

    def _put_off_early_calls(self) -> None:
        self._requests_until_early = REQUESTS_PER_EARLY_PROBE * self._size()

    def _probe_new_addresses(self, host: Host, known: tuple[Address, ...], wait: _Wait) -> Steps[None]:
        found = yield Resolve(host.url, SILENCE_TIMEOUTS * wait.timeout_s, partial(self._table.learn, host))
        for ip in () if isinstance(found, Failed) else set(found) - {address.ip for address in known}:
            yield self._probe(host, ip, wait)

    def _probe(self, host: Host, ip: str, wait: _Wait) -> Probe:
        request = PROBE._replace(timeout_s=SILENCE_TIMEOUTS * wait.timeout_s)
        probe = Send(host.url, ip, request, needs_new_connection=True)
        return Probe(probe, partial(self._note, probe, wait))

    def _note(self, probe: Send, wait: _Wait, result: object) -> None:
        if not isinstance(result, Failed):  # A probe that could not be sent proves no silence either.
            self._answered_s = monotonic_s()
            if any((send.url, send.address) == (probe.url, probe.address) for send in wait.sends):
                wait.rests_until_s = self._answered_s + REST_TIMEOUTS * wait.timeout_s

    # --- what is known ------------------------------------------------------------------------------

    def _may_call(self, wait: _Wait) -> bool:
        if wait.has_timed_out or (heard_s := self._heard_s()) < self._began_s:
            return True
        return heard_s <= wait.since_s and self._requests_until_early <= 0

    def _is_open(self, wait: _Wait) -> bool:
        """Return whether a roll call has had no response so far, and still has probes under way."""
        return self._heard_s() < self._began_s and monotonic_s() < self._wave_s + SILENCE_TIMEOUTS * wait.timeout_s

    def _heard_s(self) -> float:
        return max([self._answered_s, *(address.heard_s for address in self._table.view().addresses)])

    def _size(self) -> int:
        return sum(len(addresses) or 1 for addresses in self._table.view().order.values())
