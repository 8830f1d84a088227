"""What a client lets its user see, without I/O: the hook around each operation, and the counters of `stats`.

A client runs each operation within a `Scope`. Without a hook, that is one shared object, which only counts. A near hit
is reported after its copy was found, so that its short way needs no scope.

A hook is called once for each operation. The one in `otel` needs more than a `Call` tells, and finds it in `Details`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import logging
import re
import signal
import traceback
import weakref
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from functools import partial
from typing import Any, Protocol, TypeAlias, TypeVar

from zephyr.client._contexts import assigned
from zephyr.client.errors import ClientError, ConditionFailedError
from zephyr.client.failover import Overtaken, Send
from zephyr.client.messages import Call, Miss, Response, Stats
from zephyr.client.operations import Key, Operations

Hook: TypeAlias = Callable[[Call], AbstractContextManager[object]]
Arguments: TypeAlias = tuple[Any, ...]
Result = TypeVar("Result")
AnySteps: TypeAlias = Generator[Any, Any, Result]

_HEADER = re.compile(r"[-\w]+\n[ -~]*", re.ASCII)
"""A name and a value, with a line break between them."""
HOOKED: ContextVar[Details | None] = ContextVar("hooked", default=None)
"""The operation whose hook is running. A hook may use a client, and reporting those operations would never end."""
_IS_INTERNAL = ContextVar("is_internal", default=False)
_HANDLES: ContextVar[Callable[[ClientError], bool] | None] = ContextVar("handles", default=None)
_OPERATIONS = {"GET": "get", "PUT": "set", "DELETE": "delete", "POST": "incr"}
"""The names of a fill's requests."""

log = logging.getLogger(__package__)


class Tracer(Protocol):
    """A hook that also wants to see single requests."""

    def __call__(self, call: Call) -> AbstractContextManager[object]:
        """Return the block around an operation, or around a request of a fill."""

    def muted(self) -> AbstractContextManager[object]:
        """Return the block around a call of aiohttp, in which nobody else traces."""


@dataclasses.dataclass
class Details:
    """What a `Tracer` and the client tell each other about an operation."""

    is_fill: bool = False
    is_local: bool = False
    """Whether it is answered without a request."""
    is_handled: bool = False
    """Whether the client has a way around its error."""
    tracer: Tracer | None = None
    """A tracer leaves itself here, because it may be only a part of the client's hook."""


def internal_reads() -> AbstractContextManager[None]:
    """Return a block whose reads do not count, because their results are not what the caller has asked for."""
    return assigned(_IS_INTERNAL, value=True)


def handling(is_handled: Callable[[ClientError], bool]) -> AbstractContextManager[None]:
    """Return a block that has a way around some refusals, which are then no errors to a trace."""
    return assigned(_HANDLES, is_handled)


class Scope:
    """The block around an operation that no hook sees."""

    def __init__(self, stats: Stats) -> None:
        self.stats = stats
        """Where the operation counts. Its `hits` leave out the near hits, which then need only one addition."""

    def __enter__(self) -> Scope:  # noqa: PYI034  # Python 3.10 has no `Self`
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Do nothing."""

    def carry(self, steps: AnySteps[Result]) -> AnySteps[Result]:
        """Return the operation's steps as the client must take them."""
        return steps

    def count(self, found: Result) -> Result:
        """Count what the cluster has returned for one key, and return that."""
        if _IS_INTERNAL.get():
            return found
        if found is None or isinstance(found, Miss):
            self.stats.misses += 1
        else:
            self.stats.hits += 1
        return found


