"""Random runs of publishers and subscribers. One seed is one run.

    bit of the seed   0                                           1
    1                 an operator runs `PlannedChanges`           there are `random_faults`, graceful stops among them
    2                 nodes that stop hand their data off         they save it
    4                 subscribers are many, and come back         they come and go, so that there are often none

Each run draws its own rate of messages: after a rare one, no later message reveals its loss. Some are published by a
script that writes a key of its own. `zephyr.chaos.checks.messages` judges the run.

Faults can overlap so that no majority ever runs, above all with two nodes. If too little was served by their end, the
clients go on for as long again, and the cluster must serve them then.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count
from math import ceil

from zephyr.chaos.checks.history import Run
from zephyr.chaos.checks.messages import NOTICED_WITHIN_S, Sent, Subscription, check_messages
from zephyr.chaos.checks.verdicts import SERVED_LEAST, SERVED_SHARE_LEAST, Report, is_enough_served
from zephyr.chaos.sim.judges.recorded import SETTLE_S, RecordedSimulation
from zephyr.chaos.sim.nemesis.faults import SETTINGS
from zephyr.chaos.sim.nemesis.planned_changes import PlannedChanges
from zephyr.chaos.sim.nemesis.random_faults import SKEW_MAX_MS, RandomFaults
from zephyr.chaos.sim.world.simulator import SimulatedNode
from zephyr.protocol.events import DropSubscribers, PushMessage
from zephyr.protocol.model import Failure, Outcome, PublishRequest, SubscribeRequest, UpdateRequest
from zephyr.protocol.pubsub import CHANNEL, PATTERN, UNKNOWN_PUBLICATIONS, Publication
from zephyr.redis.replies import Publishing
from zephyr.ring.slots import key_slot

NODES = (3, 5, 4, 2, 5, 3, 4)
WARM_S = 5.0
HEALTHY_S = 14.0
FAULTY_S = 30.0
SHUTDOWN_DELAYS_S = (0.0, 1.0)
CHANNELS = (b"news", b"notes", b"sport")
NAMES = ((CHANNEL, b"news", CHANNELS[:1]), (PATTERN, b"n*", CHANNELS[:2]), (PATTERN, b"*", CHANNELS))
"""(kind, name, the channels that it covers)."""
PAUSES_S = (0.05, 0.5, 4.0)
"""Average times between two requests of a publisher."""
STAYS_S = {True: (0.3, 10.0, 60.0), False: (0.1, 1.0, 10.0)}
"""Times after which a subscriber leaves, by whether there are many."""
SLOW_SHARE = 0.2
SLOW_S = 0.3
"""Some scripts publish this long after their write, as in a transaction with a slow key."""
SCRIPT = b"redis.call('set', KEYS[1], 1); redis.call('publish', ARGV[1], KEYS[1])"


def node_count(seed: int) -> int:
    """Return the number of nodes for a seed."""
    return NODES[seed % len(NODES)]


def replay_command(seed: int, node_count: int) -> str:
    """Return the command that repeats a run and prints its violations."""
    return f"python -m zephyr.chaos.simulate --scenario messages --seed {seed} --nodes {node_count}"


def _is_stopping(simulated: SimulatedNode) -> bool:
    return simulated.node.member.state != "serving"


class MessagesRun(RandomFaults):
    """One seed."""

    def __init__(self, seed: int, nodes: int = 0) -> None:
        """`nodes` 0 selects `node_count` of the seed."""
        self._rng = random.Random(f"messages/{seed}")
        ids = [f"n{number}" for number in range(1, (nodes or node_count(seed)) + 1)]
        self.is_healthy, self._is_crowded = not seed & 1, not seed & 4
        settings = replace(
            SETTINGS, redis="6379", state_dir="state" if seed & 2 else "",
            shutdown_delay=self._rng.choice(SHUTDOWN_DELAYS_S),
        )  # fmt: skip
        run = Run(
            "messages", tuple(ids), settings.replicas, 0, SKEW_MAX_MS, settings.request_timeout, SETTLE_S, seed=seed,
            replay=replay_command(seed, len(ids)),
        )  # fmt: skip
        end_s = WARM_S + (HEALTHY_S if self.is_healthy else FAULTY_S)
        super().__init__(RecordedSimulation(seed, settings=settings, run=run), ids, end_s)
        self.messages: dict[bytes, Sent] = {}
        self.subscriptions: dict[int, tuple[Subscription, SimulatedNode]] = {}
        self._scripted: set[bytes] = set()
        self._used: set[str] = set()
        """The addresses of the processes that have been ready."""
        self._next_number = count(1).__next__
        self._clients_end_s = end_s
        self._pause_s = self._rng.choice(PAUSES_S)
        self._share_of_scripts = self._rng.choice((0.0, 0.3)) if settings.runs_scripts else 0.0
        self.simulation.tell_subscribers = self._tell

    def run(self) -> Report:
        """Play the whole run, and judge it."""
        simulation = self.simulation
        simulation.tick_etcd(0.5, self.faults_end_s + FAULTY_S + NOTICED_WITHIN_S + 1)
        for node_id in self.ids:
            simulation.clock_offsets_ms[node_id] = 0
            if not self.is_healthy or node_id != self.ids[-1]:
                simulation.at(0.2 * self.ids.index(node_id), partial(simulation.start, node_id))
            simulation.at(WARM_S, partial(self._publish, node_id))
        for _ in range(2 * len(self.ids) if self._is_crowded else 1):
            simulation.at(WARM_S + self._rng.uniform(0, 2), self._subscribe)
        if self.is_healthy:
            PlannedChanges(simulation, self.ids, self._rng).play(WARM_S + 2, self.faults_end_s)
        else:
            simulation.record("plan", ", ".join(self.kinds + ["kill"] * self.kills))
            self._begin_faults(WARM_S + 1)
        simulation.run_until(self.faults_end_s)
        if not self.is_healthy and not is_enough_served(len(self.messages), self._served, self._served_least):
            self._clients_end_s += FAULTY_S
        end_s = self._clients_end_s + NOTICED_WITHIN_S + 1
        simulation.run_until(end_s)
        for key in self._scripted:
            self.messages[key].is_owed |= self._holders(key) > 0
        messages, subscriptions = [*self.messages.values()], [item for item, _ in self.subscriptions.values()]
        for subscription in subscriptions:
            subscription.ended_s = min(subscription.ended_s, end_s)
        verdicts = check_messages(messages, subscriptions, simulation.history.faults, is_healthy=self.is_healthy)
        simulation.check_buffers()
        return Report(verdicts, len(messages), self._served, self._served_least)

    @property
    def _served(self) -> int:
        return sum(sent.outcome == "ok" for sent in self.messages.values())

    @property
    def _served_least(self) -> int:
        planned = len(self.ids) * (self._clients_end_s - WARM_S) / self._pause_s
        return min(SERVED_LEAST, ceil(SERVED_SHARE_LEAST * planned))

    def _holders(self, key: bytes) -> int:
        return sum(bool(item.node.store.stored(key_slot(key), key)) for item in self.simulation.nodes.values())

    def _serving(self, node_id: str) -> SimulatedNode | None:
        """Clients of a healthy cluster wait until a new node is ready. Then they use it until it exits."""
        simulated = self.simulation.nodes[node_id] if self.simulation.is_running(node_id) else None
        if simulated is None or not self.is_healthy:
            return simulated
        if not simulated.node.readiness():
            self._used.add(simulated.address)
        return simulated if simulated.address in self._used else None

    # --- publishers ---------------------------------------------------------------------------------------

    def _publish(self, node_id: str) -> None:
        """Send the next request of a node's client. Like its connection, it waits only for scripts."""
        simulation, rng, simulated = self.simulation, self._rng, self._serving(node_id)

        def go_on() -> None:
            self._after(rng.expovariate(1 / self._pause_s), lambda: self._publish(node_id))

        if simulation.now_s > self._clients_end_s:
            return
        if simulated is None:
            self._after(0.01, lambda: self._publish(node_id))  # It is the first to publish at a new process.
        elif rng.random() < self._share_of_scripts:
            self._run_script(simulated, self._new_message(simulated), go_on)
        else:
            messages = [self._new_message(simulated) for _ in range(rng.choice((1, 1, 3)))]
            publications: list[Publication] = [(CHANNEL, sent.channel, sent.name.encode()) for sent in messages]
            simulation.submit_then(
                simulated, PublishRequest(publications), lambda outcome: self._complete(messages, outcome)
            )
            go_on()

    def _new_message(self, simulated: SimulatedNode) -> Sent:
        sent = Sent(simulated.address, self._next_number(), self._rng.choice(CHANNELS), self.simulation.now_s)
        sent.may_be_refused = _is_stopping(simulated)
        self.messages[sent.name.encode()] = sent
        return sent

    def _complete(self, messages: list[Sent], outcome: Outcome) -> None:
        for index, sent in enumerate(messages):
            sent.completed_s = self.simulation.now_s
            if outcome.failure is None:
                sent.outcome, sent.is_owed, sent.receivers = "ok", True, outcome.replies[index]
            elif outcome.failure is not Failure.UNKNOWN:
                sent.outcome = "fail"
            self.simulation.record(sent.connection, f"published {sent.name} {sent.outcome} {outcome.detail}")

    def _run_script(self, simulated: SimulatedNode, sent: Sent, go_on: Callable[[], None]) -> None:
        """Do what `zephyr.api.resp.run.fan_out.run_alone` does."""
        simulation, key = self.simulation, sent.name.encode()
        if simulated.node.hub.owe():
            sent.outcome = "fail"
            go_on()
            return

        def on_published(outcome: Outcome) -> None:
            simulated.node.hub.settle()
            if sent.is_owed:
                self._complete([sent], outcome)

        def on_written(outcome: Outcome) -> None:
            reply = outcome.replies[0] if outcome.failure is None else None
            if simulated.stopped:
                pass
            elif isinstance(reply, Publishing):
                sent.is_owed = True
                simulation.submit_then(simulated, PublishRequest(reply.publications, is_owed=True), on_published)
            elif outcome.failure is Failure.UNKNOWN:
                simulation.submit_then(simulated, PublishRequest([UNKNOWN_PUBLICATIONS], is_owed=True), on_published)
            else:
                simulated.node.hub.settle()
                sent.outcome = "fail"
            go_on()

        self._scripted.add(key)
        block = [[b"eval", SCRIPT, b"1", key, sent.channel]]
        request = UpdateRequest(key, "commands", commands=block)
        if self.is_healthy and self._rng.random() < SLOW_SHARE:
            simulation.submit_then(simulated, request, lambda late: self._after(SLOW_S, partial(on_written, late)))
        else:
            simulation.submit_then(simulated, request, on_written)

    # --- subscribers --------------------------------------------------------------------------------------

    def _subscribe(self, simulated: SimulatedNode | None = None) -> None:
        simulation, rng = self.simulation, self._rng
        if simulation.now_s > self._clients_end_s:
            return
        target = simulated or self._serving(rng.choice(self.ids))
        if target is None or target.stopped:
            self._after(0.05, self._subscribe)
            return
        number, (kind, name, channels) = self._next_number(), rng.choice(NAMES)

        def on_outcome(outcome: Outcome) -> None:
            if outcome.failure is not None:
                self._after(0.05, self._subscribe)
            elif not outcome.existed:
                self._after(0, lambda: self._subscribe(target if simulation.is_running(target.host) else None))
            else:
                self.subscriptions[number] = Subscription(target.host, channels, simulation.now_s), target
                simulation.record(target.host, f"subscribed {number}")
                self._look_after(number, kind, name, simulation.now_s + rng.choice(STAYS_S[self._is_crowded]))

        simulation.submit_then(target, SubscribeRequest(number, kind, (name,)), on_outcome)

    def _look_after(self, number: int, kind: int, name: bytes, until_s: float) -> None:
        """End a subscription with its node or its time, and begin the next."""
        (subscription, simulated), now_s = self.subscriptions[number], self.simulation.now_s
        if simulated.stopped or (now_s >= until_s and self.simulation.is_running(simulated.host)):
            simulated.node.hub.subscribers.remove(number, kind, name)
            subscription.ended_s = min(subscription.ended_s, now_s)
        if subscription.ended_s <= now_s:
            self._after(0.0 if self._is_crowded else self._rng.choice((0.0, 5.0)), self._subscribe)
        else:
            self._after(0.1, lambda: self._look_after(number, kind, name, until_s))

    def _tell(self, effect: PushMessage | DropSubscribers) -> None:
        for number in effect.subscribers:
            subscription, simulated = self.subscriptions[number]
            if isinstance(effect, DropSubscribers):
                subscription.ended_s, subscription.dropped_for = self.simulation.now_s, effect.reason
                subscription.may_be_dropped = _is_stopping(simulated)
                self.simulation.record(subscription.node_id, f"dropped {number}: {effect.reason}")
                continue
            sent = self.messages[effect.text]
            subscription.received.append(sent)
            copies = min(SETTINGS.replicas, len(self.ids) - 1)  # One node may be out of the ring.
            needed = copies // 2 + 1 if self.is_healthy else 1
            if effect.text in self._scripted and self._holders(effect.text) < needed:
                subscription.too_early.append(sent)
