"""Client-side failover and retries: which node gets a request, and when the request is sent again.

A client stays with one node until that node fails; `zephyr.client._routing.router` has the exceptions. What happens
then depends on what the failure proves:

    failure                         applied?    next attempt
    no connection                   no          the next node
    429 with Retry-After            no          after that time, within `max_wait`
    408, 503, a lost race (409)     no          the next node, within `retries`
    no response                     unknown     the next node, if the request is idempotent
    504, a proxy's 5xx              unknown     the same, within `retries`

After the last node, the client pauses and starts over, within `retries` and `max_wait`. While no address
answers at all, `zephyr.client._routing.health_probe` ends the request sooner.

A node that gave no response, or a 5xx, comes last until it has answered a probe. A node that is picked anew must answer
one too, before the client moves to it. Probes run beside the requests, so no request waits for a node that they test.

A request waits for DNS for its full timeout if no address of the name is known, for `CONNECT_SHARE` of it if all known
addresses have failed, and otherwise for at most `REFRESH_WAIT_S`. A DNS response that comes later is still used.
"""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias, TypeVar

from zephyr.client._routing.addresses import Address, AddressTable, Host
from zephyr.client.errors import ClientError, OutcomeUnknownError, UnavailableError, UnreachableError
from zephyr.client.messages import Request, Response
from zephyr.client.urls import Url
from zephyr.system.clock import monotonic_s

REFRESH_S = 30.0
"""How often names are resolved and a node is picked anew, so that new and restarted nodes get their share."""
REFRESH_WAIT_S = 0.05
"""How long a request waits for a name to be resolved again, while its known addresses work."""
PROBE_EVERY_S = 10.0
PROBE = Request("GET", "/readyz", None, {"Connection": "close"}, timeout_s=2.0)
PROBES_MAX = 8
"""Failed nodes that are probed at one time."""
ADDRESSES_TRIED_MAX = 8
"""Addresses of one name that a request tries before it starts over."""
SECOND_NODES_MAX = 8
"""Other addresses that are asked in turn while one is silent."""
PAUSE_S = 0.05
"""The shortest pause before starting over."""
JITTER = 0.25
"""Pauses are up to this share longer, so that refused clients do not return together."""
CONNECT_SHARE = 0.4
"""Share of the timeout for connecting. A connection that times out proves that nothing was sent."""
LOOKUP_TIMED_OUT = "the DNS lookup timed out"
_RANDOM = random.SystemRandom()
"""This generator has no state, so forked workers pick different nodes."""

log = logging.getLogger(__package__)

Result = TypeVar("Result")
Node: TypeAlias = tuple[Url, str]
"""A URL, and one of its addresses."""


class Resolve(NamedTuple):
    """Look up a URL's host. The result is a list of IP addresses."""

    url: Url
    wait_s: float
    """Counted from the start of the lookup, which may be that of an earlier request."""
    found: Callable[[list[str]], object]
    """Gets the addresses in the lookup's thread, even if nobody waits any longer."""


class Overtaken(NamedTuple):
    """The result of a `Send` whose hedge has won."""

    node: Address
    response: Response
    took_s: float
    """The latency of the second node alone."""


class Hedge(NamedTuple):
    """Steps that begin beside a `Send` after a silence. If they have a result first, that `Send` is abandoned."""

    after_s: float
    steps: Callable[[], Generator[Any, Any, Overtaken | Failed | None]]


class Send(NamedTuple):
    """Send a request exactly once. The result is a `Response`."""

    url: Url
    address: str
    request: Request
    hedge: Hedge | None = None
    needs_new_connection: bool = False
    """If so, the result is None where the client cannot open a connection outside its pool."""

    @property
    def headers(self) -> dict[str, str]:
        """All headers. Credentials in the URL take precedence over the token."""
        own = {"Authorization": self.url.authorization} if self.url.authorization else {}
        return {"Host": self.url.authority, "Accept-Encoding": "identity", **self.request.headers, **own}


class Probe(NamedTuple):
    """Begin a `Send` in the background, which passes its result to `done`."""

    send: Send
    done: Callable[[object], None]

    @property
    def steps(self) -> Steps[None]:
        """What to run in the background."""
        self.done((yield self.send))


class Background(NamedTuple):
    """Begin steps that nobody waits for."""

    steps: Generator[Any, Any, None]


class Pause(NamedTuple):
    """Sleep."""

    seconds: float


class Failed(NamedTuple):
    """The result of a `Resolve` or `Send` that failed."""

    url: Url
    cause: Exception
    was_sent: bool = False

    @property
    def is_timeout(self) -> bool:
        """Whether the client has given up waiting. In Python 3.10, asyncio has a TimeoutError of its own."""
        kind = type(self.cause).__name__
        return isinstance(self.cause, TimeoutError) or kind.endswith("TimeoutError") or self._is_lookup_timeout

    @property
    def _is_lookup_timeout(self) -> bool:
        return self.cause.args == (LOOKUP_TIMED_OUT,)

    def __str__(self) -> str:
        """Name the node and the cause."""
        is_plain = self.is_timeout and not self._is_lookup_timeout
        why = "timed out" if is_plain else str(self.cause) or type(self.cause).__name__
        return f"{self.url}: {why}"


