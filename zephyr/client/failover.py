"""Client-side failover and retries: which node gets a request, and when the request is sent again.

A client stays with one node until that node fails; `zephyr.client._routing` has the exceptions for reads. What happens
then depends on what the failure proves:

    failure                         applied?    next attempt
    no connection                   no          the next node
    429 with Retry-After            no          after that time, within `max_wait`
    408, 503, a lost race (409)     no          the next node, within `retries`
    no response                     unknown     the next node, if the request is idempotent
    504, a proxy's 5xx              unknown     the same, within `retries`

After the last node, the client pauses and starts over, within `retries` and `max_wait`.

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
PAUSE_S = 0.05
"""The shortest pause before starting over."""
JITTER = 0.25
"""Pauses are up to this share longer, so that refused clients do not return together."""
CONNECT_SHARE = 0.4
"""Share of the timeout for connecting. A connection that times out proves that nothing was sent."""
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

    node: Node
    response: Response
    took_s: float
    """The latency of the second node alone."""


class Hedge(NamedTuple):
    """Steps that begin beside a `Send` after a silence. If they have a result first, that `Send` is abandoned."""

    after_s: float
    steps: Callable[[], Generator[Any, Any, Overtaken | None]]


class Send(NamedTuple):
    """Send a request exactly once. The result is a `Response`."""

    url: Url
    address: str
    request: Request
    hedge: Hedge | None = None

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

    def __str__(self) -> str:
        """Name the node and the cause."""
        kind = type(self.cause).__name__  # In Python 3.10, asyncio has a TimeoutError of its own.
        is_timeout = isinstance(self.cause, TimeoutError) or kind.endswith("TimeoutError")
        why = "timed out" if is_timeout else str(self.cause) or kind
        return f"{self.url}: {why}"


Step: TypeAlias = Resolve | Send | Probe | Background | Pause
Steps: TypeAlias = Generator[Step, Any, Result]


class Attempts:
    """The failures of one request so far, and what is left of its budgets."""

    def __init__(self, request: Request, retries: int, wait_max_s: float, give_up_at_s: float = math.inf) -> None:
        self._give_up_at_s = give_up_at_s
        self.request = request
        """The request as the next attempt sends it."""
        self._retries = retries
        self._wait_left_s = wait_max_s
        self._failures: list[Failed] = []
        self._refusal: Response | None = None
        self._is_in_doubt = False
        self._was_reached = False

    def fail_over(self, result: Failed | Response) -> bool:
        """Record a failure. Return whether the next node may be tried at once."""
        _log_failure(result)
        if isinstance(result, Failed):
            self._failures.append(result)
            self._is_in_doubt |= result.was_sent
            self._was_reached |= result.was_sent
            return self._may_go_on()
        self._refusal, self._was_reached = result, True
        self._is_in_doubt |= result.is_inconclusive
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

    def conclude(self, response: Response | None = None) -> Response:
        """Return the final response. Raises ClientError without one, or if it hides that a write may be applied."""
        if response is not None and response.status < 400:
            return response
        response = response or self._refusal
        details = [*self._failures, *([response.error()] if response else [])]
        detail = "; ".join(map(str, details))
        error: ClientError
        if self._is_in_doubt and self.request.is_write and not (response and response.status == 404):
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
        return left_s > 0 and (self.request.is_idempotent or not self._is_in_doubt)


class Nodes:
    """Routes requests: keeps URLs and their addresses in failover order, and probes the failed ones.

    Threads and tasks share it without a lock: collections are replaced, never changed, and any order is valid.
    """

    def __init__(self, urls: Sequence[Url], *, is_shuffled: bool) -> None:
        self._urls = list(urls)
        self._is_shuffled = is_shuffled
        self._has_begun = False
        self._literals = {url: [url.host] for url in urls if _is_address(url)}
        self._addresses: dict[Url, list[str]] = {}
        """The addresses of the other URLs, which have names."""
        self._resolved: set[Url] = set()
        self._failed: tuple[Node, ...] = ()
        """Addresses that have failed, the next one to probe first."""
        self._refresh_at_s = self._probe_at_s = 0.0

    def exchange(self, attempts: Attempts) -> Steps[Response]:
        """Get a response from some node. Raises ClientError."""
        if (now_s := monotonic_s()) >= self._refresh_at_s:
            self._refresh_at_s = now_s + REFRESH_S
            yield from self._pick_anew(attempts.request.timeout_s)
        if not self._failed:
            self._probe_at_s = now_s + PROBE_EVERY_S
        elif now_s >= self._probe_at_s:
            self._probe_at_s, due = now_s + PROBE_EVERY_S, self._failed[:PROBES_MAX]
            self._failed = self._failed[PROBES_MAX:] + due
            for url, address in due:
                yield Probe(Send(url, address, PROBE), partial(self._note, url, address))
        while (response := (yield from self._round(attempts))) is None and (pause := attempts.start_over()):
            yield pause
        return attempts.conclude(response)

    def _pick_anew(self, timeout_s: float) -> Steps[None]:
        """Shuffle the nodes. The present one stays first until the new first one has answered a probe."""
        present, urls = self._urls[0], sorted(self._ordered(self._urls), key=self._has_failed)
        stays = self._has_begun and not self._has_failed(present)
        self._urls = _with_first(urls, present) if stays else urls
        self._resolved, self._has_begun = set(), True
        if not stays:
            return
        if _is_address(urls[0]):
            yield from self._try(urls[0], [urls[0].host])
        else:
            yield Background(self._look_up_and_try(urls[0], timeout_s))

    def _look_up_and_try(self, url: Url, timeout_s: float) -> Steps[None]:
        if not isinstance(found := (yield from self._look_up(url, timeout_s)), Failed):
            yield from self._try(url, found)

    def _try(self, url: Url, found: list[str]) -> Steps[None]:
        present = self._urls[0]
        if found and (url, found[0]) != (present, *self._known(present)[:1]) and (url, found[0]) not in self._failed:
            yield Probe(Send(url, found[0], PROBE), partial(self._move, url, found[0]))

    def _move(self, url: Url, address: str, probed: object) -> None:
        self._note(url, address, probed)
        if (url, address) in self._failed:
            self._urls = self._urls[:1] + sorted(self._urls[1:], key=self._has_failed)
            if url in self._addresses:
                self._addresses[url] = sorted(self._addresses[url], key=lambda other: other == address)
            return
        if url in self._addresses:
            self._addresses[url] = _with_first(self._addresses[url], address)
        self._urls = _with_first(self._urls, url)

    def _round(self, attempts: Attempts) -> Steps[Response | None]:
        return self._in_order(attempts, self._attempt)

    def _attempt(self, node: Node, request: Request) -> Steps[Response | Failed]:
        result: Response | Failed = yield Send(node[0], node[1], request)
        self._note(node[0], node[1], result)
        return result

    def _in_order(
        self, attempts: Attempts, attempt: Callable[[Node, Request], Steps[Response | Failed]]
    ) -> Steps[Response | None]:
        for url in self._urls:
            if url not in self._resolved and (failure := (yield from self._resolve(url, attempts.request.timeout_s))):
                self._demote(url)
                if not attempts.fail_over(failure):
                    return None
            for address in self._addresses_of(url)[:ADDRESSES_TRIED_MAX]:
                result = yield from attempt((url, address), attempts.request)
                if isinstance(result, Response) and not result.is_transient:
                    self._resolved.add(url)
                    return result
                self._demote(url, address)
                if not attempts.fail_over(result):
                    return None
            self._resolved.discard(url)  # The name may have moved.
        return None

    def _resolve(self, url: Url, timeout_s: float) -> Steps[Failed | None]:
        """Look a name up if that is due, and return a failure that matters. The last known addresses stay in use."""
        if _is_address(url) or url in self._resolved:
            return None
        if url in self._addresses and not self._has_failed(url):
            yield from self._look_up(url, min(REFRESH_WAIT_S, timeout_s * CONNECT_SHARE))
            return None
        result = yield from self._look_up(url, timeout_s * CONNECT_SHARE if url in self._addresses else timeout_s)
        return result if isinstance(result, Failed) else None

    def _look_up(self, url: Url, wait_s: float) -> Steps[list[str] | Failed]:
        result = yield Resolve(url, wait_s, partial(self._learn, url))
        return result if isinstance(result, Failed) else self._learn(url, result)

    def _learn(self, url: Url, result: list[str]) -> list[str]:
        """Return a name's addresses in a new order. In the stored order, a first one that works keeps its place."""
        self._failed = tuple(item for item in self._failed if item[0] != url or item[1] in result)
        found, present = self._ordered(list(dict.fromkeys(result))), self._known(url)[:1]
        found = sorted(found, key=lambda address: (url, address) in self._failed)
        self._addresses[url] = sorted(found, key=lambda item: ((url, item) in self._failed, item not in present))
        self._resolved.add(url)
        return found

    def _note(self, url: Url, address: str, result: object) -> None:
        node, has_failed = (url, address), not isinstance(result, Response) or result.status >= 500
        if has_failed != (node in self._failed):
            self._failed = (*self._failed, node) if has_failed else tuple(item for item in self._failed if item != node)

    def _has_failed(self, url: Url) -> bool:
        return all((url, address) in self._failed for address in self._known(url))

    def _addresses_of(self, url: Url) -> list[str]:
        return self._literals.get(url) or self._addresses.get(url, [])

    def _known(self, url: Url) -> list[str]:
        return self._addresses.get(url, [url.host])

    def _demote(self, url: Url, address: str = "") -> None:
        self._urls = sorted(self._urls, key=lambda other: other == url)
        if url in self._addresses:
            self._addresses[url] = sorted(self._addresses[url], key=lambda other: other == address)

    def _ordered(self, items: list[Result]) -> list[Result]:
        return _RANDOM.sample(items, len(items)) if self._is_shuffled else items


def _log_failure(result: Failed | Response) -> None:
    log.info("an attempt failed: %r", str(result if isinstance(result, Failed) else result.error()))


def _is_address(url: Url) -> bool:
    return ":" in url.host or url.host.replace(".", "").isdigit()


def _with_first(items: list[Result], first: Result) -> list[Result]:
    return sorted(items, key=lambda item: item != first)
