"""Runs in which nodes hold up writes beyond their deadlines. One seed is one run.

An impatient client gives up on its write, and sends a later operation to another node. A patient one waits for a whole
pipeline, which is held up or served steadily. Meanwhile nodes stop, drain, pause or die, and their clocks differ.

- If the later operation was acknowledged, its effect stands.
- A patient client's acknowledged increments all count, and its refused ones do not.
- In a calm cluster, it gets no error. Others write its key only while it is served steadily.
"""

from collections import Counter
from collections.abc import Callable, Generator
from dataclasses import replace
from typing import Any, NamedTuple, TypeAlias

from zephyr.api.service_timer import ServiceTimer
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.scenarios.loss_scenarios import LossCluster
from zephyr.protocol.model import AnyRequest, Failure, FlushRequest, NodeId, Outcome, ReadRequest
from zephyr.redis.replies import Error
from zephyr.redis.requests import replies_for, request_for
from zephyr.ring.slots import key_slot
from zephyr.store.signatures import SIGNATURE_BYTES

POLL_S = 0.002
ANSWER_MAX_S = 10.0
SKEW_MAX_MS = 100
CLIENTS_PER_EPISODE = 25

Client: TypeAlias = Generator[float, None, Any]
"""Yields the times for which it sleeps."""


class Later(NamedTuple):
    """What a client does after it has given up. In all commands, `k` stands for the key."""

    command: str
    probe: str
    replies: tuple[list[object], ...]
    """Those of the probe that show that the command's effect stands."""


BEFORE = {"absent": "exists k", "string": "set k 1", "hash": "hset k other 1", "set": "sadd k member"}
ABANDONED = {
    "SET": "set k old",
    "DEL": "del k",
    "EXPIRE": "pexpire k 1",
    "HSET": "hset k field old",
    "SREM": "srem k member",
    "INCR": "incr k",
    "script": "eval redis.call('set',KEYS[1],'old') 1 k",
    "transaction": "del k; hset k field old",
}
LATER = {
    "write": Later("set k 7", "get k; ttl k", ([b"7", -1],)),
    "update": Later("del k; hset k field new", "hget k field; ttl k", ([b"new", -1],)),
    "deletion": Later("del k", "exists k", ([0],)),
    "removal of nothing": Later("hdel k field", "hget k field", ([None],)),
    "addition of nothing": Later("sadd k member; persist k", "sismember k member", ([1],)),
    "expired write": Later("set k 7 px 1", "exists k", ([0],)),
    "evicted write": Later("set k 7", "get k", ([None], [b"7"])),
    "flush": Later("", "exists k", ([0],)),
}