Step: TypeAlias = Resolve | Send | Probe | Background | Pause
Steps: TypeAlias = Generator[Step, Any, Result]


class Attempts:
    """The failures of one request so far, and what is left of its budgets."""

    def __init__(
        self,
        request: Request,
        retries: int,
        wait_max_s: float,
        give_up_at_s: float = math.inf,
        *,
        may_abandon: bool = False,
        ends_in_silence: bool = False,
    ) -> None:
        self.ends_in_silence = ends_in_silence
        """Whether the request gives up its further attempts while no address answers."""
        self.may_abandon = may_abandon
        """Whether this is a write whose sender prefers an unknown outcome to waiting for a silent node."""
        self._give_up_at_s = give_up_at_s
        self.request = request
        """The request as the next attempt sends it."""
        self._retries = retries
        self._wait_left_s = wait_max_s
        self._failures: list[Failed] = []
        self._refusal: Response | None = None
        self._is_outcome_unknown = False
        self._was_reached = False

    def fail_over(self, result: Failed | Response) -> bool:
        """Record a failure. Return whether the next node may be tried at once."""
        _log_failure(result)
        if isinstance(result, Failed):
            self._failures.append(result)
            self._is_outcome_unknown |= result.was_sent
            self._was_reached |= result.was_sent
            return self._may_go_on()
        self._refusal, self._was_reached = result, True
        self._is_outcome_unknown |= result.is_inconclusive
        if result.status == 429 and result.retry_after is not None:
            return False  # Trying every node would multiply the load on an overloaded cluster.
        self._retries -= 1
        return self._may_go_on() and self._retries >= 0

    def skip(self, result: Failed | Response) -> bool:
        """Record the failure of an optional attempt, which costs no retry. Return whether time is left."""
        if not self._may_go_on():
            return self.fail_over(result)
        _log_failure(result)
        return True

    def start_over(self) -> Pause | None:
        """Return the pause before the next round, or None to give up. A cluster that is down fails at once."""
        if self._refusal is None:
            self._retries -= 1
        pause_s = max(PAUSE_S, (self._refusal and self._refusal.retry_after) or 0)
        if not self._may_go_on(pause_s) or not self._was_reached or self._retries < 0 or pause_s > self._wait_left_s:
            return None
        pause_s = min(pause_s * _RANDOM.uniform(1, 1 + JITTER), self._wait_left_s)
        self._wait_left_s -= pause_s
        self._failures, self._refusal = [], None
        return Pause(pause_s)

    def give_up(self, last: Failed) -> Response:
        """Conclude before the budgets are spent. A new round may have begun since the last failure."""
        self._failures = self._failures or [last]
        return self.conclude()

    def conclude(self, response: Response | None = None) -> Response:
        """Return the final response. Raises ClientError without one, or if it hides that a write may be applied."""
        if response is not None and response.status < 400:
            return response
        response = response or self._refusal
        details = [*self._failures, *([response.error()] if response else [])]
        detail = "; ".join(map(str, details))
        error: ClientError
        if self._is_outcome_unknown and self.request.is_write and not (response and response.status == 404):
            status = response.status if response else None
            error = OutcomeUnknownError(f"{detail}: it is unknown whether the request was carried out", status)
        elif response is not None:
            return response
        else:
            error = (UnavailableError if self._was_reached else UnreachableError)(detail)
        raise error from (self._failures[-1].cause if self._failures else None)

    def _may_go_on(self, pause_s: float = 0.0) -> bool:
        """Tell whether another attempt is safe and in time, and leave it only the time that remains."""
        left_s = self._give_up_at_s - monotonic_s() - pause_s
        if 0 < left_s < self.request.timeout_s:
            self.request = self.request._replace(timeout_s=left_s)
        return left_s > 0 and (self.request.is_idempotent or not self._is_outcome_unknown)


Attempt: TypeAlias = Callable[[Address, Request], Steps[Response | Failed]]


