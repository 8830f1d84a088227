"""Random runs of clients with near caches, beside writers at all nodes. One seed is one run.

    bit of the seed   0                                           1
    1                 an operator runs `PlannedChanges`           there are `random_faults`, etcd outages among them
    2                 nodes that stop hand their data off         they save it
    4                 there is room                               the stores and the journals are full
    8                 there is room                               the tables of copies are full
    16                full tables get no loan                     they do, and it is recalled again and again

In a third of the runs, all clients use change streams, so that their nodes follow the journals less often. In the
others, some do, unless the tables are full. In a fifth, every second node knows only `CLUSTER_VERSION_MIN`.

Each run also has episodes of `hidden_writes`. `zephyr.chaos.checks.near_caches` judges it. If the faults have let the
clients keep too few copies, the clients go on for as long again, and the cluster must serve them then.
"""

import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf

from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.near_caches import TOLD_WITHIN_S, Change, Copy, check_near_caches, check_watermarks
from zephyr.chaos.checks.verdicts import Report, Verdict, is_enough_served
from zephyr.chaos.long_keys import LENGTHS, has_long_keys
from zephyr.chaos.sim.clients.hidden_writes import EPISODES, SlowLinks, hide_write
from zephyr.chaos.sim.clients.near_cache_client import NearCache
from zephyr.chaos.sim.clients.stream_client import StreamClient, StreamRounds
from zephyr.chaos.sim.judges.recorded import SETTLE_S
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.nemesis.planned_changes import PlannedChanges
from zephyr.chaos.sim.nemesis.random_faults import SKEW_MAX_MS, RandomFaults
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.chaos.values import incompressible
from zephyr.protocol.model import (
    CLUSTER_VERSION_MAX,
    CLUSTER_VERSION_MIN,
    FlushRequest,
    NodeId,
    Outcome,
    ReadRequest,
    Request,
    UpdateRequest,
    WriteRequest,
)
from zephyr.resources.policy import recall
from zephyr.store.record import record_value, record_version
from zephyr.tracking.tracker import WARM_UP_MAX_S

