"""A simulation that records its history: clients ask the nodes, and samples show what the checkers need.

A client's request takes a latency to its node and back. A node that does not run refuses the connection, so nothing was
done. A paused node takes the request when it runs again, even if the client has given up by then. When a node is
killed, the connections of its clients end, and the outcomes of their requests are unknown.

The nodes cannot show partitions, loss and changed clocks. The plan of a run records those with `fault`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf

from zephyr.api.http.targets import key_text
from zephyr.chaos.checks.excuses import has_timed_out
from zephyr.chaos.checks.history import (
    Death,
    Fault,
    History,
    Holding,
    HoldingState,
    Operation,
    OperationKind,
    OutcomeWord,
    Recovered,
    Run,
    Sample,
)
from zephyr.chaos.checks.periods import AFTERMATH_S
from zephyr.chaos.checks.troubles import PLANNED
from zephyr.chaos.sim.judges.key_facts import KeyFacts
from zephyr.chaos.sim.world.network import EPOCH_UNIX_MS
from zephyr.chaos.sim.world.simulator import SimulatedNode, Simulation
from zephyr.config import Settings
from zephyr.protocol.events import CompleteRequest, Effect, Note, PublishView, Stop
from zephyr.protocol.keys import Key, key_name
from zephyr.protocol.model import NO_RING, AnyRequest, ClusterView, Failure, NodeId, Outcome, ReadRequest, WriteRequest
from zephyr.replication.requests import Waiter
from zephyr.ring.record import RingRecord
from zephyr.ring.slots import key_slot
from zephyr.store.record import record_is_tombstone, record_value, record_version

SAMPLE_S = 0.2
"""Period of the samples of all nodes. Each change of a ring gives another sample."""
CLIENT_TIMEOUT_S = 5.0
"""Time after which a client stops waiting. It is longer than a running node needs for any request."""
GO_ON_TIMEOUT_S = 0.3
"""Time after which a client makes its next request, while it still waits for the answer."""
CLIENT_LATENCY_MAX_S = 0.003
SETTLE_S = 4.0
"""Time for all nodes to take over a ring. A watch may be 3 s late, and nodes that need longer were cut off."""


@dataclass(slots=True)
class _Asked:
    """A request whose client waits for the answer."""

    process: str
    request: ReadRequest | WriteRequest
    invoked_s: float
    coordinator: NodeId
    done: Callable[[], None]
    """Called once: when the answer arrives, or after `GO_ON_TIMEOUT_S`."""
    ring: str = ""
    epoch: str = ""
    job: Waiter | None = None
    is_over: bool = False
    has_gone_on: bool = False

    @property
    def kind(self) -> OperationKind:
        """Kind of the operation."""
        if isinstance(self.request, ReadRequest):
            return "get"
        return "delete" if self.request.value is None else "put"

    def note_last_ring(self, view: ClusterView) -> None:
        """Let a read that has started again count for the ring whose owners answered it."""
        if self.kind == "get" and self.job is not None and self.job.placement.version == view.version:
            self.ring, self.epoch = view.version.hex(), str(view.number)


class RecordedSimulation(Simulation):
    """A simulation with its history."""

    def __init__(self, seed: int, *, settings: Settings, run: Run, keys: Sequence[str] = ()) -> None:
        """The history gets the facts of these `keys`."""
        super().__init__(seed, settings=settings)
        self.history = History(run._replace(unix_ms_at_zero=EPOCH_UNIX_MS, has_key_facts=bool(keys)))
        self._key_facts = KeyFacts(self, self.history, keys)
        self._waiting: dict[str, dict[int, _Asked]] = {}
        """Requests without an answer, by the address of the process that got them."""
        self._then: dict[str, dict[int, Callable[[Outcome], None]]] = {}
        """The same for `submit_then`."""
        self._down: dict[NodeId, tuple[str, float]] = {}
        """Nodes that do not run -> the fault that ended them, and its time."""
        self._digests: dict[object, str] = {}
        self.at(SAMPLE_S, self._sample_all)

    # --- faults -------------------------------------------------------------------------------------------

    def fault(self, fault: str, nodes: tuple[NodeId, ...], at_s: float, until_s: float, detail: str = "") -> None:
        """Record a fault. An empty tuple of nodes means all nodes."""
        self.history.add(Fault(fault, nodes, at_s, until_s, detail))

    def start(self, node_id: NodeId, host: str = "") -> None:
        """Start a node, and record what ended its last generation."""
        if node_id in self._down:
            fault, at_s = self._down.pop(node_id)
            self.fault(fault, (node_id,), at_s, self.now_s)
        super().start(node_id, host)
        self._key_facts.watch(self.nodes[host or node_id])
        self._key_facts.note_out_of_sync()

    def crash(self, node_id: NodeId) -> None:
        """Kill a node, unless its process has ended already. Its clients see the end of their connections."""
        simulated = self.nodes[node_id]
        address = simulated.address
        if simulated.signalled_s < inf and not simulated.stopped:
            self.fault("leave", (node_id,), simulated.signalled_s, self.now_s)
        self._down.setdefault(node_id, ("kill", self.now_s))
        super().crash(node_id)
        for asked in self._waiting.pop(address, {}).values():
            self._answer_later(asked, None)
        self._disconnect(address)

    def _disconnect(self, address: str) -> None:
        for done in self._then.pop(address, {}).values():
            done(Outcome(Failure.UNKNOWN, "the connection ended"))

    def _on_stopped(self, simulated: SimulatedNode) -> None:
        """Record a node that left. It must hand over or save its data, unless the scenario keeps it from that.

        A node with a state folder can always save, so it counts as killed only if its drain timeout has run out. Its
        copies are lost as soon as it says that it has left, which is shortly before its exit.
        """
        node_id, at_s = simulated.node.settings.id, min(simulated.signalled_s, self.now_s)
        if simulated.has_handed_off:
            self._down[node_id] = "leave", at_s
        elif simulated.host in self.files:
            self._down[node_id] = "restart", at_s
        else:
            assert self._was_forced(node_id, at_s), f"{node_id} has exited without saving or handing off"
            is_lost = not self.settings.state_dir or has_timed_out(self.stop_left_s(simulated))
            self._down[node_id] = ("kill", min(simulated.left_s, self.now_s)) if is_lost else ("leave", at_s)

    def _was_forced(self, node_id: NodeId, since_s: float) -> bool:
        """Return whether a fault has touched a stop, or the node has had neither a folder nor a successor."""
        faults = [item for item in self.history.faults if item.fault not in PLANNED and item.at_s <= self.now_s]
        if any(item.until_s >= since_s - AFTERMATH_S for item in faults):
            return True
        # A cut from etcd, like a kill, is recorded only when it has ended.
        if self.cut_from_etcd or any(fault not in PLANNED for fault, _ in self._down.values()):
            return True
        others = [item for name, item in self.nodes.items() if name != node_id and not item.stopped]
        return not self.settings.state_dir and all(item.signalled_s < inf for item in others)

    def pause(self, node_id: NodeId, duration_s: float) -> None:
        """Pause a node for a while."""
        self.fault("pause", (node_id,), self.now_s, self.now_s + duration_s)
        super().pause(node_id, duration_s)

    def evict(self, key: Key) -> None:
        """Let each node evict a key now, as a full one may at any time."""
        for simulated in self.nodes.values():
            store = simulated.node.store
            if not simulated.stopped and store.values.get(key_slot(key), key):
                store.lose(key_slot(key), key)
                store.memory.on_evicted(key)

    # --- clients ------------------------------------------------------------------------------------------

    def ask_as(
        self,
        process: str,
        node_id: NodeId,
        request: ReadRequest | WriteRequest,
        done: Callable[[], None] = lambda: None,
    ) -> None:
        """Send a client's request to a node. Call `done` when the answer arrives, or after `GO_ON_TIMEOUT_S`.

        The client still waits after that, and the history records a late answer as well.
        """
        self._ask(process, node_id, request, done, self.now_s + self._client_latency_s())

    def ask_together(self, process: str, node_id: NodeId, requests: Iterable[ReadRequest | WriteRequest]) -> None:
        """Send several requests that reach the node at the same instant, as those of a batch do.

        Their calls to a peer then share a frame.
        """
        arrives_s = self.now_s + self._client_latency_s()
        for request in requests:
            self._ask(process, node_id, request, lambda: None, arrives_s)

    def _ask(
        self, process: str, node_id: NodeId, request: ReadRequest | WriteRequest, done: Callable[[], None],
        arrives_s: float,
    ) -> None:  # fmt: skip
        asked = _Asked(process, request, self.now_s, node_id, done)
        self.at(arrives_s, lambda: self._deliver(asked))
        self.at(self.now_s + GO_ON_TIMEOUT_S, lambda: self._go_on(asked))
        self.at(self.now_s + CLIENT_TIMEOUT_S, lambda: self._end(asked, "info", Outcome(), inf))

    def when_served(
        self, node_id: NodeId, serve: Callable[[SimulatedNode], None], refuse: Callable[[Outcome], None]
    ) -> None:
        """Let a node take a request now, or after its pause. Like its ports, it refuses one that waited too long."""
        simulated, deadline_s = self.nodes.get(node_id), self.now_s + self.settings.request_timeout

        def take() -> None:
            if simulated is None or simulated.stopped:
                refuse(Outcome(Failure.UNAVAILABLE, "connection refused"))
            elif self._is_paused(simulated, take):
                return
            elif self.now_s > deadline_s:
                refuse(Outcome(Failure.UNAVAILABLE, "deadline passed"))
            else:
                serve(simulated)

        take()

    def submit_then(self, simulated: SimulatedNode, request: AnyRequest, done: Callable[[Outcome], None]) -> None:
        """Give a request to a node that runs, and call `done` with its outcome. The history does not record it."""
        result = self.submit(simulated.host, request)
        if isinstance(result, Outcome):
            done(result)
        else:
            self._then.setdefault(result[0], {})[result[1]] = done

    def collect_output(self, simulated: SimulatedNode) -> None:
        """End the turn of a node that a client has entered without a request."""
        self._end_turn_soon(simulated)

    def _client_latency_s(self) -> float:
        return self.rng.uniform(0.0001, CLIENT_LATENCY_MAX_S)

    def _deliver(self, asked: _Asked, address: str = "") -> None:
        """Give a request to the node. `address` is the process that had accepted it before a pause."""
        simulated = self.nodes.get(asked.coordinator)
        if address and (simulated is None or simulated.address != address):
            self._answer_later(asked, None)
        elif simulated is None or simulated.stopped:
            self._answer_later(asked, Outcome(Failure.UNAVAILABLE, "connection refused"))
        elif not self._is_paused(simulated, lambda: self._deliver(asked, simulated.address)):
            view, node = simulated.node.view, simulated.node
            asked.ring, asked.epoch = node.coordinator.replica.version.hex(), str(view.number)
            result = self.submit(asked.coordinator, asked.request)
            if isinstance(result, Outcome):
                self._answer_later(asked, result)
            elif result in self.outcomes:
                self._answer_later(asked, self.outcomes.pop(result))
            else:
                asked.job = node.coordinator.requests.running[result[1]]
                self._waiting.setdefault(result[0], {})[result[1]] = asked

    def _carry_out(self, simulated: SimulatedNode, effects: list[Effect]) -> None:
        super()._carry_out(simulated, effects)
        node_id = simulated.node.settings.id
        for effect in effects:
            match effect:
                case CompleteRequest(request_id=request_id, outcome=outcome):
                    asked = self._waiting.get(simulated.address, {}).pop(request_id, None)
                    if asked is not None:
                        self.outcomes.pop((simulated.address, request_id))
                        asked.note_last_ring(simulated.node.view)
                        self._answer_later(asked, outcome)
                    elif done := self._then.get(simulated.address, {}).pop(request_id, None):
                        done(self.outcomes.pop((simulated.address, request_id)))
                case PublishView():
                    self._sample(simulated)
                    if simulated.node.swim.is_leaving:
                        simulated.left_s = min(simulated.left_s, self.now_s)
                case Stop():
                    self._on_stopped(simulated)
                    self.at(self.now_s, lambda: self._disconnect(simulated.address))
                case Note(entry) if entry.kind == "member-dead":
                    self.history.add(Death(node_id, entry.member, self.now_s))
                case _:
                    pass

    def _answer_later(self, asked: _Asked, outcome: Outcome | None) -> None:
        """Let an answer arrive at the client. None: the connection ends without one."""
        word: OutcomeWord = "ok"
        if outcome is None or outcome.failure is Failure.UNKNOWN:
            word = "info"
        elif outcome.failure is not None:
            word = "fail"
        self.at(self.now_s + self._client_latency_s(), lambda: self._end(asked, word, outcome or Outcome(), self.now_s))

    def _end(self, asked: _Asked, word: OutcomeWord, outcome: Outcome, completed_s: float) -> None:
        """Record an operation, once."""
        if asked.is_over:
            return
        asked.is_over = True
        request, kind = asked.request, asked.kind
        value, version, ttl_ms, is_sloppy = None, b"", 0, False
        if isinstance(request, WriteRequest):
            value = None if request.value is None else _name_of(request.value)
            version, ttl_ms, is_sloppy = outcome.version, request.ttl_ms or 0, request.is_sloppy
        elif word == "ok" and outcome.record is not None:
            value, version = _name_of(record_value(outcome.record)), record_version(outcome.record)
        key, quorum, line = (
            key_text(key_name(request.key)),
            request.quorum or "quorum",
            len(self.history.operations) + 2,
        )
        self.history.add(
            Operation(
                asked.process, kind, key, value, version, asked.invoked_s, completed_s, word, asked.coordinator, quorum,
                ttl_ms, is_sloppy, asked.ring, asked.epoch, line,
            )
        )  # fmt: skip
        what = f"{kind} {key} {value} {word} {version.hex()} at {asked.coordinator} since {asked.invoked_s:.6f}"
        self.record(asked.process, f"{what}: {outcome.detail}" if outcome.failure else what)
        self._go_on(asked)

    def _go_on(self, asked: _Asked) -> None:
        if not asked.has_gone_on:
            asked.has_gone_on = True
            asked.done()

    # --- samples ------------------------------------------------------------------------------------------

    def _sample_all(self) -> None:
        for node_id, simulated in self.nodes.items():
            if self.is_running(node_id):
                self._sample(simulated)
        self.at(self.now_s + SAMPLE_S, self._sample_all)

    def _sample(self, simulated: SimulatedNode) -> None:
        node = simulated.node
        self._key_facts.note_owners(simulated)
        owners = node.view.owners
        counts = (*node.hints.counts.values(), node.hints.pending)
        is_rebalancing = node.record is not None and node.record.step != "settled"
        digest = self._digest(node.record)
        self.history.add(Sample(node.settings.id, self.now_s, digest, owners, counts, is_rebalancing))

    def _digest(self, record: RingRecord | None) -> str:
        """Return the digest of a ring. A record that only adds a flush keeps that of the record before it."""
        if record is None:
            return NO_RING.hex()
        ring = record.created_unix_ms, record.places, record.config, record.step, record.former
        first = self._digests.setdefault(ring, record.version.hex())
        return first if record.admin_commands.flushes else record.version.hex()

    def is_in_sync(self, node_ids: list[NodeId]) -> bool:
        """Return whether `is_serving` holds. If so, record the recovery."""
        if is_serving := self.is_serving(node_ids):
            self.history.add(Recovered(self.now_s))
            self._key_facts.note_agreements()
        else:
            self._key_facts.note_out_of_sync()
        return is_serving

    def take_stock(self, keys: list[bytes]) -> None:
        """Record what each node holds of each key."""
        for node_id, simulated in self.nodes.items():
            node, now = simulated.node, self.instant(node_id)
            for key in keys:
                slot = key_slot(key)
                record, ghost = (
                    node.store.peek(slot, key, node.clock.now_unix_ms(now.unix_ms)),
                    node.store.ghost(slot, key),
                )
                state: HoldingState = "absent"
                version = b""
                if record is not None:
                    state = "tombstone" if record_is_tombstone(record) else "value"
                    version = record_version(record)
                elif ghost is not None:
                    state, version = "ghost", ghost
                is_owner = node_id in node.ring.owners(slot)
                self.history.add(
                    Holding(
                        node_id, key_text(key), state, version,
                        is_owner=is_owner, is_in_sync=is_owner and node.rebalancing.is_in_sync(slot), at_s=self.now_s,
                    )
                )  # fmt: skip


def _name_of(value: bytes) -> str:
    """Return a value without its padding."""
    return value.partition(b" ")[0].decode()