class LateCluster(LossCluster):
    """A cluster with clients whose writes are late."""

    def __init__(self, seed: int, node_count: int, **changes: Any) -> None:
        super().__init__(seed, node_count, replace(SETTINGS, redis="0.0.0.0:6379", **changes))
        self.counts: Counter[str] = Counter()
        self.running = 0
        self._probes: list[tuple[bytes, str, Callable[[Any], bool]]] = []

    def spawn(self, client: Client, after_s: float = 0.0) -> None:
        """Let a client run beside the others."""
        self.running += 1

        def advance() -> None:
            if (sleep_s := next(client, None)) is None:
                self.running -= 1
            else:
                self.simulation.at(self.simulation.now_s + sleep_s, advance)

        self.simulation.at(self.simulation.now_s + after_s, advance)

    def any_node(self) -> NodeId:
        """Return a node that runs."""
        return self.rng.choice(self.nodes()).settings.id

    def _ask(self, node_id: NodeId, request: AnyRequest) -> Client:
        simulation, end_s = self.simulation, self.simulation.now_s + ANSWER_MAX_S
        if not simulation.is_running(node_id):
            return Outcome(Failure.UNAVAILABLE)
        handle = simulation.submit(node_id, request)
        while self._outcome(handle) is None and simulation.now_s < end_s:
            yield POLL_S
        return self._outcome(handle) or Outcome(Failure.UNKNOWN)

    def call(
        self,
        node_id: NodeId,
        key: bytes,
        text: str,
        sent_s: float = 0.0,
        signature: bytes = b"",
        *,
        extension_s: float = 0.0,
    ) -> Client:
        """Run commands as a node's Redis port does, by default from a new connection. Return replies or a failure."""
        simulation, settings = self.simulation, self.simulation.settings
        block = [[key if word == "k" else word.encode() for word in part.split()] for part in text.split(";")]
        request = request_for(key, block, settings.value_max)
        if not isinstance(request, ReadRequest):
            request.first_late_s = self.deadline_s(sent_s or simulation.now_s)
            request.late_s = request.first_late_s + extension_s
            request.signature = signature or self.rng.randbytes(SIGNATURE_BYTES)
        outcome = yield from self._ask(node_id, request)
        result = outcome.failure or replies_for(
            request, block, outcome, simulation.instant().unix_ms, settings.value_max
        )
        simulation.record(node_id, f"{key.decode()}: {text}: {result} {outcome.detail}")
        self.counts["refused"] += result is Failure.LATE
        return result

    def deadline_s(self, sent_s: float) -> float:
        """Return the deadline of a write that was sent then."""
        return sent_s + self.simulation.settings.request_timeout

    def operate(self, key: bytes, name: str) -> Client:
        """Send a later operation. If it is acknowledged, `check` looks for its effect."""
        later, node_id, simulation = LATER[name], self.any_node(), self.simulation
        if name == "flush":
            version = simulation.node(node_id).clock.stamp(simulation.instant(node_id).unix_ms)
            result = (yield from self._ask(node_id, FlushRequest(key, version, 3))).failure or []
        else:
            result = yield from self.call(node_id, key, later.command)
        if isinstance(result, list) and not any(isinstance(reply, Error) for reply in result):
            self.expect(key, later)
            for node in self.nodes() if name == "evicted write" else ():
                if node.store.values.get(key_slot(key), key):
                    node.store.lose(key_slot(key), key)

    def expect(self, key: bytes, later: Later) -> None:
        """Let `check` look for the effect of an operation."""
        self._probes.append((key, later.probe, lambda replies: replies in later.replies))

    def patient(self, node_id: NodeId, key: bytes, held_s: float, *, is_hash: bool) -> Client:
        """Count in a pipeline that the node holds up, and then takes slowly."""
        sent_s, signature, results = self.simulation.now_s, self.rng.randbytes(SIGNATURE_BYTES), []
        first, step = ("hdel k none", "hincrby k n 1") if is_hash else ("set k 0", "incr k")
        yield held_s
        for text in (first, step, step, "hdel k none" if is_hash else "expire k 999", step, step):
            result = yield from self.call(node_id, key, text, sent_s, signature)
            results += [result] if text == step else []
            self.counts["errors of the patient"] += isinstance(result, Failure)
            if text == first and result is Failure.UNKNOWN:
                return
            yield self.rng.choice((0.0, 0.3))
        self._expect_count(key, "hget k n" if is_hash else "get k", results)

    def served(self, node_id: NodeId, key: bytes, *, is_shared: bool) -> Client:
        """Count in a long pipeline that is served steadily. Either others count too, or it has a gap near its end."""
        simulation, timeout_s = self.simulation, self.simulation.settings.request_timeout
        sent_s, signature, results = simulation.now_s, self.rng.randbytes(SIGNATURE_BYTES), []
        silence = ServiceTimer(timeout_s)
        silence.start(sent_s)
        for share in (0.4, 0.4, 0.4, 0.4, 0.4 if is_shared else 1.1, 0.0):
            yield share * timeout_s
            if is_shared:
                results.append((yield from self.call(self.any_node(), key, "incr k")))
            extension_s = silence.extension_s(sent_s, simulation.now_s)
            results.append((yield from self.call(node_id, key, "incr k", sent_s, signature, extension_s=extension_s)))
            self.counts["errors of the patient"] += isinstance(results[-1], Failure)
            silence.note_served(simulation.now_s)
        self._expect_count(key, "get k", results)

    def _expect_count(self, key: bytes, probe: str, results: list[Any]) -> None:
        least = sum(isinstance(result, list) for result in results)
        counts = range(least, least + results.count(Failure.UNKNOWN) + 1)
        self._probes.append((key, probe, lambda replies: int(replies[0] or 0) in counts))

    def finish(self) -> None:
        """Wait for all clients."""
        self.until(lambda: not self.running)

    def check(self) -> None:
        """Assert that each key is as its client expects."""
        self.finish()
        self.wait(0.5)
        probes, self._probes = self._probes, []
        for key, text, is_right in probes:
            self.spawn(self._probe(key, text, is_right))
        self.finish()

    def _probe(self, key: bytes, text: str, is_right: Callable[[Any], bool]) -> Client:
        replies = yield from self.call(self.any_node(), key, text)
        assert isinstance(replies, list), f"{key!r} cannot be read: {replies}"
        assert is_right(replies), f"an operation on {key!r} was undone: {text} gives {replies}"
        self.counts["checked"] += 1


