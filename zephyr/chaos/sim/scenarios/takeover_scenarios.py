"""Runs in which one owner of some hot keys fails, while clients update them through the other nodes.

A seed selects the fault and the owner, so that `CASES` seeds in a row have each pair. The clients increment counters,
a large hash and the counter of a script that publishes. They also compete for a lock, and reset one counter with `SET`.

- No increment is lost or doubled, each script returns its own message, and the lock has one holder.
- `pop_client` checks its list and its lock, in an ordinary and an atomic database.
- No request fails or takes `SLOWEST_MAX_S`. Only the counter that is reset may have unknown outcomes, because
  a plain write can replace a record before it is confirmed.
- On a slow link, requests wait behind large values, but none fails, and none is taken over.
- Another client lists a key. In some runs, only the failing owner has not evicted it. Only then may a page wait, until
  that owner has failed for `--request-timeout`. Only after that may it lack the key.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count
from math import inf
from typing import Any

from zephyr.chaos.sim.clients.pop_client import UNKNOWN, PopClient
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result
from zephyr.chaos.sim.scenarios.loss_scenarios import LossCluster
from zephyr.chaos.sim.world.network import Path, Uniform
from zephyr.chaos.sim.world.simulator import RequestHandle
from zephyr.chaos.values import incompressible
from zephyr.protocol.keys import Key, record_key
from zephyr.protocol.model import (
    Failure,
    NodeId,
    Outcome,
    Request,
    ScanCursor,
    ScanPage,
    ScanRequest,
)
from zephyr.redis.requests import replies_for, request_for
from zephyr.ring.slots import key_slot

FAULTS = ("kill", "hang", "pause", "stutter", "flicker", "cut off", "blocked TCP", "hang after work", "slow link")
"""A flicker is a series of stalls that end about when the others notice them, and so causes the most concurrent rounds.
The work before a hang is a long update."""
CASES = len(FAULTS) * SETTINGS.replicas
LATENCY_MAX_S = 0.001
PATH = Path(Uniform(0.0001, LATENCY_MAX_S))
STEP_S = 0.002
"""The time between two requests while the fault begins or ends."""
CALM_STEP_S = 0.02
SLOWEST_MAX_S = 0.5
COLD_KEYS = 20
SCRIPT = b"local n = redis.call('incr', KEYS[1]) redis.call('publish', 'counted', n) return n"
LARGE_FIELDS = 2000
LONG_FIELDS = 20_000
SLOW_LINK_BYTES_PER_S = 2e6
LARGE_VALUE_BYTES = 600_000
POPS_SHARE = 0.3
"""The share of steps in which a `PopClient` sends a request too."""
POPS_DATABASES = (0, 16)


class _Counter:
    """The replies to the increments of one number."""

    def __init__(self, increment: list[bytes], read: list[bytes]) -> None:
        self.increment = increment
        self.read = read
        self.replies: list[int] = []
        self.unknown_count = 0

    def take(self, reply: Any) -> None:
        if reply is UNKNOWN:
            self.unknown_count += 1
        elif isinstance(reply, int):
            self.replies.append(reply)
        else:
            assert [text for _, _, text in reply.publications] == [b"%d" % reply.reply], "a script has other messages"
            self.replies.append(reply.reply)

    def check_read(self, least: int, reply: Any) -> None:
        assert reply is UNKNOWN or int(reply or 0) >= least, f"{self.read} gives {reply} after {least}"

    def check_total(self, reply: Any) -> None:
        total, replies = int(reply or 0), self.replies
        assert len(set(replies)) == len(replies), f"two increments of {self.read[1]!r} have the same reply"
        assert max(replies, default=0) <= total, f"an increment of {self.read[1]!r} is lost"
        assert total <= len(replies) + self.unknown_count, f"an increment of {self.read[1]!r} is doubled"


class TakeoverRun(LossCluster):
    """One fault of one owner."""

    def __init__(self, seed: int, node_count: int) -> None:
        super().__init__(seed, node_count, replace(SETTINGS, redis="6379"))
        self.simulation.set_path(PATH)
        self.fault = FAULTS[seed % CASES // SETTINGS.replicas]
        self.rank = seed % SETTINGS.replicas
        self.failures: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """Name of a key -> the number of its failed requests, by their reason."""
        self.slowest_s = 0.0
        self._healthy: list[NodeId] = self.ids
        self._keys: dict[str, bytes] = {}
        self._counters: dict[str, _Counter] = {}
        self._pop_clients: list[PopClient] = []
        self._is_locked = False
        self._failed_s = inf
        self._has_last_copy = False
        self._listing: tuple[RequestHandle, float] | None = None
        """The page that is being listed, and when it began."""
        self._open: list[tuple[RequestHandle, Callable[[Outcome], None]]] = []

    def run(self) -> dict[str, float]:
        """Play the run, and return its figures. Raises AssertionError."""
        self.play(self._break)
        failed_count = sum(reasons.total() for reasons in self.failures.values())
        case = f"{self.fault} of owner {self.rank + 1}"
        assert not self.failures.keys() - {"reset"}, f"{case}: requests fail: {dict(self.failures)}"
        if self.fault != "slow link":
            assert failed_count or self.slowest_s < SLOWEST_MAX_S, f"{case}: a request takes {self.slowest_s:.2f} s"
        else:
            assert not self.takeovers(), f"{case}: updates are taken over: {dict(self.takeovers())}"
        return {
            "failed requests": failed_count,
            "slowest ms": 1000 * self.slowest_s,
            "takeovers": self.takeovers().total(),
        }

    def takeovers(self) -> Counter[str]:
        """Return the number of takeovers, by their result."""
        return sum((node.coordinator.updates.forwards.takeovers for node in self.nodes()), Counter())

    def play(self, trouble: Callable[[NodeId], None]) -> None:
        """Start the cluster and the clients, cause trouble for one owner, and check the counters."""
        self.heal()
        self.simulation.wait(3)
        owners = self.nodes()[0].ring.owners(0)
        self._healthy = [node_id for node_id in self.ids if node_id != owners[self.rank]]
        self._make_keys(owners)
        self.send_for(self.rng.uniform(0.4, 0.5))
        trouble(owners[self.rank])
        self._finish()
        for name, counter in self._counters.items():
            self._send(name, counter.read, counter.check_total)
        for client in self._pop_clients:
            client.check_rest()
        self._finish()
        self.simulation.check_buffers()

    def _make_keys(self, owners: tuple[NodeId, ...]) -> None:
        ring, cold = self.nodes()[0].ring, [f"cold-{number}" for number in range(COLD_KEYS)]
        self._keys = {name: name.encode() for name in cold}
        for name in ("hot", "script", "large", "lock", "reset", "listed", "bulk"):
            candidates = (f"{name}-{number}".encode() for number in count())
            self._keys[name] = next(key for key in candidates if ring.owners(key_slot(key)) == owners)
        tag = b"{%b}" % self._keys["hot"]
        self._pop_clients = [PopClient(tag, self.rng, partial(self._send_in, number)) for number in POPS_DATABASES]
        for name in ("hot", *cold):
            self._counters[name] = _Counter([b"incr", self._keys[name]], [b"get", self._keys[name]])
        script, large = self._keys["script"], self._keys["large"]
        self._counters["script"] = _Counter([b"eval", SCRIPT, b"1", script], [b"get", script])
        self._counters["large"] = _Counter([b"hincrby", large, b"sum", b"1"], [b"hget", large, b"sum"])
        self._send("large", [b"hset", large, *(b"%040d" % number for number in range(2 * LARGE_FIELDS))])
        self._send("listed", [b"set", self._keys["listed"], b"value"])
        self._finish()

    def _break(self, victim: NodeId) -> None:
        simulation = self.simulation
        if self.fault == "slow link":
            self._send_large_values()
            return
        if self.fault == "hang after work":
            self._send("bulk", [b"hset", self._keys["bulk"], *(b"%d" % number for number in range(2 * LONG_FIELDS))])
            self._finish()
        self._begin_listing(victim)
        if self.fault in ("stutter", "flicker"):
            for _ in range(4 if self.fault == "stutter" else 10):
                stall_s = 0.4 if self.fault == "stutter" else self.rng.uniform(0.1, 0.16)
                simulation.pause(victim, stall_s)
                self.send_for(stall_s * self.rng.uniform(1.5, 2.5))
            return
        faults: dict[str, Callable[[NodeId], None]] = {
            "kill": simulation.crash,
            "cut off": simulation.split,
            "blocked TCP": lambda node_id: simulation.tcp_stalled.update({node_id: True}),
        }
        faults.get(self.fault, simulation.stop)(victim)
        self.send_for(0.5)
        self.send_for(2.5, CALM_STEP_S)
        if self.fault == "blocked TCP":
            simulation.tcp_stalled.clear()
            self.send_for(2.5, CALM_STEP_S)
        elif self.fault == "pause":
            simulation.resume(victim)
            self.send_for(2.5)
        else:
            end_s = simulation.now_s + SETTINGS.evict_after + 20
            while victim in simulation.node(self._healthy[0]).coordinator.replica.member_ids():
                assert simulation.now_s < end_s, f"{victim} stays in the ring"
                self.send_for(0.5, CALM_STEP_S)

    def _send_large_values(self) -> None:
        """Store a large value, and then update it by a small command."""
        self.simulation.limit_links(SLOW_LINK_BYTES_PER_S)
        key = self._keys["bulk"]
        for command in ([b"setnx", key, incompressible(LARGE_VALUE_BYTES)], [b"expire", key, b"1000"]):
            self._send("bulk", command)
            self.send_for(SETTINGS.request_timeout, CALM_STEP_S)

    # --- the listing ----------------------------------------------------------------------------------

    def _begin_listing(self, victim: NodeId) -> None:
        key = self._keys["listed"]
        self._failed_s = self.simulation.now_s - 2 * LATENCY_MAX_S  # Calls that are on their way get no reply either.
        self._has_last_copy = self.fault != "kill" and self.rng.random() < 0.5
        for node_id in self.ids:
            if self._has_last_copy and node_id != victim:
                self.simulation.node(node_id).store.lose(key_slot(key), key)

    def _list(self) -> None:
        """Ask for the next page, once the last one has come. The wait for a last copy belongs to one coordinator."""
        simulation, key = self.simulation, self._keys["listed"]
        if self._listing is None:
            request = ScanRequest(key, 1, ScanCursor(key_slot(key), b""), end_slot=key_slot(key) + 1)
            self._listing = simulation.submit(self._healthy[0], request), simulation.now_s
        handle, began_s = self._listing
        page = None if isinstance(handle, Outcome) else simulation.surveys.pop(handle, None)
        timeout_end_s = self._failed_s + SETTINGS.request_timeout
        if isinstance(page, ScanPage):
            self._listing = None
            assert page.failure is None, f"a page fails: {page.detail}"
            assert page.keys or (self._has_last_copy and simulation.now_s >= timeout_end_s), "a page lacks a key"
        elif simulation.now_s > began_s + SLOWEST_MAX_S:
            assert self._has_last_copy, "a page waits although the others have all keys"
            assert simulation.now_s < timeout_end_s + SLOWEST_MAX_S, "a page waits for a member once more"

    # --- the clients ----------------------------------------------------------------------------------

    def send_for(self, duration_s: float, step_s: float = STEP_S) -> None:
        """Send a request in each step, whether or not the earlier ones have ended."""
        for _ in range(round(duration_s / step_s)):
            name = self.rng.choice(("hot", "hot", "script", "large", "lock", "reset", "cold"))
            name = f"cold-{self.rng.randrange(COLD_KEYS)}" if name == "cold" else name
            key, counter = self._keys[name], self._counters.get(name)
            if name == "lock":
                self._send(name, [b"setnx", key, b"held"], self._on_locked)
            elif counter is None:
                self._send(name, self.rng.choice(([b"incr", key], [b"set", key, b"0"])))
            elif self.rng.random() < 0.2:
                self._send(name, counter.read, partial(counter.check_read, max(counter.replies, default=0)))
            else:
                self._send(name, counter.increment, counter.take)
            if self._pop_clients and self.rng.random() < POPS_SHARE:
                self.rng.choice(self._pop_clients).act()
            if self._failed_s < inf:
                self._list()
            self._step(step_s)

    def _on_locked(self, reply: Any) -> None:
        if reply == 1:
            assert not self._is_locked, "the lock has two holders"
            self._is_locked = True
            self.simulation.at(self.simulation.now_s + self.rng.uniform(0, CALM_STEP_S), self._unlock)

    def _unlock(self) -> None:
        self._is_locked = False
        self._send("lock", [b"getdel", self._keys["lock"]], _check_unlocked)

    def _send(self, name: str, command: list[bytes], take: Callable[[Any], None] | None = None) -> None:
        self._submit(name, self._keys[name], command, take)

    def _send_in(self, database: int, command: list[bytes], take: Callable[[Any], None]) -> None:
        self._submit(command[1].decode(), record_key(database, command[1]), command, take)

    def _submit(self, name: str, key: Key, command: list[bytes], take: Callable[[Any], None] | None) -> None:
        request = request_for(key, [command], SETTINGS.value_max)
        handle = self.simulation.submit(self.rng.choice(self._healthy), request)
        began_s = self.simulation.now_s

        def end(outcome: Outcome) -> None:
            self.slowest_s = max(self.slowest_s, self.simulation.now_s - began_s)
            if outcome.failure is not None:
                self.failures[name][f"{outcome.failure.value}: {outcome.detail}"] += 1
            if take is not None and outcome.failure in (None, Failure.UNKNOWN):
                take(UNKNOWN if outcome.failure else self._reply(request, command, outcome))

        self._open.append((handle, end))

    def _reply(self, request: Request, command: list[bytes], outcome: Outcome) -> Any:
        return replies_for(request, [command], outcome, self.simulation.instant().unix_ms, SETTINGS.value_max)[0]

    def _step(self, step_s: float) -> None:
        self.simulation.wait(step_s)
        waiting, self._open = self._open, []
        for handle, end in waiting:
            if self.simulation.has_ended(handle):
                end(self.simulation.outcome(handle))
            else:
                self._open.append((handle, end))

    def _finish(self) -> None:
        end_s = self.simulation.now_s + 3 * SETTINGS.request_timeout
        while self._open or self._is_locked:
            assert self.simulation.now_s < end_s, "a request never ends"
            self._step(STEP_S)


def _check_unlocked(reply: Any) -> None:
    assert reply is not None, "the lock was released twice"


def run_case(case: Case, *, keeps_log: bool = False) -> Result:
    """Play one run."""
    run = TakeoverRun(case.seed, case.nodes)
    return run.result(case, run.run, keeps_log=keeps_log)