class _HookedScope(Scope):
    """The block around an operation that a hook sees. It adds its counts to `totals` when it ends."""

    def __init__(self, observer: Observer, hook: Hook, call: Call, totals: Stats, details: Details) -> None:
        super().__init__(Stats())
        self._observer, self._hook, self._call, self._totals = observer, hook, call, totals
        self._details = details
        self._block: AbstractContextManager[object] | None = None
        self._headers: dict[str, str] = {}
        self._failure: ClientError | None = None

    def __enter__(self) -> Scope:
        self._observer.run_hook(self._begin, self._details)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        _add(self._totals, self.stats)
        self._call.stats = with_near_hits(self.stats)
        self._call.error = self._failure if error is None and self.stats.errors else error
        self._failure = None  # Its traceback refers to this scope.
        if isinstance(error, ClientError) and (is_handled := _HANDLES.get()) is not None:
            self._details.is_handled = is_handled(error)
        if self._block is not None:  # It is not given the exception, so it can neither swallow nor replace it.
            self._observer.run_hook(partial(self._block.__exit__, None, None, None), self._details)

    def _begin(self) -> None:
        block = self._hook(self._call)
        block.__enter__()
        self._block = block
        self._observer.tracer = self._details.tracer or self._observer.tracer
        headers = dict(self._call.headers)
        if not all(_HEADER.fullmatch(name + "\n" + text) for name, text in headers.items()):
            raise ValueError("a hook's headers need plain names, and values of printable ASCII")
        self._headers = headers

    def carry(self, steps: AnySteps[Result]) -> AnySteps[Result]:
        """Add the hook's headers to each request, and note who has responded. Work in the background gets none."""
        steps = self._carry(steps, is_hedge=False)
        details = self._details
        return self._traced(steps, details.tracer) if details.tracer is not None and details.is_fill else steps

    def _traced(self, steps: AnySteps[Result], tracer: Tracer) -> AnySteps[Result]:
        """Give each request of a fill a scope of its own. It lasts through all attempts."""
        with contextlib.ExitStack() as block, contextlib.closing(steps):
            scope, method, outcome = None, "", None
            try:
                while True:
                    step = steps.send(outcome)
                    if not isinstance(step, Send):
                        outcome = yield step
                        continue
                    if scope is None or step.request.method != method:
                        block.close()
                        method = step.request.method
                        call = Call(_OPERATIONS.get(method, method), self._call.keys, self._call.database)
                        scope = _HookedScope(self._observer, tracer, call, Stats(), Details())
                        block.enter_context(scope)
                    outcome = yield scope._with_headers(step)
                    scope._note(step, outcome)
            except StopIteration as stop:
                result: Result = stop.value
                return result

    def _carry(self, steps: AnySteps[Result], *, is_hedge: bool) -> AnySteps[Result]:
        outcome = None
        try:
            while True:
                step = steps.send(outcome)
                outcome = yield self._with_headers(step) if self._headers and isinstance(step, Send) else step
                if isinstance(step, Send) and not is_hedge:
                    self._note(step, outcome)
        except StopIteration as stop:
            result: Result = stop.value
            return result
        except ClientError as error:
            if not isinstance(error, ConditionFailedError):
                self._failure = error
            raise
        finally:
            steps.close()

    def _with_headers(self, send: Send) -> Send:
        own = {name.lower() for name in send.headers}
        added = {name: text for name, text in self._headers.items() if name.lower() not in own}
        send = send._replace(request=send.request._replace(headers={**send.request.headers, **added}))
        if (hedge := send.hedge) is None:
            return send
        return send._replace(hedge=hedge._replace(steps=lambda: self._carry(hedge.steps(), is_hedge=True)))

    def _note(self, send: Send, outcome: object) -> None:
        url, response = (outcome.node.url, outcome.response) if isinstance(outcome, Overtaken) else (send.url, outcome)
        self._call.server = url.host, url.port
        self._call.status = response.status if isinstance(response, Response) else None