NODES = (5, 4, 3, 5, 4, 5, 2)
WARM_S = 5.0
LASTS_S = 18.0
MAX_AGE_S = 10.0
KEYS = tuple(b"key/%d" % number for number in range(24))
BIG_KEYS = (b"big/0", b"big/1")
BIG_COUNT = 4500
"""The members of a long command."""
CLIENTS = 4
READ_PAUSE_S = 0.1
WRITE_PAUSE_S = 0.15
"""Average times. The first keys are hot, and the last ones change in few runs."""
REPLY_WAITS_S = (0.0, 0.0, 0.0, 0.05, 0.3)
STREAM_PREFIXES = ([b""], [b"key/", b"key/1", b"lone/"])
EVENT_DELAYS_S = (0.0,) * 30 + (0.05, 0.3, 1.5)
TTLS_MS = (None, None, None, 300, 2500)
STAYS_S = (4.0, 30.0, 30.0)
FULL_MEMORY_BYTES = 512 << 10
FULL_TABLE_BYTES = 12_000
RECALL_PAUSE_S = 1.0
FULL_JOURNAL_BYTES = 66_000
FILLER = incompressible(20_000)
READ_SCRIPT = b"return redis.call('get', KEYS[1])"


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed."""
    return NODES[seed % len(NODES)]


class _Cluster(SlowLinks):
    """The nodes of one run."""

    def __init__(self, seed: int, *, run: Run, is_full: bool) -> None:
        settings = replace(SETTINGS, redis="6379", state_dir="state" if seed & 2 else "", tracking_max_age=MAX_AGE_S)
        settings = replace(settings, memory=FULL_MEMORY_BYTES) if is_full else settings
        super().__init__(seed, settings=settings, run=run, keys=[KEYS[0].decode()])
        self._ceilings = {"journal": FULL_JOURNAL_BYTES} if is_full else {}
        self._lends = bool(seed & 16)
        self._has_older_nodes = seed % 5 == 2
        if seed & 8:
            self._ceilings["tracking"] = FULL_TABLE_BYTES

    def start(self, node_id: NodeId, host: str = "") -> None:
        is_older = self._has_older_nodes and int(node_id[1:]) % 2
        self.version_max = CLUSTER_VERSION_MIN if is_older else CLUSTER_VERSION_MAX
        super().start(node_id, host)
        for account, bytes_max in self._ceilings.items():
            self.node(node_id).ledger.accounts[account].bytes_max = bytes_max
        if self._lends:
            self._recall_loan(self.nodes[node_id])
        else:
            self.node(node_id).ledger.tracking.on_recall = None

    def _recall_loan(self, simulated: SimulatedNode) -> None:
        if not simulated.stopped:
            recall(simulated.node.ledger, simulated.node.ledger.total.bytes_max)
            self.at(self.now_s + RECALL_PAUSE_S, partial(self._recall_loan, simulated))


class TrackingRun(RandomFaults):
    """One seed."""

    simulation: _Cluster

    def __init__(self, seed: int, nodes: int = 0) -> None:
        """`nodes` 0 selects `node_count` of the seed."""
        self._rng = random.Random(f"tracking/{seed}")
        ids = [f"n{number}" for number in range(1, (nodes or node_count(seed)) + 1)]
        self.is_planned, self.is_full = not seed & 1, bool(seed & 4)
        run = Run(
            "tracking", tuple(ids), SETTINGS.replicas, 0, SKEW_MAX_MS, SETTINGS.request_timeout, SETTLE_S, seed=seed,
            replay=f"python -m zephyr.chaos.simulate --scenario tracking --seed {seed} --nodes {len(ids)}",
        )  # fmt: skip
        super().__init__(_Cluster(seed, run=run, is_full=self.is_full), ids, WARM_S + LASTS_S)
        self.kinds = [kind for kind in self.kinds if kind != "clock ahead"]  # No TTL has a meaning then.
        self._keys = KEYS
        if has_long_keys(seed):  # Two in three stay short, or a small table would hold nothing.
            lengths = [size for length in LENGTHS for size in (0, length, 0)] * 2
            self._keys = tuple(key.ljust(size, b"_") for key, size in zip(KEYS, lengths, strict=True))
        self.copies: list[Copy] = []
        self.stream_copies: list[Copy] = []
        self.changes: list[Change] = []
        self.invalidations: Counter[str] = Counter()
        """By reason, at the nodes that run at the end."""
        self._clients: list[NearCache] = []
        self._readers: list[NearCache] = []
        """Those that belong to no episode."""
        self._has_only_streams = seed % 9 in {4, 6, 7}
        self._stream_count = CLIENTS if self._has_only_streams else 0 if seed & 8 else CLIENTS // 2
        self._streams: list[StreamClient] = []
        self._stream_readers: list[StreamClient] = []
        self._rounds: dict[str, StreamRounds] = {}
        """By the address of a process."""
        self._by_value: dict[bytes, Change] = {}
        self._next_number = count(1).__next__
        self._clients_end_s = self.faults_end_s

    def run(self) -> Report:
        """Play the whole run, and judge it."""
        simulation, rng = self.simulation, self._rng
        simulation.tick_etcd(0.5, self.faults_end_s + LASTS_S + MAX_AGE_S + 1)
        for node_id in self.ids:
            simulation.clock_offsets_ms[node_id] = 0
            if not self.is_planned or node_id != self.ids[-1]:
                simulation.at(0.2 * self.ids.index(node_id), partial(simulation.start, node_id))
        readers = [self._read_by_stream, self._connect_stream] * self._stream_count
        readers += [] if self._has_only_streams else [self._read_on, *[self._connect] * CLIENTS]
        for step in [self._write_on, *readers, *[self._fill] * self.is_full]:
            simulation.at(WARM_S + rng.uniform(0, 0.2), step)
        for number, episode in enumerate(rng.sample(EPISODES, len(EPISODES))):
            simulation.at(WARM_S + number * LASTS_S / len(EPISODES), partial(self._hide, episode))
        for step in [*[self._write_big] * 2, *[self._flush] * rng.randrange(2)]:
            simulation.at(WARM_S + rng.uniform(1, LASTS_S), step)
        if self.is_planned:
            PlannedChanges(simulation, self.ids, rng).play(WARM_S + 4, self.faults_end_s - 4)
        else:
            simulation.record("plan", ", ".join(self.kinds + ["kill"] * self.kills))
            self._begin_faults(WARM_S + 4)
        simulation.run_until(self.faults_end_s)
        if not self.is_planned and not is_enough_served(self._copy_count + len(self.changes), self._copy_count):
            self._clients_end_s += LASTS_S
        simulation.run_until(self._clients_end_s + TOLD_WITHIN_S)
        end_s = self._clients_end_s + MAX_AGE_S + 1
        while simulation.now_s < end_s and any(client.copies for client in self._clients):
            simulation.wait(0.5)
        return self._finish()

    def _finish(self) -> Report:
        simulation = self.simulation
        for client in self._clients:
            client.close()
        for stream in self._streams:
            stream.close()
        for node_id, simulated in simulation.nodes.items():
            self.invalidations.update(simulated.node.tracker.status(simulation.instant(node_id)).invalidations)
        simulation.check_buffers()
        simulation.history.sort()
        faults = simulation.history.faults
        verdicts: list[Verdict] = []
        if not self._has_only_streams:
            verdicts += check_near_caches(self.copies, self.changes, faults, max_age_s=MAX_AGE_S, evicts=self.is_full)
        if self._stream_count:
            verdicts.append(check_watermarks(self.stream_copies, self.changes, evicts=self.is_full))
        return Report(verdicts, self._copy_count + len(self.changes), self._copy_count)

    @property
    def _copy_count(self) -> int:
        return len(self.copies) + len(self.stream_copies)

    def _repeats(self, pause_s: float, step: Callable[[], None]) -> SimulatedNode | None:
        """Schedule the next step of its kind, and return a node that runs for this one."""
        if self.simulation.now_s < self._clients_end_s:
            self._after(self._rng.expovariate(1 / pause_s), step)
        return self._any_node()

    def _any_node(self) -> SimulatedNode | None:
        node_id = self._rng.choice(self.ids)
        return self.simulation.nodes[node_id] if self.simulation.is_running(node_id) else None

    def _key(self) -> bytes:
        return self._keys[int(len(KEYS) * self._rng.random() ** 3)]

    # --- readers ------------------------------------------------------------------------------------------

    def _connect(self) -> None:
        rng, simulated = self._rng, self._any_node()
        if self.simulation.now_s > self._clients_end_s:
            return
        if simulated is None:
            self._after(0.1, self._connect)
            return
        client = self._open(simulated)
        self._readers.append(client)
        self._look_after(client, self.simulation.now_s + rng.choice(STAYS_S), self._connect)

    def _open(self, simulated: SimulatedNode) -> NearCache:
        number, is_broadcast, skips_own = self._next_number(), self._rng.random() < 0.25, self._rng.random() < 0.3
        client = NearCache(
            self.simulation, simulated, f"c{number}",
            is_broadcast=is_broadcast, skips_own=skips_own, needs_names=number % 2 == 0 and not is_broadcast,
        )  # fmt: skip
        self._clients.append(client)
        return client

    def _look_after(self, client: NearCache | StreamClient, until_s: float, connect: Callable[[], None]) -> None:
        now_s = self.simulation.now_s
        if until_s < now_s < self._clients_end_s and self.simulation.is_running(client.simulated.host):
            client.close()
        self._after(0.2, connect if client.is_closed else partial(self._look_after, client, until_s, connect))

    def _read_on(self) -> None:
        rng, other = self._rng, self._repeats(READ_PAUSE_S / CLIENTS, self._read_on)
        clients = [client for client in self._readers if client.is_open]
        key = rng.choice(BIG_KEYS) if rng.random() < 0.05 else rng.choice([self._key(), rng.choice(self._keys)])
        if not clients or key in (client := rng.choice(clients)).copies or not client.can_send(key):
            return
        if client.is_broadcast and other is not None and rng.random() < 0.5:
            self._read_elsewhere(client, other, key)
        elif key in BIG_KEYS or rng.random() < 0.7:
            self._read(client, ReadRequest(key, commands=[[b"hlen", key]] if key in BIG_KEYS else ()))
        elif rng.random() < 0.7 and self.simulation.settings.runs_scripts:
            self._read(client, UpdateRequest(key, "commands", commands=[[b"eval", READ_SCRIPT, b"1", key]]))
        else:
            self._write_own(client, key)

    def _copy(
        self, client: NearCache | StreamClient, request: Request, invoked_s: float, outcome: Outcome
    ) -> Copy | None:
        assert isinstance(request.key, bytes)
        if outcome.failure is not None:
            return None
        if isinstance(request, ReadRequest):
            record = outcome.record
            value, version = (record_value(record), record_version(record)) if record else (None, b"")
        else:
            value, version = outcome.replies[-1], b""
        source, now_s = self._by_value.get(value or b""), self.simulation.now_s
        version = version or (b"" if source is None else source.version)
        return Copy(
            client.name, client.simulated.host, request.key, invoked_s, now_s, now_s, value is None, source, version,
            isinstance(client, StreamClient) or client.is_broadcast,
        )  # fmt: skip

    def _store(self, client: NearCache, copy: Copy | None) -> None:
        if copy is not None:
            copy.stored_s = self.simulation.now_s
            self.copies.append(copy)
            client.store(copy)

    def _read(self, client: NearCache, request: Request) -> None:
        invoked_s = self.simulation.now_s

        def take(outcome: Outcome) -> Callable[[], None]:
            return partial(self._store, client, self._copy(client, request, invoked_s, outcome))

        client.send(request, take, self._rng.choice(REPLY_WAITS_S))

    def _read_elsewhere(self, client: NearCache, other: SimulatedNode, key: bytes) -> None:
        """Read over a second connection. As with Redis, the client keeps nothing that was invalidated meanwhile."""
        request, invoked_s = ReadRequest(key), self.simulation.now_s

        def take(outcome: Outcome) -> None:
            if client.is_open and max(client.told_s.get(key, 0), client.told_s.get(None, 0)) < invoked_s:
                self._store(client, self._copy(client, request, invoked_s, outcome))

        self.simulation.submit_then(other, request, take)

    def _write_own(self, client: NearCache, key: bytes) -> None:
        """Write a key, and keep what a read in the same transaction has found."""
        change, value = self._new_write(key)
        request = UpdateRequest(key, "commands", commands=[[b"set", key, value], [b"get", key]])

        def take(outcome: Outcome) -> Callable[[], None]:
            self._acknowledge(change, outcome)
            is_kept = outcome.failure is None and not client.is_broadcast  # Nothing orders its pushes.
            return partial(replace_copies, self._copy(client, request, change.invoked_s, outcome) if is_kept else None)

        def replace_copies(copy: Copy | None) -> None:
            client.forget(key)
            self._store(client, copy)

        client.send(request, take, 0.0)

    # --- readers with change streams ----------------------------------------------------------------------

    def _connect_stream(self) -> None:
        if self.simulation.now_s > self._clients_end_s:
            return
        if (simulated := self._any_node()) is None:
            self._after(0.1, self._connect_stream)
            return
        client = self._open_stream(simulated, EVENT_DELAYS_S)
        self._stream_readers.append(client)
        self._look_after(client, self.simulation.now_s + self._rng.choice(STAYS_S), self._connect_stream)

    def _open_stream(self, simulated: SimulatedNode, delays_s: Sequence[float] = (0.0,)) -> StreamClient:
        rounds = self._rounds.setdefault(simulated.address, StreamRounds(self.simulation, simulated))
        name, prefixes = f"s{self._next_number()}", self._rng.choice(STREAM_PREFIXES)
        self._streams.append(StreamClient(rounds, name, prefixes, partial(self._rng.choice, delays_s)))
        return self._streams[-1]

    def _read_by_stream(self) -> None:
        rng, simulated = self._rng, self._repeats(READ_PAUSE_S, self._read_by_stream)
        clients = [client for client in self._stream_readers if client.is_open]
        key = rng.choice([self._key(), rng.choice(self._keys)])
        if clients and simulated is not None and key not in (client := rng.choice(clients)).copies:
            self._read_through(client, simulated, key)

    def _read_through(self, client: StreamClient, simulated: SimulatedNode, key: bytes) -> None:
        request = ReadRequest(key)
        client.read(simulated, request, partial(self._copy, client, request, self.simulation.now_s), self.stream_copies)

    # --- writers ------------------------------------------------------------------------------------------

    def _new_write(self, key: bytes) -> tuple[Change, bytes]:
        value = b"value %d" % self._next_number()
        change = self._by_value[value] = Change("write", key, self.simulation.now_s)
        self.changes.append(change)
        return change, value

    def _acknowledge(self, change: Change, outcome: Outcome) -> None:
        if outcome.failure is None and (outcome.version or change.kind == "flush"):
            change.acknowledged_s, change.version = self.simulation.now_s, outcome.version
        self.simulation.record("writer", f"{change} {change.key!r} {change.version.hex()} {outcome.detail}")

    def _write_on(self) -> None:
        rng, key, simulated = self._rng, self._key(), self._repeats(WRITE_PAUSE_S, self._write_on)
        if simulated is None:
            return
        (change, value), ttl_ms, choice = self._new_write(key), rng.choice(TTLS_MS), rng.random()
        request: Request = WriteRequest(key, value, ttl_ms=ttl_ms)
        if choice < 0.1:
            change.kind, request = "deletion", WriteRequest(key, None)
        elif choice < 0.2:
            change.kind, request = "deletion", UpdateRequest(key, "commands", commands=[[b"del", key]])
        elif choice < 0.5:
            request = UpdateRequest(key, "commands", commands=[[b"getset", key, value]])
        else:
            change.ttl_s = inf if ttl_ms is None else ttl_ms / 1000
            if choice > 0.9:
                change.is_strict, request.quorum = False, "1"
        self.simulation.submit_then(simulated, request, partial(self._acknowledge, change))

    def _write_big(self) -> None:
        key, simulated = self._rng.choice(BIG_KEYS), self._any_node()
        if simulated is not None:
            change, value = self._new_write(key)
            members = range(BIG_COUNT // 8 if self.is_full else BIG_COUNT)
            words = [b"hset", key, *[word for number in members for word in (b"%d" % number, value)]]
            request = UpdateRequest(key, "commands", commands=[words])
            self.simulation.submit_then(simulated, request, partial(self._acknowledge, change))

    def _fill(self) -> None:
        if (simulated := self._repeats(0.1, self._fill)) is not None:
            request = WriteRequest(b"filler/%d" % self._next_number(), FILLER)
            self.simulation.submit_then(simulated, request, lambda _outcome: None)

    def _flush(self) -> None:
        simulation, simulated = self.simulation, self._any_node()
        change = Change("flush", self._rng.choice([b"key/1", b"key/"]), simulation.now_s)

        def flush(stamp: Outcome) -> None:
            if simulated is not None and stamp.failure is None and not simulated.stopped:
                self.changes.append(change)
                request = FlushRequest(change.key, stamp.version, 10.0, 0)
                simulation.submit_then(simulated, request, partial(self._acknowledge, change))

        if simulated is not None:
            simulation.submit_then(simulated, WriteRequest(change.key + b"\0", None), flush)

    def _hide(self, episode: str) -> None:
        """Give an episode a key and a client of its own."""
        simulation, simulated, key = self.simulation, self._any_node(), b"lone/%04d" % self._next_number()
        if simulated is None:
            return
        client = self._open_stream(simulated) if self._has_only_streams else self._open(simulated)

        def read() -> None:
            if not client.can_send(key):
                return
            if isinstance(client, NearCache):
                self._read(client, ReadRequest(key))
            else:
                self._read_through(client, simulated, key)

        def write_at(node_id: NodeId) -> None:
            if simulation.is_running(node_id):
                change, value = self._new_write(key)
                acknowledge = partial(self._acknowledge, change)
                simulation.submit_then(simulation.nodes[node_id], WriteRequest(key, value), acknowledge)

        def begin() -> None:
            if client.can_send(key):
                hide_write(simulation, self._rng, simulated.host, key, episode=episode, read=read, write_at=write_at)

        self._after(WARM_UP_MAX_S + 0.1, begin)
