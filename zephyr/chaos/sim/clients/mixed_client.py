"""Runs the clients of the mixed workload in a simulation. Each call becomes the request that its port would submit."""

from collections.abc import Callable
from itertools import count
from typing import Any

from zephyr.chaos.checks.calls import MOVES, Call, StepReply, split_key
from zephyr.chaos.checks.key_model import NOT_A_NUMBER, OK, WRONG_TYPE
from zephyr.chaos.mixed import groups
from zephyr.chaos.mixed.redis_words import commands_of, step_reply
from zephyr.chaos.mixed.workload import Client
from zephyr.chaos.sim.clients.move_client import MoveClient
from zephyr.chaos.sim.judges.recorded import CLIENT_LATENCY_MAX_S, RecordedSimulation
from zephyr.chaos.sim.world.contents import product_key
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.protocol.keys import ALL_DATABASES, in_database, is_group
from zephyr.protocol.model import (
    Condition,
    Failure,
    FlushRequest,
    ManyReadRequest,
    Outcome,
    ReadRequest,
    Request,
    UpdateRequest,
    WriteRequest,
)
from zephyr.redis.blocks import Block
from zephyr.redis.requests import replies_for, request_for, watch_condition
from zephyr.store.record import ValueType, record_type, record_value, record_version

FLUSH_TIMEOUT_S = 10.0
FIRST_CLAIM = 1_000_000
"""The number of the first claim of a RENAME or COPY, far above those of calls."""
_REPLIES: dict[Failure, StepReply] = {
    Failure.WRONG_TYPE: WRONG_TYPE,
    Failure.NOT_A_NUMBER: NOT_A_NUMBER,
    Failure.ABSENT: 0,
}
"""The errors of HTTP that are replies of the model."""