class Observer:
    """The hook and the counters of one client."""

    def __init__(self, hook: Hook | None, database: int) -> None:
        """Raises TypeError."""
        if hook is not None and not callable(hook):
            raise TypeError("hook is a function that takes a Call, and returns a context manager")
        self.hook, self._database = hook, database
        self.own = Stats()
        """The counts of all but the cached functions that still exist."""
        self._of_functions: dict[int, Stats] = {}
        self._unhooked = Scope(self.own)
        self._has_warned = False
        self.tracer: Tracer | None = None
        """The last one that has made itself known. Requests in the background belong to no operation."""

    def stats(self) -> Stats:
        """Return the sum of all counts."""
        total = Stats()
        for part in (self.own, *self._of_functions.copy().values()):
            _add(total, part)
        return with_near_hits(total)

    def include(self, function: object, stats: Stats) -> None:
        """Let `stats` include the counters of a cached function, so that its calls need not count twice."""
        self._of_functions[id(stats)] = stats
        weakref.finalize(function, _retire, self._of_functions, stats, self.own)

    def scope(
        self,
        operation: str,
        keys: Iterable[Key],
        totals: Stats | None = None,
        function: str = "",
        *,
        is_fill: bool = False,
        is_local: bool = False,
    ) -> Scope:
        """Return the block for an operation. It counts in `totals`, if those are not the client's own."""
        if self.hook is None or HOOKED.get() is not None:
            return self._unhooked if totals is None else Scope(totals)
        call = Call(operation, tuple(keys), self._database, function)
        return _HookedScope(self, self.hook, call, totals or self.own, Details(is_fill, is_local))

    def scope_of_fill(self, key: Key, function: str, totals: Stats) -> Scope:
        """Return the block for a call of a cached function, or without its name for one of `get_or_set`."""
        return self.scope("cached" if function else "get_or_set", (key,), totals, function, is_fill=True)

    def report_copies(self, operation: str, keys: Collection[Key], near_hits: int) -> None:
        """Report an operation that the near cache has served. The keys without a near hit had copies of misses."""
        misses = len(keys) - near_hits
        if self.hook is None:
            self.own.near_hits += near_hits
            self.own.misses += misses
            return
        with self.scope(operation, keys, is_local=True) as scope:
            scope.stats.near_hits += near_hits
            scope.stats.misses += misses

    def count_misses(self, operation: str, keys: Collection[Key], *, is_reported: bool) -> None:
        """Count a read that an outage has turned into misses. The hook sees it, unless it has seen it fail."""
        with self._unhooked if is_reported else self.scope(operation, keys, is_local=True) as scope:
            for _ in keys:
                scope.count(None)

    def reporting(
        self, function: str, find: Callable[..., tuple[bytes, Result]]
    ) -> Callable[..., tuple[bytes, Result]]:
        """Let the hook see the near hits of a cached function, which counts them itself."""

        def find_and_report(args: Arguments, kwargs: dict[str, Any]) -> tuple[bytes, Result]:
            key, make = find(args, kwargs)
            if make is not None:
                with self.scope("cached", (key,), Stats(), function, is_local=True) as scope:
                    scope.stats.near_hits += 1
            return key, make

        return find if self.hook is None else find_and_report

    def run_hook(self, part: Callable[[], object], details: Details) -> None:
        """Run the beginning or the end of the hook. Only its first failure is a warning, because all calls may fail."""
        token = HOOKED.set(details)
        try:
            part()
        except Exception as error:
            if _is_from_signal_handler(error):
                raise
            level, self._has_warned = logging.DEBUG if self._has_warned else logging.WARNING, True
            log.log(level, "the client's hook has failed, which does not affect the operation", exc_info=True)
        finally:
            HOOKED.reset(token)


def keys_reader(
    operation: Callable[..., Result],
) -> Callable[[Arguments, dict[str, Any]], tuple[Arguments, Callable[[Operations], Result]]]:
    """Return what finds the keys among an operation's arguments, and binds the operation to those arguments.

    An iterator of keys can be read only once, so a tuple takes its place. Unusable arguments are left to the operation.
    """
    name = list(inspect.signature(operation).parameters)[1]

    def read(args: Arguments, kwargs: dict[str, Any]) -> tuple[Arguments, Callable[[Operations], Result]]:
        first = args[0] if args else kwargs.get(name)
        keys: Arguments = ()
        if isinstance(first, Key):
            keys = (first,) if name in ("key", "prefix") else ()
        elif name == "values" and isinstance(first, Mapping):
            keys = tuple(first)
        elif name == "keys" and isinstance(first, Iterable):
            keys = tuple(first)
            args, kwargs = ((keys, *args[1:]), kwargs) if args else (args, {**kwargs, name: keys})
        return keys, lambda operations: operation(operations, *args, **kwargs)

    return read


def with_near_hits(stats: Stats) -> Stats:
    """Return counts as users see them, with the near hits among the hits."""
    return dataclasses.replace(stats, hits=stats.hits + stats.near_hits)


def _is_from_signal_handler(error: Exception) -> bool:
    """Tell a task's time limit from a failure of the hook. Unlike a serializer, it cannot be tried again."""
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def _add(total: Stats, part: Stats) -> None:
    total.hits += part.hits
    total.misses += part.misses
    total.fills += part.fills
    total.errors += part.errors
    total.near_hits += part.near_hits


def _retire(of_functions: dict[int, Stats], stats: Stats, own: Stats) -> None:
    _add(own, of_functions.pop(id(stats)))
