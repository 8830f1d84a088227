"""Ends a request early while no address answers (docs/internals/decisions/client.md#the-cost-of-an-outage).

Waiting for each address in each round would take minutes. So when the client has heard nothing for a while, it begins
a *health probe*: it probes all addresses at once, each on a new connection, and repeats that while a request waits. Any
response ends the health probe, whatever its status, and whichever request it belongs to.

    the last attempt     the health probe                                   the request
    has not timed out    in any state                                       goes on
    has timed out        has ended, or has room for another attempt         goes on
    has timed out        has less time left than an attempt may take        waits for it
    has timed out        has had no response for twice the timeout          ends, once it has waited as long itself

No attempt is ever interrupted, so a slow transfer goes on, and the usual rules tell what has become of a write.

Some calls are several requests, such as a lock's write and the read that settles its outcome. Within `one_wait`, a
request goes on with the silence in which the one before it has timed out. A *brief* call, which is for a known outage,
begins with its health probe, and sends nothing unless an address answers. So it leaves no write behind in a hung node.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from contextvars import ContextVar
from functools import partial

from zephyr.client._contexts import assigned
from zephyr.client._routing.addresses import Address, AddressTable, Host
from zephyr.client.errors import ClientError, UnreachableError
from zephyr.client.failover import (
    CONNECT_SHARE,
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
"""A request that has heard nothing for this share of its timeout begins a health probe. Otherwise its timeout does."""
REQUESTS_PER_EARLY_PROBE = 100
"""After a slow response, health probes wait for a timeout for a while. Slow nodes would otherwise get many probes."""
PROBES_PER_TIMEOUT = 8
"""The rate of probes, although each address gets one per timeout. A proxy may lead each to another node."""
TRANSFER_TIMEOUTS = 1.5
"""An attempt that has lasted longer has moved data, so the request's silence begins anew."""
REST_TIMEOUTS = 6
"""A request sends no probes for so long, once an address that left it waiting has answered one. That may be a proxy
with a hung node, and further probes could take each good turn of its round robin."""
POLL_S = 0.05
BRIEF_S = 0.5
"""How long a brief call waits for any address. A response that is no older than this counts too."""
BRIEF_WAVE_GAP_S = 0.2
"""Brief calls share their probes, but each needs some from after its own start, or it could miss the outage's end."""
BRIEF_POLL_S = 0.005


class _Call:
    """What the requests of one call share."""

    def __init__(self, *, is_brief: bool) -> None:
        self.is_brief = is_brief
        self.began_s = monotonic_s()
        self.silence: tuple[float, Failed] | None = None
        """If its last request has ended with a timeout: since when that had waited, and its failure."""


_CALL: ContextVar[_Call | None] = ContextVar("call", default=None)


@contextlib.contextmanager
def one_wait(*, is_brief: bool = False) -> Iterator[None]:
    """Return the block around the requests of one call. Within another such block, they belong to that call."""
    call = _Call(is_brief=is_brief)
    with assigned(_CALL, _CALL.get() or call):
        try:
            yield
        finally:
            call.is_brief = False  # A thread in the background may have inherited it.


class _Wait:
    """The state of one request."""

    is_watched = has_timed_out = is_over = False
    rests_until_s = -math.inf

    def __init__(self, timeout_s: float, since_s: float) -> None:
        self.timeout_s = timeout_s
        self.since_s = since_s
        self.sends: list[Send] = []


class _Wave:
    """One probe of each address, for a request."""

    def __init__(self, wait: _Wait) -> None:
        self.wait = wait
        self.pending: set[object] = {self}
        """The probes and lookups that have not failed, and the wave itself until it has begun them all."""


