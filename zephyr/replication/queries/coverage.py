"""Coverage queries: scatter-gather requests that list, explain or sample keys, and never change stored data.

The term is Riak's, but a query here goes to all members concerned, and not to a minimal covering set. If refusals leave
too few replies, a member dies, or the ring changes meanwhile, the query asks again until its deadline.

A query ends without the members that are silent (`zephyr.replication.silence`), unless it would then fail. If they may
have the last copy of a key, it first waits until their silence has lasted long enough. That time belongs to the member,
and not to the query, so the pages of a scan wait only once.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from zephyr.protocol.calls import Services
from zephyr.protocol.events import CompleteQuery, PeerAnswered
from zephyr.protocol.model import NO_RING, UNSENT, Failure, Instant, NodeId, QueryResult, RingVersion
from zephyr.protocol.operations.message import Fields, Message
from zephyr.protocol.operations.refusals import Refusal, decode_answer
from zephyr.protocol.operations.table import OPERATION_OF, OPERATIONS, call_of
from zephyr.protocol.peer import Status
from zephyr.replication.jobs import JobContext
from zephyr.replication.silence import REPLY_TIMEOUT_MIN_S

QUERIES_MAX: Final = 64
"""Limit of open coverage queries at one node. Any further one is refused as overload."""
ASK_AGAIN_S: Final = 0.05
"""Pause before a query asks again after refusals. A new ring record reaches all members within milliseconds."""


@dataclass
class CoverageQuery:
    """One scatter-gather request: whom to ask, the replies so far, and how to combine them."""

    question: Message
    deadline_s: float
    conclude: Callable[[dict[NodeId, Any]], QueryResult]
    """Makes the result from the replies."""
    is_asked: Callable[[NodeId], bool]
    silence_max_s: Callable[[dict[NodeId, Any]], float]
    """Returns for how long the missing members must have been silent, before these replies are enough."""
    request_id: int = 0
    ring_version: RingVersion = NO_RING
    """Version of the ring by which the members were asked."""
    is_refused: bool = False
    """Whether a member had another ring, or an unconfirmed one."""
    due_s: float = inf
    """Monotonic second of the next attempt, or the deadline."""
    asked_s: float = inf
    watch_due_s: float = inf
    """Monotonic second at which the missing members are handed to the silence detector again."""
    needs_more_replies: bool = False
    """Whether the query would fail with the replies so far."""
    replies: dict[NodeId, Message] = field(default_factory=dict)
    waiting: dict[int, NodeId] = field(default_factory=dict)
    """Id of each call without a reply -> member."""


def ring_refusal(context: JobContext, version: RingVersion, now: Instant) -> Refusal | None:
    """Refuse a request whose reply depends on the ring, unless the caller has the same one, and it is confirmed."""
    if version != context.replica.version:
        return context.replica.other_ring(version)
    return Refusal(Status.UNCONFIRMED) if now.monotonic_s >= context.replica.confirmed_until_s else None


class CoverageQueries:
    """Runs this node's coverage queries, with their retries and deadlines."""

    def __init__(self, context: JobContext, services: Services) -> None:
        """Create the table. This node answers its own requests through `services`, like any other member."""
        self._context = context
        self._services = services
        self._open: dict[int, CoverageQuery] = {}

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has work."""
        return min(
            (min(query.due_s, query.watch_due_s, self._gives_up_s(query)) for query in self._open.values()), default=inf
        )

    def begin(self, query: CoverageQuery, now: Instant) -> int:
        """Start a coverage query, and return the id in the `CompleteQuery` that follows."""
        if len(self._open) >= QUERIES_MAX:
            detail = f"{QUERIES_MAX} scans and other key queries are already running"
            return self.refuse(replace(query.conclude({}), failure=Failure.OVERLOADED, detail=detail))
        query.request_id = self._context.calls.next_id()
        self._open[query.request_id] = query
        self._ask(query, now)
        return query.request_id

    def refuse(self, result: QueryResult) -> int:
        """Like `begin`, for a coverage query that fails before anybody is asked."""
        request_id = self._context.calls.next_id()
        self._context.outbox.emit(CompleteQuery(request_id, result))
        return request_id

    def poll(self, now: Instant) -> None:
        """End the queries that have waited long enough. Repeat those that were refused, or are out of date."""
        for query in list(self._open.values()):
            if now.monotonic_s >= query.deadline_s:
                self._conclude(query, now)
            elif now.monotonic_s >= query.due_s or self._is_out_of_date(query):
                self._ask(query, now)
            elif now.monotonic_s >= self._gives_up_s(query):
                self._conclude(query, now)
            elif now.monotonic_s >= query.watch_due_s:
                query.watch_due_s = now.monotonic_s + REPLY_TIMEOUT_MIN_S
                self._context.silence.watch(query.waiting.values(), query.asked_s, now)

    def _is_out_of_date(self, query: CoverageQuery) -> bool:
        """Return whether a query has asked by a former ring, or waits for a member that it would no longer ask."""
        is_same_ring = query.ring_version == self._context.replica.version
        return not (is_same_ring and all(query.is_asked(node_id) for node_id in query.waiting.values()))

    def _gives_up_s(self, query: CoverageQuery) -> float:
        """Return the monotonic second from which a query can do without its missing members."""
        silence = self._context.silence
        if not query.waiting or query.needs_more_replies:
            return inf
        since_s = max([silence.silent_since_s(node_id) for node_id in query.waiting.values()])
        return since_s + query.silence_max_s(query.replies)

    def _ask(self, query: CoverageQuery, now: Instant) -> None:
        """Ask all members by the current ring, and forget the replies of an earlier attempt."""
        context, question = self._context, query.question
        version = query.ring_version = context.replica.version
        query.replies, query.waiting, query.is_refused, query.due_s = {}, {}, False, query.deadline_s
        query.asked_s = now.monotonic_s
        query.watch_due_s = now.monotonic_s + REPLY_TIMEOUT_MIN_S
        query.needs_more_replies = False
        for node_id in filter(query.is_asked, context.replica.member_ids()):
            if node_id == context.id:
                operation, arguments = call_of(question)
                answer = self._services.serve(operation, arguments, version, now)
                assert isinstance(answer, tuple)
                self._take(query, node_id, *answer, now)
            else:
                call = context.calls.open(node_id, question, query.deadline_s, self._on_answered, ring_version=version)
                query.waiting[call.call_id] = node_id
                context.outbox.emit(call)
        if not query.waiting:
            self._conclude(query, now)

    def _on_answered(self, event: PeerAnswered, now: Instant) -> None:
        query = next((query for query in self._open.values() if event.call_id in query.waiting), None)
        if query is not None:
            node_id = query.waiting.pop(event.call_id)
            if event.status > UNSENT:
                self._context.silence.note_reply(node_id, now)
            self._take(query, node_id, event.status, event.payload, now)
            if not query.waiting:
                self._conclude(query, now)

    def _take(self, query: CoverageQuery, node_id: NodeId, status: int, payload: Fields, now: Instant) -> None:
        reply = decode_answer(status, payload, OPERATIONS[OPERATION_OF[type(query.question)]].reply)
        if not isinstance(reply, Refusal):
            query.replies[node_id] = reply
            query.needs_more_replies = False
        elif status in (Status.OTHER_RING, Status.UNCONFIRMED):
            query.is_refused = True
            self._context.note_other_ring(node_id, reply, now)

    def _conclude(self, query: CoverageQuery, now: Instant) -> None:
        result = query.conclude(query.replies if query.ring_version == self._context.replica.version else {})
        query.needs_more_replies = result.failure is not None
        if query.needs_more_replies and query.is_refused and now.monotonic_s + ASK_AGAIN_S < query.deadline_s:
            query.due_s = now.monotonic_s + ASK_AGAIN_S
        elif not (query.needs_more_replies and query.waiting and now.monotonic_s < query.deadline_s):
            del self._open[query.request_id]
            self._context.outbox.emit(CompleteQuery(query.request_id, result))