class Nodes:
    """Takes a request through the addresses in failover order, looks up their names, and probes the failed ones."""

    def __init__(self, urls: Sequence[Url], *, is_shuffled: bool) -> None:
        self.table = AddressTable(urls, _shuffled if is_shuffled else list)
        self._has_begun = False
        self._refresh_at_s = self._probe_at_s = 0.0

    def exchange(
        self, attempts: Attempts, one_round: Callable[[Attempts], Steps[Response | None]] | None = None
    ) -> Steps[Response]:
        """Get a response from some node, by default in rounds of `in_order`. Raises ClientError."""
        if (now_s := monotonic_s()) >= self._refresh_at_s:
            self._refresh_at_s = now_s + REFRESH_S
            yield from self._pick_anew(attempts.request.timeout_s)
        if not self.table.view().failed:
            self._probe_at_s = now_s + PROBE_EVERY_S
        elif now_s >= self._probe_at_s:
            self._probe_at_s = now_s + PROBE_EVERY_S
            for node in self.table.take_due_probes(PROBES_MAX):
                yield Probe(Send(node.url, node.ip, PROBE), partial(self._note, node))
        one_round = one_round or self.in_order
        while (response := (yield from one_round(attempts))) is None and (pause := attempts.start_over()):
            yield pause
        return attempts.conclude(response)

    def in_order(self, attempts: Attempts, attempt: Attempt | None = None) -> Steps[Response | None]:
        """Try each address once, until one gives a final response or the request may not go on."""
        table, attempt = self.table, attempt or self.attempt
        for host in table.view().order:
            if not host.is_resolved and (failure := (yield from self.resolve(host, attempts.request.timeout_s))):
                table.demote(host)
                if not attempts.fail_over(failure):
                    return None
            for node in table.view().order[host][:ADDRESSES_TRIED_MAX]:
                result = yield from attempt(node, attempts.request)
                if isinstance(result, Response) and not result.is_transient:
                    table.note_served(host)
                    return result
                table.demote(host, node)
                if not attempts.fail_over(result):
                    return None
            host.expire()  # The name may have moved.
        return None

    def attempt(self, node: Address, request: Request) -> Steps[Response | Failed]:
        """Send a request to one address, and record the result."""
        result: Response | Failed = yield Send(node.url, node.ip, request)
        self._note(node, result)
        return result

    def next_after(self, tried: list[Address]) -> Steps[Address | None]:
        """Follow the failover order. Failed nodes come later, and another address of the first node comes last."""
        fallbacks: list[tuple[bool, Url, str, Address]] = []
        for host in self.table.view().order:
            if not host.addresses:
                yield from self.resolve(host, PROBE.timeout_s)
            for node in self.table.view().order[host]:
                if node not in tried:
                    if not (is_same := _may_be_same(tried[0], node)) and not node.has_failed:
                        return node
                    fallbacks.append((is_same, node.url, node.ip, node))
        return min(fallbacks, key=lambda item: item[:3])[3] if fallbacks else None

    def leave(self, node: Address, other: Address) -> None:
        """Avoid a node that is silent, while another has answered."""
        if not node.is_silent:
            log.info("a node is silent, and another has answered instead: %r", f"{node.url} at {node.ip}")
        if node is self.table.view().home:
            self.table.prefer(other)
        self.table.avoid(node, is_silent=True)

    def resolve(self, host: Host, timeout_s: float) -> Steps[Failed | None]:
        """Look a name up if that is due, and return a failure that matters. The last known addresses stay in use."""
        if host.is_resolved:
            return None
        if host.addresses and not host.has_failed:
            yield from self._look_up(host, min(REFRESH_WAIT_S, timeout_s * CONNECT_SHARE))
            return None
        result = yield from self._look_up(host, timeout_s * CONNECT_SHARE if host.addresses else timeout_s)
        return result if isinstance(result, Failed) else None

    def _look_up(self, host: Host, wait_s: float) -> Steps[list[Address] | Failed]:
        result = yield Resolve(host.url, wait_s, partial(self.table.learn, host))
        return result if isinstance(result, Failed) else self.table.learn(host, result)

    def _note(self, node: Address, result: object) -> None:
        self.table.note(node, result, monotonic_s())

    def _pick_anew(self, timeout_s: float) -> Steps[None]:
        """Shuffle the nodes. The present one stays first until the new first one has answered a probe."""
        stays = self._has_begun and not next(iter(self.table.view().order)).has_failed
        self._has_begun = True
        drawn = self.table.shuffle(keeps_home=stays)
        if not stays:
            return
        if drawn.is_literal:
            yield from self._try(drawn.addresses[0])
        else:
            yield Background(self._look_up_and_try(drawn, timeout_s))

    def _look_up_and_try(self, host: Host, timeout_s: float) -> Steps[None]:
        if not isinstance(found := (yield from self._look_up(host, timeout_s)), Failed) and found:
            yield from self._try(found[0])

    def _try(self, node: Address) -> Steps[None]:
        if node is not self.table.view().home and not node.has_failed:
            yield Probe(Send(node.url, node.ip, PROBE), partial(self._move, node))

    def _move(self, node: Address, probed: object) -> None:
        self._note(node, probed)
        if node.has_failed:
            self.table.pass_over(node)
        else:
            self.table.prefer(node)


def _may_be_same(one: Address, other: Address) -> bool:
    if one.id and other.id:
        return one.id == other.id
    return one.host is other.host and (":" in one.ip) != (":" in other.ip)


def _shuffled(items: list[Result]) -> list[Result]:
    return _RANDOM.sample(items, len(items))


def _log_failure(result: Failed | Response) -> None:
    log.info("an attempt failed: %r", str(result if isinstance(result, Failed) else result.error()))