class HealthProbe:
    """The probes of one client. Each waiting request drives them, so a fork or a closed event loop stops nothing."""

    def __init__(self, table: AddressTable) -> None:
        self._table = table
        self._began_s = self._wave_s = self._answered_s = -math.inf
        self._requests_until_early = 0
        self._brief_wave = _Wave(_Wait(0, -math.inf))

    @property
    def is_unanswered(self) -> bool:
        """Whether no address has answered since the last health probe began."""
        return self.heard_s() < self._began_s

    def bound(self, steps: Steps[Response], attempts: Attempts) -> Steps[Response]:
        """Return the steps of a request, which end early if all addresses are silent. They raise ClientError."""
        call = _CALL.get()
        if attempts.ends_in_silence:
            steps = self._until_silent(steps, attempts, call)
        return self._once_answered(steps, call) if call is not None and call.is_brief else steps

    def _until_silent(self, steps: Steps[Response], attempts: Attempts, call: _Call | None) -> Steps[Response]:
        wait = _Wait(attempts.request.timeout_s, step_s := monotonic_s())
        self._requests_until_early -= 1
        result = timed_out = None
        if call is not None and call.silence is not None:
            (wait.since_s, timed_out), call.silence = call.silence, None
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
        except ClientError:
            if call is not None and timed_out is not None:
                call.silence = wait.since_s, timed_out
            raise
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

    def _once_answered(self, steps: Steps[Response], call: _Call) -> Steps[Response]:
        """Take the steps of a brief call's request if some address answers. The call is then an ordinary one."""
        wave = None
        while self.heard_s() < call.began_s - BRIEF_S:
            if monotonic_s() >= call.began_s + BRIEF_S or (wave is not None and not wave.pending):
                raise UnreachableError("the cluster is still unavailable: no address has answered, so nothing was sent")
            wave = wave or (yield from self._brief_wave_since(call.began_s))
            yield Pause(BRIEF_POLL_S)
        call.is_brief = False
        return (yield from steps)

    def _brief_wave_since(self, began_s: float) -> Steps[_Wave | None]:
        """Return a wave that is no older than a call, or None if it is too soon for another."""
        wave, now_s = self._brief_wave, monotonic_s()
        if wave.wait.since_s >= began_s:
            return wave
        if wave.pending and now_s < wave.wait.since_s + BRIEF_WAVE_GAP_S:
            return None
        self._brief_wave = wave = _Wave(_Wait(BRIEF_S / CONNECT_SHARE / SILENCE_TIMEOUTS, now_s))
        yield from self._probe_all(wave)
        return wave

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
        if now_s < max(wait.since_s, self.heard_s()) + wait.timeout_s * FIRST_WAVE_SHARE or not self._may_call(wait):
            return False
        share = min(1, self._size() / PROBES_PER_TIMEOUT) if wait.has_timed_out else 1
        return now_s >= self._wave_s + wait.timeout_s * share

    def _wave(self, wait: _Wait) -> Steps[None]:
        if not self._is_open(wait):
            self._began_s = monotonic_s()
        self._wave_s = monotonic_s()
        self._put_off_early_calls()
        yield from self._probe_all(_Wave(wait))

    def _put_off_early_calls(self) -> None:
        self._requests_until_early = REQUESTS_PER_EARLY_PROBE * self._size()

    def _probe_all(self, wave: _Wave) -> Steps[None]:
        for host, addresses in self._table.view().order.items():
            for address in addresses:
                yield self._probe(host, address.ip, wave)
            if not host.is_literal:  # The name may be new, or have moved.
                wave.pending.add(host)
                yield Background(self._probe_new_addresses(host, addresses, wave))
        wave.pending.discard(wave)

    def _probe_new_addresses(self, host: Host, known: tuple[Address, ...], wave: _Wave) -> Steps[None]:
        found = yield Resolve(host.url, SILENCE_TIMEOUTS * wave.wait.timeout_s, partial(self._table.learn, host))
        for ip in () if isinstance(found, Failed) else set(found) - {address.ip for address in known}:
            yield self._probe(host, ip, wave)
        wave.pending.discard(host)

    def _probe(self, host: Host, ip: str, wave: _Wave) -> Probe:
        request = PROBE._replace(timeout_s=SILENCE_TIMEOUTS * wave.wait.timeout_s)
        probe = Send(host.url, ip, request, needs_new_connection=True)
        wave.pending.add(id(probe))
        return Probe(probe, partial(self._note, probe, wave))

    def _note(self, probe: Send, wave: _Wave, result: object) -> None:
        wait = wave.wait
        if isinstance(result, Failed):
            wave.pending.discard(id(probe))
        else:  # A probe that could not be sent proves no silence either.
            self._answered_s = monotonic_s()
            if any((send.url, send.address) == (probe.url, probe.address) for send in wait.sends):
                wait.rests_until_s = self._answered_s + REST_TIMEOUTS * wait.timeout_s

    # --- what is known ------------------------------------------------------------------------------

    def _may_call(self, wait: _Wait) -> bool:
        if wait.has_timed_out or self.is_unanswered:
            return True
        return self.heard_s() <= wait.since_s and self._requests_until_early <= 0

    def _is_open(self, wait: _Wait) -> bool:
        """Return whether a health probe has had no response so far, and still has probes under way."""
        return self.is_unanswered and monotonic_s() < self._wave_s + SILENCE_TIMEOUTS * wait.timeout_s

    def heard_s(self) -> float:
        """Return when any address has last answered."""
        return max([self._answered_s, *(address.heard_s for address in self._table.view().addresses)])

    def _size(self) -> int:
        return sum(len(addresses) or 1 for addresses in self._table.view().order.values())
