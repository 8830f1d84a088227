"""Plays one sequence of an operator's actions.

Before each action, the keys are read and written (`zephyr.chaos.sim.operations.keys`). After the last one, the cluster
settles, and they are read and written again. Then a partition is healed, etcd and all nodes are started, and the keys
are read once more.

A sequence must keep the rules for keys, those of the modules `sides` and `rules`, and then those of
`zephyr.chaos.sim.judges.page_judge`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations
from math import inf
from typing import Final

from zephyr.chaos.sim.judges.page_judge import PageJudge
from zephyr.chaos.sim.loss_watch import LossWatch
from zephyr.chaos.sim.operations.calm import has_unnoticed_repair, has_unnoticed_silence, is_calm, is_whole, progress_of
from zephyr.chaos.sim.operations.keys import Keys, ViolationError
from zephyr.chaos.sim.operations.rules import ExitJudge, can_confirm, judge_loss_reports
from zephyr.chaos.sim.operations.sides import SideJudge
from zephyr.chaos.sim.operations.steps import (
    BRIEF_FAULTS,
    LASTING_PHASES,
    SETTLED,
    SILENCES,
    SPLITS,
    STOPPING,
    SUSPENSIONS,
    WAITING_ACTIONS,
    Cluster,
    Sequence,
    Step,
)
from zephyr.chaos.sim.operations.symmetry import Symmetry
from zephyr.chaos.sim.operations.world import World
from zephyr.protocol.events import DrainRequested, SilentEvictionRequested, StopRequested
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord

LOOK_S: Final = 0.01
LOOK_CLOSELY_S: Final = 0.001
"""While the ring changes, because `switch` takes only a few round trips."""
CALM_S: Final = 0.3
QUIET_S: Final = 5.0
"""A cluster has settled when nothing has changed for this long, or for `CALM_S` if nobody is missed. It is longer than
each timeout of `settings_for` that changes the ring."""
SETTLE_MAX_S: Final = 60.0
BRIEF_S: Final = 0.7
"""A phase lasts this long after a signal: until the node has begun to decide, but not until it stops waiting."""
UNNOTICED_S: Final = 0.6
"""A brief fault outlasts the requests that wait for its node, but is too short for a removal or the end of a lease."""
AGED_S: Final = 2.0
"""No partition begins sooner after the first values. Guarantee 5 does not cover a value from just before a cut."""


class RefusedError(Exception):
    """The cluster has refused an admin command, so the sequence does not exist."""


class Play:
    """A cluster, and the sequence that has been played on it."""

    def __init__(self, cluster: Cluster) -> None:
        self.sequence = Sequence(cluster)
        self.world = world = World(cluster)
        self.watch = LossWatch(world)
        self.page = PageJudge(world)
        self.symmetry = Symmetry(world, self.watch)
        self._exits = ExitJudge(world)
        self._sides = SideJudge(world)
        self._moment = SETTLED
        """The moment of the next action."""
        self._release_s = inf
        """Virtual second at which the held phase goes on. It does so earlier when all signalled nodes have exited."""
        for number in range(1, cluster.nodes + 1):
            world.launch(f"n{number}")
        self.keys = Keys(world, self.watch, self._wait)
        self._become_whole()
        self.keys.fill()
        self._aged_s = world.now_s + AGED_S

    @property
    def record(self) -> RingRecord | None:
        """The newest record that a node uses, or the last such."""
        return self.watch.record

    # --- a sequence -------------------------------------------------------------------------------------

    def play(self, steps: tuple[Step, ...]) -> None:
        """Take each step at its moment."""
        for step in steps:
            self.reach(step.moment)
            self.act(step)

    def reach(self, moment: str) -> None:
        """Let time pass until a moment. Then read and write."""
        if moment not in self.moments():
            raise RefusedError(f"the cluster settles without the phase {moment}")
        self.stay(moment)

    def moments(self) -> Iterator[str]:
        """Let time pass until the cluster has settled. Yield each phase when it is first seen, and then `SETTLED`."""
        world, seen = self.world, set()
        state, changed_s, until_s = None, world.now_s, world.now_s + SETTLE_MAX_S
        while True:
            phases = world.phases()
            for phase in phases if not world.held else []:
                if phase not in seen:
                    seen.add(phase)
                    yield phase
            is_stopping = not world.paused.issuperset(world.signalled)
            is_passing = world.held or world.loading or is_stopping or has_unnoticed_silence(world)
            is_passing = is_passing or (world.now_s - changed_s >= QUIET_S and has_unnoticed_repair(world))
            if (following := progress_of(world)) != state or is_passing:
                state, changed_s = following, world.now_s
            quiet_s = world.now_s - changed_s
            if quiet_s >= QUIET_S or (CALM_S <= quiet_s < CALM_S + LOOK_S and is_calm(world, self.record)):
                yield SETTLED
                return
            if world.now_s > until_s:
                raise ViolationError(f"restless: {self.record}")
            is_changing = self.record is not None and self.record.step != "settled" and quiet_s < CALM_S
            self._wait(LOOK_CLOSELY_S if is_changing else LOOK_S)

    def stay(self, moment: str) -> None:
        """Hold the moment that has just come, and read and write in it."""
        world, self._moment = self.world, moment
        world.record("operator", f"sees {moment}")
        self._release_s, self.sequence = inf, self.sequence.then(Step("nothing", moment=moment))
        if moment != SETTLED:
            world.hold(moment)
        if moment != STOPPING:  # It cannot be held, and would be over after the writes.
            world.missing.clear()
            serving = self._sides.judge(is_settled=moment == SETTLED)
            must_serve = moment == SETTLED and can_confirm(world, self.record, self._sides.unproven())
            settled = self.record if must_serve else None
            for side in world.sides() if world.cut_off else [world.machines]:
                with self.keys.through(side):
                    self.keys.read(settled)
            with self.keys.through(serving or world.machines):
                self.keys.write_round()

    def finish(self) -> None:
        """Start all that does not run in a settled cluster, and judge it. Raises ViolationError."""
        world = self.world
        self.stay(SETTLED)
        world.record("operator", "starts everything")
        world.heal()
        world.restore_etcd()
        self._resume()
        for node_id in world.down():
            world.launch(node_id)
        world.missing.clear()
        self._become_whole()
        self.keys.read(is_whole=True)
        self.keys.read(is_whole=True, quorum="all")
        if self.keys.wrong_failure:
            raise ViolationError(self.keys.wrong_failure)
        judge_loss_reports(world, self.watch, self._wait)
        if self.page.failure:
            raise ViolationError(self.page.failure)

    # --- actions ----------------------------------------------------------------------------------------

    def choices(self, *, is_symmetric: bool = True) -> list[Step]:
        """Return the steps that are possible now.

        The search asks with symmetry: one node then stands for all that are in its state, and `pause` for all pauses.
        It also silences only one node at a time, and leaves etcd with that node, which is the hardest partition.
        Of the brief faults, it plays only `stall`, and only in a settled cluster that has several replicas.
        """
        world, cluster, record = self.world, self.sequence.cluster, self.record
        down, running = world.down(), list(world.running())
        alive = [node_id for node_id in world.ids if node_id not in down]
        serving = [node_id for node_id in alive if node_id not in world.signalled and node_id not in world.paused]
        owning = (
            [item for item in record.ids if item not in record.admin_commands.drained] if record and running else []
        )
        has_etcd = cluster.has_etcd and world.etcd_up
        targets = {
            "term": serving,
            "kill": alive,
            "start": down,
            "drain": owning,
            "cut-etcd": [item for item in running if has_etcd and item not in world.cut_from_etcd],
            "pause": [item for item in running if not world.paused and item in serving],
        }
        targets |= dict.fromkeys(() if is_symmetric else SUSPENSIONS, targets["pause"])
        if not is_symmetric:
            targets |= dict.fromkeys(BRIEF_FAULTS, [] if world.cut_off else targets["pause"])
        elif self._moment == SETTLED and cluster.replicas > 1 and not world.cut_off:
            targets["stall"] = targets["pause"]
        steps = []
        for action, node_ids in targets.items():
            kinds = {self.symmetry.describe(item) if is_symmetric else item: item for item in reversed(node_ids)}
            steps += [Step(action, node_id) for node_id in sorted(kinds.values())]
        steps += self._silences(is_symmetric=is_symmetric)
        possible = {
            "term-all": len(serving) > 1,
            "stop": not set(running) <= set(world.signalled),
            "start-all": len(down) > 1,
            "add": len(world.ids) == cluster.nodes,
            "etcd-stop": has_etcd,
            "etcd-start": not world.all_reach_etcd,
            "resume": bool(world.paused),
            "heal": bool(world.cut_off),
            "evict": bool(self._evicting()),
        }
        steps += [Step(action) for action, is_possible in possible.items() if is_possible]
        steps += [
            step._replace(is_lasting=True)
            for step in steps
            if step.action in WAITING_ACTIONS and self._moment in LASTING_PHASES
        ]
        return [step._replace(moment=self._moment) for step in steps]

    def _silences(self, *, is_symmetric: bool) -> list[Step]:
        world, has_etcd = self.world, self.sequence.cluster.has_etcd
        running = list(world.running())
        splits = () if world.cut_off else SPLITS if has_etcd and world.all_reach_etcd else SPLITS[:1]
        if is_symmetric:
            kinds = sorted({self.symmetry.describe(item): item for item in reversed(running)}.values())
            actions = ("power-off", *splits[:2][-1:]) if running[1:] else ()
            return [Step(action, node_id) for action in actions for node_id in kinds]
        targets = {"power-off": running} | dict.fromkeys(splits, world.machines)
        return [
            Step(action, ",".join(named))
            for action, node_ids in targets.items()
            for count in (1, 2)
            for named in combinations(node_ids, count)
        ]

    def _evicting(self) -> list[NodeId]:
        """Return the outvoted nodes whose silent members are really down."""
        down = set(self.world.down())
        nodes = [(host, node.reconciler) for host, node in self.world.running().items()]
        return [host for host, it in nodes if it.announced_outvoted and down.issuperset(it.silent_members())]

    def act(self, step: Step) -> None:
        """Take an action. Raises RefusedError."""
        world = self.world
        self.sequence = self.sequence._replace(steps=(*self.sequence.steps[:-1], step))
        if step.action != "nothing" and step not in self.choices(is_symmetric=False):
            raise RefusedError(f"{step} is not possible")
        if refusal_reason := self.refusal_reason(step):
            raise RefusedError(f"{step.action}: {refusal_reason}")
        world.record("operator", str(step))
        self._sides.note_action(self.record if step.action in SILENCES else None)
        self._take(step)
        if step.action in WAITING_ACTIONS and step.moment in LASTING_PHASES:
            self._release_s = world.now_s + (world.settings.drain_timeout if step.is_lasting else BRIEF_S)
        else:
            world.release()

    def _take(self, step: Step) -> None:
        world = self.world
        node_ids, down = set(step.node_ids or world.ids), set(world.down())
        match step.action:
            case "term" | "term-all":
                for node_id in sorted(node_ids - down - world.paused):
                    world.terminate(node_id)
            case "start" | "start-all":
                for node_id in sorted(node_ids & down):
                    world.launch(node_id)
            case "kill" | "power-off":
                self._kill(step)
            case "add":
                world.launch(f"n{len(world.ids) + 1}")
            case "stop" | "drain" | "evict":
                self._command(step)
            case "stall" | "flap":
                self.keys.write_around(step.node_id, self._brief_fault(step))
            case _:
                self._switch_fault(step)

    def _kill(self, step: Step) -> None:
        world = self.world
        if step.action == "power-off":
            world.powered_off.update(step.node_ids)
        for node_id in step.node_ids:
            world.end(node_id)
            self.symmetry.note_kill(node_id)
        self.watch.look()

    def _command(self, step: Step) -> None:
        world = self.world
        if step.action == "stop":
            self._exits.has_order = True
            world.order(self._asked(), StopRequested())
        elif step.action == "drain":
            world.order(self._asked(), DrainRequested(step.node_id, is_drained=True))
        else:
            world.order(self._evicting()[0], SilentEvictionRequested())

    def _switch_fault(self, step: Step) -> None:
        world = self.world
        match step.action:
            case "etcd-stop":
                world.switch_etcd(is_up=False)
            case "cut-etcd":
                world.cut_etcd(*world.cut_from_etcd, step.node_id)
            case "etcd-start":
                world.restore_etcd()
            case "split" | "split-with-etcd" | "split-without-etcd":
                self._wait(max(0.0, self._aged_s - world.now_s))
                self.watch.follow()
                world.partition(step.node_ids)
                if step.action != "split":
                    has_etcd = step.action == "split-with-etcd"
                    world.cut_etcd(*(item for item in world.machines if (item in world.cut_off) != has_etcd))
            case "heal":
                world.heal()
            case "resume":
                self._resume()
            case "pause" | "suspend" | "suspend-late":
                self.watch.follow()
                self._exits.ever_paused.add(step.node_id)
                world.freeze(step.node_id, SUSPENSIONS.get(step.action))

    @contextmanager
    def _brief_fault(self, step: Step) -> Iterator[None]:
        world, until_s = self.world, self.world.now_s + UNNOTICED_S
        self.watch.follow()
        if step.action == "stall":
            self._exits.ever_paused.add(step.node_id)
            world.freeze(step.node_id)
        else:
            world.partition(step.node_ids)
        yield
        while world.now_s < until_s:
            self._wait(LOOK_S)
        if step.action == "stall":
            self._resume()
        else:
            world.end_partition()

    def _resume(self) -> None:
        if self.world.paused:
            self._exits.resumed_s = self.world.now_s
        self.world.thaw()
        self.watch.look()

    def refusal_reason(self, step: Step) -> str:
        """Return why the cluster refuses an admin command. Empty for any other action."""
        if step.action == "evict":
            return self.world.node(self._evicting()[0]).reconciler.any_eviction_refusal_reason()
        if step.action not in ("stop", "drain"):
            return ""
        node = self.world.node(self._asked())
        return (
            node.stop_refusal_reason()
            if step.action == "stop"
            else node.drain_refusal_reason(step.node_id, is_drained=True)
        )

    def _asked(self) -> NodeId:
        """Return the node that gets admin commands."""
        return min(self.world.running(), key=lambda node_id: node_id in self.world.signalled)

    # --- time -------------------------------------------------------------------------------------------

    def _wait(self, lasts_s: float) -> None:
        world = self.world
        world.wait(lasts_s)
        self.watch.look()
        world.note_caught_up()
        for node_id, simulated in list(world.nodes.items()):
            self._exits.judge(node_id)
            if simulated.stopped:
                self._note_exit(node_id)
        if world.now_s >= self._release_s:
            self._release_s = inf
            world.release()

    def _note_exit(self, node_id: NodeId) -> None:
        world = self.world
        self.symmetry.note_exit(node_id)
        world.end(node_id)
        if not world.signalled and self._release_s < inf:
            self._release_s = world.now_s

    def _become_whole(self) -> None:
        world, until_s = self.world, self.world.now_s + SETTLE_MAX_S
        while not is_whole(world, self.record):
            if world.now_s > until_s:
                reasons = [f"{node_id}: {why}" for node_id, node in world.running().items() for why in node.readiness()]
                raise ViolationError(f"unready: {'; '.join(reasons) or self.record}")
            self._wait(5 * LOOK_S)
            for node_id in world.down():  # It was paused, and has only now learned of a full stop.
                world.launch(node_id)