class MixedClients:
    """The connections between the clients and the nodes."""

    def __init__(self, simulation: RecordedSimulation) -> None:
        self.open_count = 0
        """Number of clients that have not finished."""
        self._simulation = simulation
        self._tags: dict[int, Condition] = {}
        """Call -> the condition that the key is still as it saw it."""
        self._moves: dict[int, MoveClient] = {}
        """The RENAME and COPY calls that a node has taken."""
        self._claim_numbers = count(FIRST_CLAIM)

    def start(self, client: Client) -> None:
        """Run a client to its end."""
        self.open_count += 1
        self._go_on(client, None)

    def _go_on(self, client: Client, answered: Call | None) -> None:
        simulation = self._simulation
        try:
            wish = next(client) if answered is None else client.send(answered)
        except StopIteration:
            self.open_count -= 1
            return
        if not isinstance(wish, Call):
            simulation.at(simulation.now_s + wish, lambda: self._go_on(client, None))
            return
        call = wish._replace(invoked_s=simulation.now_s)

        def end(ended: Call) -> None:
            ended = ended._replace(completed_s=simulation.now_s)
            self._record(ended)
            self._go_on(client, ended)

        self._travel(lambda: self._arrive(call, lambda ended: self._travel(lambda: end(ended))))

    def _record(self, ended: Call) -> None:
        simulation = self._simulation
        simulation.record("client", ended.text())
        if ended.steps[0][0] not in MOVES:
            simulation.history.add(ended)
            return
        move = self._moves.pop(ended.number, None)
        for claim in [ended._replace(steps=(("watch",),))] if move is None else move.claims(ended):
            simulation.history.add(claim._replace(number=next(self._claim_numbers)))

    def _travel(self, arrive: Callable[[], None]) -> None:
        simulation = self._simulation
        simulation.at(simulation.now_s + simulation.rng.uniform(0.0001, CLIENT_LATENCY_MAX_S / 3), arrive)

    def _arrive(self, call: Call, answer: Callable[[Call], None]) -> None:
        simulation = self._simulation
        if call.is_flush:
            simulation.when_served(
                call.coordinator,
                lambda node: self._flush(call, node, lambda outcome: answer(_ended(call, outcome, (OK,)))),
                lambda outcome: answer(_ended(call, outcome, ())),
            )
            return
        if call.steps[0][0] in MOVES:
            simulation.when_served(
                call.coordinator,
                lambda node: self._moves.setdefault(call.number, MoveClient(simulation, node, call, answer)).go_on(),
                lambda outcome: answer(_ended(call, outcome, ())),
            )
            return
        is_of_group = is_group(product_key(call.key))
        if is_of_group:
            block = groups.block_of(call, EPOCH_UNIX_MS)
        else:
            block = commands_of(call, simulation.instant().unix_ms) if call.protocol == "redis" else []
        request = self._redis_request(call, block) if block else self._http_request(call)

        def done(outcome: Outcome) -> None:
            if is_of_group:
                answer(self._ended_in_group(call, block, request, outcome))
                return
            replies = self._replies(call, block, request, outcome) if block else self._http_replies(call, outcome)
            answer(_ended(call, outcome, replies))

        def submit(node: SimulatedNode) -> None:
            if isinstance(request, UpdateRequest):  # Without it, a paused owner would run the update at any later time.
                request.late_s = simulation.now_s + simulation.settings.request_timeout
            if isinstance(request, ReadRequest) and not request.commands and call.number % 2:
                self._read_in_batch(node, request, done)
            else:
                simulation.submit_then(node, request, done)

        simulation.when_served(call.coordinator, submit, done)

    def _read_in_batch(self, node: SimulatedNode, request: ReadRequest, done: Callable[[Outcome], None]) -> None:
        """Read as `zephyr.api.commands` does for a batch: a key that is left undecided gets a read of its own."""

        def take(many: Outcome) -> None:
            found = many if many.failure is not None else many.replies[0]
            if found is None:
                self._simulation.submit_then(node, request, done)
            else:
                done(found)

        self._simulation.submit_then(node, ManyReadRequest([request.key]), take)

    def _flush(self, call: Call, simulated: SimulatedNode, done: Callable[[Outcome], None]) -> None:
        """Flush as `zephyr.api.commands` does: with the version of a deletion that owners have acknowledged."""
        simulation, (database, name) = self._simulation, split_key(call.key)
        prefix, unused_key = name.encode(), in_database(database, name.encode() + b"\0")
        database = ALL_DATABASES if call.protocol == "redis" and not database else database

        def stamped(stamp: Outcome) -> None:
            if stamp.failure is None:
                simulation.submit_then(simulated, FlushRequest(prefix, stamp.version, FLUSH_TIMEOUT_S, database), done)
            else:
                done(stamp)

        refusal_reason = simulated.node.flush_refusal_reason(prefix, simulation.instant(simulated.host))
        if refusal_reason is None:
            simulation.submit_then(simulated, WriteRequest(unused_key, None, timeout_s=FLUSH_TIMEOUT_S), stamped)
        else:
            done(refusal_reason)

    # --- Redis --------------------------------------------------------------------------------------------

    def _redis_request(self, call: Call, block: Block) -> Request:
        key = product_key(call.key)
        if call.steps == (("watch",),):
            return ReadRequest(key)
        return request_for(key, block, self._simulation.settings.value_max, self._tags.get(call.tag))

    def _replies(self, call: Call, block: Block, request: Request, outcome: Outcome) -> tuple[StepReply, ...]:
        simulation = self._simulation
        if outcome.failure is not None:
            return ()
        if call.steps == (("watch",),):
            self._tags[call.number] = watch_condition(outcome.record)
            return (OK,)
        now = simulation.instant(call.coordinator)
        replies = replies_for(request, block, outcome, now.unix_ms, simulation.settings.value_max)
        return tuple(step_reply(step, reply) for step, reply in zip(call.steps, replies, strict=True))

    def _ended_in_group(self, call: Call, block: Block, request: Request, outcome: Outcome) -> Call:
        """Return an answered call of `zephyr.chaos.mixed.groups`. One that must be refused claims to change nothing."""
        replies: list[Any] = []
        if outcome.failure is None:
            now_unix_ms = self._simulation.instant(call.coordinator).unix_ms
            replies = replies_for(request, block, outcome, now_unix_ms, self._simulation.settings.value_max)
        if refusal := groups.REFUSALS.get(call.steps[-1][0]):
            assert all(refusal in str(reply) for reply in replies), f"[{call.text()}] was not refused: {replies}"
            return _ended(call._replace(steps=(("watch",),)), outcome, (OK,))
        if not replies:
            return _ended(call, outcome, ())
        if call.steps[0] == ("watch",):
            self._tags[call.number] = watch_condition(outcome.record)
        if block[0][0] == b"eval" and isinstance(replies[0], list):
            replies = replies[0]
        return _ended(call, outcome, tuple(groups.step_replies(call, replies)))

    # --- HTTP ---------------------------------------------------------------------------------------------

    def _http_request(self, call: Call) -> Request:
        key, (name, *arguments) = call.key.encode(), call.steps[0]
        conditions: tuple[Condition, ...] = ()
        if call.condition:
            versions = self._tags[call.tag].versions if call.tag else ()
            conditions = (Condition(call.condition in ("if-same", "if-present"), versions),)
        if name == "get":
            return ReadRequest(key)
        if name == "incr":
            return UpdateRequest(key, "increment", conditions, step=int(arguments[0]))
        if name in ("expire", "keep"):
            return UpdateRequest(key, "expire", conditions, ttl_ms=int(arguments[0]) if arguments else None)
        if name == "delete":
            return UpdateRequest(key, "delete", conditions) if conditions else WriteRequest(key, None)
        value, ttl_ms = arguments[0].encode(), int(arguments[1]) if len(arguments) > 1 else None
        if conditions:
            return UpdateRequest(key, "put", conditions, value, ttl_ms=ttl_ms)
        return WriteRequest(key, value, ttl_ms=ttl_ms)

    def _http_replies(self, call: Call, outcome: Outcome) -> tuple[StepReply, ...]:
        name, record = call.steps[0][0], outcome.record
        if outcome.failure is not None:
            return (_REPLIES[outcome.failure],) if outcome.failure in _REPLIES else ()
        version = record_version(record) if name == "get" and record else outcome.version
        self._tags[call.number] = Condition(is_match=True, versions=(version,))
        if name not in ("get", "incr"):
            return (1 if name in ("expire", "keep") else OK,)
        if not record:
            return (None,)
        if record_type(record) is not ValueType.STRING:
            return (WRONG_TYPE,)
        return (int(record_value(record)) if name == "incr" else record_value(record).decode(),)


def _ended(call: Call, outcome: Outcome, replies: tuple[StepReply, ...]) -> Call:
    if outcome.failure is None or outcome.failure in _REPLIES:
        return call._replace(replies=replies)
    if outcome.failure is Failure.PRECONDITION:
        return call._replace(outcome="unmet")
    detail = f"{outcome.failure.value}: {outcome.detail}"
    return call._replace(outcome="info" if outcome.failure is Failure.UNKNOWN else "fail", detail=detail)