class LateRun(LateCluster):
    """The episodes of one seed."""

    def __init__(self, seed: int, node_count: int) -> None:
        super().__init__(seed, node_count, state_dir="state" if seed % 3 else "")
        self.simulation.clock_offsets_ms = {it: self.rng.randint(-SKEW_MAX_MS, SKEW_MAX_MS) for it in self.ids}

    def run(self) -> dict[str, float]:
        """Play the run, and return its figures. Raises AssertionError."""
        self.heal()
        self.wait(3)
        self._play("calm")
        assert not self.counts["errors of the patient"], "a patient client has failed in a calm cluster"
        for fault in self.rng.sample(("stop", "drain", "pause", "kill", "stall"), 3):
            self._play(fault)
        return dict(self.counts)

    def _play(self, fault: str) -> None:
        rng, simulation, victim = self.rng, self.simulation, self.any_node()
        simulation.record("episode", f"{fault} {victim}")
        for number in range(CLIENTS_PER_EPISODE):
            key, held_s = b"%b:%d:" % (fault.encode(), number), rng.uniform(0, 4)
            self.spawn(self._impatient(key + b"i"), rng.uniform(0, 2))
            self.spawn(self.patient(self.any_node(), key + b"p", held_s, is_hash=number % 2 == 0))
            if number % 3 == 0:
                self.spawn(self.served(self.any_node(), key + b"s", is_shared=number % 2 == 0))
        self.wait(rng.uniform(0, 5))
        if fault == "stop":
            self.stop([victim])
        elif fault == "drain":
            simulation.drain(victim, victim)
        elif fault == "pause":
            simulation.pause(victim, rng.uniform(0.3, 2))
        elif fault == "kill":
            self.kill([victim])
        elif fault == "stall":
            simulation.tcp_stalled[victim] = True
        self.wait(rng.uniform(2, 4))
        simulation.tcp_stalled.clear()
        if fault == "drain":
            simulation.drain(victim, victim, is_drained=False)
        self.heal()
        self.finish()
        self.wait(3)
        self.check()

    def _impatient(self, key: bytes) -> Client:
        """Give up soon after the deadline. The node lets the write go before, during or after the later operation."""
        rng, simulation = self.rng, self.simulation
        if isinstance((yield from self.call(self.any_node(), key, rng.choice([*BEFORE.values()]))), list):
            client_timeout_s = simulation.settings.request_timeout + 2 * SKEW_MAX_MS / 1000 + rng.choice((0.0, 1.0))
            held_s = client_timeout_s + rng.choice((-0.3, 0.0, 0.0, 0.5, 3.0)) + rng.uniform(-0.005, 0.01)
            write = self.call(self.any_node(), key, rng.choice([*ABANDONED.values()]), simulation.now_s)
            self.spawn(write, held_s)
            yield client_timeout_s
            yield from self.operate(key, rng.choice([*LATER]))


def run_case(case: Case, *, keeps_log: bool = False) -> Result:
    """Play one run."""
    run = LateRun(case.seed, case.nodes)
    return run.result(case, run.run, keeps_log=keeps_log)
