"""Runs the clients of the mixed workload in a simulation. Each call becomes the request that its port would submit."""

from __future__ import annotations

from collections.abc import Callable

from zephyr.chaos.checks.calls import Call, StepReply
from zephyr.chaos.checks.key_model import NOT_A_NUMBER, OK, WRONG_TYPE
from zephyr.chaos.mixed.redis_words import command, step_reply
from zephyr.chaos.mixed.workload import Client
from zephyr.chaos.sim.recorded import CLIENT_LATENCY_MAX_S, RecordedSimulation
from zephyr.chaos.sim.simulator import SimulatedNode
from zephyr.protocol.keys import ALL_DATABASES
from zephyr.protocol.model import (
    Condition,
    Failure,
    FlushRequest,
    Outcome,
    ReadRequest,
    Request,
    UpdateRequest,
    WriteRequest,
)
from zephyr.redis.requests import replies_for, request_for, watch_condition
from zephyr.store.record import ValueType, record_type, record_value, record_version

FLUSH_TIMEOUT_S = 10.0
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
            simulation.history.add(ended)
            simulation.record("client", ended.text())
            self._go_on(client, ended)

        self._travel(lambda: self._arrive(call, lambda ended: self._travel(lambda: end(ended))))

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
        request = self._http_request(call) if call.protocol == "http" else self._redis_request(call)

        def done(outcome: Outcome) -> None:
            replies = (
                self._http_replies(call, outcome) if call.protocol == "http" else self._replies(call, request, outcome)
            )
            answer(_ended(call, outcome, replies))

        simulation.when_served(call.coordinator, lambda node: simulation.submit_then(node, request, done), done)

    def _flush(self, call: Call, simulated: SimulatedNode, done: Callable[[Outcome], None]) -> None:
        """Flush as `zephyr.api.commands` does: with the version of a deletion that owners have acknowledged."""
        simulation, prefix = self._simulation, call.key.encode()
        database = ALL_DATABASES if call.protocol == "redis" else 0

        def stamped(stamp: Outcome) -> None:
            if stamp.failure is None:
                simulation.submit_then(simulated, FlushRequest(prefix, stamp.version, FLUSH_TIMEOUT_S, database), done)
            else:
                done(stamp)

        objection = simulated.node.flush_objection(prefix, simulation.instant(simulated.host))
        if objection is None:
            simulation.submit_then(simulated, WriteRequest(prefix + b"\0", None, timeout_s=FLUSH_TIMEOUT_S), stamped)
        else:
            done(objection)

    # --- Redis --------------------------------------------------------------------------------------------

    def _redis_request(self, call: Call) -> Request:
        key = call.key.encode()
        if call.steps == (("watch",),):
            return ReadRequest(key)
        block = [command(call.key, step) for step in call.steps]
        return request_for(key, block, self._simulation.settings.value_max, self._tags.get(call.tag))

    def _replies(self, call: Call, request: Request, outcome: Outcome) -> tuple[StepReply, ...]:
        simulation = self._simulation
        if outcome.failure is not None:
            return ()
        if call.steps == (("watch",),):
            self._tags[call.number] = watch_condition(outcome.record)
            return (OK,)
        block, now = [command(call.key, step) for step in call.steps], simulation.instant(call.coordinator)
        replies = replies_for(request, block, outcome, now.unix_ms, simulation.settings.value_max)
        return tuple(step_reply(step, reply) for step, reply in zip(call.steps, replies, strict=True))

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
