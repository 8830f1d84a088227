"""Plays one sequence of an operator's actions, and judges it.

Before each action, the keys are read and written (`zephyr.chaos.sim.operations.keys`). After the last one, the cluster
settles, and they are read and written again. Then etcd and all nodes are started, and the keys are read once more.
Beside the rules for keys, there are these:

    exited     a node exits that nobody has stopped
    stuck      a node has not exited by its drain timeout
    restless   the cluster does not settle
    unready    all nodes run, and they do not all become ready, in sync and confirmed members of one ring
    silent     a key was lost with its nodes, and no report of lost data has its slot, although the ring has survived
    alarmist   there is such a report, although no node was killed, ran out of time, missed a full stop, or lost its
               place after it had saved

If a sequence keeps all of these, those of `zephyr.chaos.sim.page_judge` follow.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from math import inf
from typing import Final

from zephyr.chaos.sim.copies import has_unchecked
from zephyr.chaos.sim.loss_watch import SPREAD_S, LossWatch
from zephyr.chaos.sim.operations.keys import Keys, ViolationError
from zephyr.chaos.sim.operations.steps import (
    LASTING_PHASES,
    LOADING,
    PATIENT_ACTIONS,
    SETTLED,
    STOPPING,
    Cluster,
    Sequence,
    Step,
)
from zephyr.chaos.sim.operations.world import World
from zephyr.chaos.sim.page_judge import PageJudge
from zephyr.protocol.events import DrainRequested, StopRequested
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
"""A phase lasts this long after a signal: until the node has begun to decide, but not until it loses patience."""
EXIT_LATE_S: Final = 1.0


class RefusedError(Exception):
    """The cluster has refused an admin command, so the sequence does not exist."""


class Play:
    """A cluster, and the sequence that has been played on it."""

    def __init__(self, cluster: Cluster) -> None:
        self.sequence = Sequence(cluster)
        self.world = world = World(cluster)
        self.watch = LossWatch(world)
        self.page = PageJudge(world)
        self._moment = SETTLED
        """The moment of the next action."""
        self._release_s = inf
        """Virtual second at which the held phase goes on. It does so earlier when all signalled nodes have exited."""
        self._has_order = False
        """Whether `zephyr stop` was ever accepted."""
        self._ever_paused: set[NodeId] = set()
        """They may have missed their signal. A full stop takes them along, as it does a node whose join it undoes."""
        self._saved: dict[NodeId, Hashable] = {}
        """What each node knew when it last exited."""
        self._resumed_s = -inf
        for number in range(1, cluster.nodes + 1):
            world.launch(f"n{number}")
        self.keys = Keys(world, self.watch, self._wait)
        self._become_whole()
        self.keys.fill()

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
            if (following := self._state()) != state or world.held or world.loading or is_stopping:
                state, changed_s = following, world.now_s
            quiet_s = world.now_s - changed_s
            if quiet_s >= QUIET_S or (CALM_S <= quiet_s < CALM_S + LOOK_S and self._is_calm()):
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
        if moment == SETTLED:
            self.watch.note_settled()
        else:
            world.hold(moment)
        if moment != STOPPING:  # It cannot be held, and would be over after the writes.
            world.missing.clear()
            must_serve = moment == SETTLED and self._can_confirm() and not self._is_check_held_up()
            self.keys.read(self.record if must_serve else None)
            self.keys.write_round()

    def finish(self) -> None:
        """Start all that does not run in a settled cluster, and judge it. Raises ViolationError."""
        world = self.world
        self.stay(SETTLED)
        world.record("operator", "starts everything")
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
        if len(self.watch.clusters) == 1:
            self._judge_loss_reports()
        if self.page.failure:
            raise ViolationError(self.page.failure)

    def _judge_loss_reports(self) -> None:
        if self.watch.to_report:
            # The loss may have been found a moment ago. Until the report has spread, no node may rule it out.
            for node in self.world.running().values():
                status = node.status(self.world.instant()).data_loss
                if status.is_assessed and not status.reports:
                    raise ViolationError(f"silent: {node.settings.id} says that no data was lost")
            self._wait(SPREAD_S)
        for node in self.world.running().values():
            reports = node.status(self.world.instant()).data_loss.reports
            if reports and not self.watch.lost_nodes:
                raise ViolationError(f"alarmist: {reports[0].summary()}")
        for node_id, key in self.watch.unreported():
            raise ViolationError(f"silent: {node_id} does not report the loss of {key.decode()}")

    # --- actions ----------------------------------------------------------------------------------------

    def choices(self, *, is_symmetric: bool = True) -> list[Step]:
        """Return the steps that are possible now. With symmetry, one node stands for all that are in its state."""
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
        steps = []
        for action, node_ids in targets.items():
            kinds = {self._describe(item) if is_symmetric else item: item for item in reversed(node_ids)}
            steps += [Step(action, node_id) for node_id in sorted(kinds.values())]
        possible = {
            "term-all": len(serving) > 1,
            "stop": not set(running) <= set(world.signalled),
            "start-all": len(down) > 1,
            "add": len(world.ids) == cluster.nodes,
            "etcd-stop": has_etcd,
            "etcd-start": not world.all_reach_etcd,
            "resume": bool(world.paused),
        }
        steps += [Step(action) for action, is_possible in possible.items() if is_possible]
        steps += [
            step._replace(is_lasting=True)
            for step in steps
            if step.action in PATIENT_ACTIONS and self._moment in LASTING_PHASES
        ]
        return [step._replace(moment=self._moment) for step in steps]

    def act(self, step: Step) -> None:
        """Take an action. Raises RefusedError."""
        world = self.world
        self.sequence = self.sequence._replace(steps=(*self.sequence.steps[:-1], step))
        if step.action != "nothing" and step not in self.choices(is_symmetric=False):
            raise RefusedError(f"{step} is not possible")
        if objection := self.objection(step):
            raise RefusedError(f"{step.action}: {objection}")
        world.record("operator", str(step))
        self._take(step)
        if step.action in PATIENT_ACTIONS and step.moment in LASTING_PHASES:
            self._release_s = world.now_s + (world.settings.drain_timeout if step.is_lasting else BRIEF_S)
        else:
            world.release()

    def _take(self, step: Step) -> None:
        world = self.world
        node_ids, down = {step.node_id} if step.node_id else set(world.ids), set(world.down())
        match step.action:
            case "term" | "term-all":
                for node_id in sorted(node_ids - down - world.paused):
                    world.terminate(node_id)
            case "start" | "start-all":
                for node_id in sorted(node_ids & down):
                    world.launch(node_id)
            case "kill":
                world.end(step.node_id)
                self.watch.look()
                self._saved[step.node_id] = "killed"
            case "add":
                world.launch(f"n{len(world.ids) + 1}")
            case "stop":
                self._has_order = True
                world.order(self._asked(), StopRequested())
            case "drain":
                world.order(self._asked(), DrainRequested(step.node_id, is_drained=True))
            case _:
                self._switch_fault(step)

    def _switch_fault(self, step: Step) -> None:
        world = self.world
        match step.action:
            case "etcd-stop":
                world.switch_etcd(is_up=False)
            case "cut-etcd":
                world.cut_etcd(*world.cut_from_etcd, step.node_id)
            case "etcd-start":
                world.restore_etcd()
            case "pause":
                self.watch.follow()
                self._ever_paused.add(step.node_id)
                world.freeze(step.node_id)
            case "resume":
                self._resume()

    def _resume(self) -> None:
        self._resumed_s = self.world.now_s if self.world.paused else self._resumed_s
        self.world.thaw()

    def objection(self, step: Step) -> str:
        """Return why the cluster refuses an admin command. Empty for any other action."""
        if step.action not in ("stop", "drain"):
            return ""
        node = self.world.node(self._asked())
        return node.stop_objection() if step.action == "stop" else node.drain_objection(step.node_id, is_drained=True)

    def _asked(self) -> NodeId:
        """Return the node that gets admin commands."""
        return min(self.world.running(), key=lambda node_id: node_id in self.world.signalled)

    # --- time -------------------------------------------------------------------------------------------

    def _wait(self, lasts_s: float) -> None:
        world = self.world
        world.wait(lasts_s)
        clusters = len(self.watch.clusters)
        self.watch.look()
        if 0 < clusters < len(self.watch.clusters) and not self.sequence.cluster.has_etcd:
            self.watch.is_split |= world.started_empty.issuperset(world.running())  # A new node has started alone.
        for node_id, simulated in list(world.nodes.items()):
            node = simulated.node
            record = node.reconciler.record
            may_lack_signal = node_id in self._ever_paused or record is None or record.place(node_id) is None
            is_told = self._has_order or (may_lack_signal and record is not None and record.full_stop is not None)
            if is_told and node_id not in world.signalled and node._shutdown.has_begun:  # noqa: SLF001
                world.signalled[node_id] = world.now_s
            if simulated.stopped:
                self._note_exit(node_id, simulated.stopped)
            elif node_id in world.signalled and node_id not in world.paused:
                self._check_exit_time(node_id)
        if world.now_s >= self._release_s:
            self._release_s = inf
            world.release()

    def _check_exit_time(self, node_id: NodeId) -> None:
        """A node cannot exit while it is paused, so its time then counts from the end of the pause."""
        world = self.world
        since_s = max(world.signalled[node_id], self._resumed_s if node_id in self._ever_paused else -inf)
        if world.now_s > since_s + world.settings.drain_timeout + EXIT_LATE_S:
            raise ViolationError(f"stuck: {node_id} does not exit")

    def _note_exit(self, node_id: NodeId, reason: str) -> None:
        world = self.world
        if node_id not in world.signalled:
            raise ViolationError(f"exited: {node_id} by itself: {reason}")
        node = world.node(node_id)
        self._saved[node_id] = (node.record, has_unchecked(node), node.rebalancing.is_done)
        world.end(node_id)
        if not world.signalled and self._release_s < inf:
            self._release_s = world.now_s

    def _state(self) -> list[object]:
        """Return what changes while the cluster has not settled."""
        return [
            (node.view.version, node.rebalancing.transfers.progress, node.restore.pages_left)
            for node in self.world.running().values()
        ]

    def _is_calm(self) -> bool:
        """Return whether no timeout will change the ring."""
        record, running = self.record, self.world.running()
        if not running:
            return True
        if record is None or record.step != "settled" or not self.world.all_reach_etcd:
            return False
        if any(node.record is None or node.record.version != record.version for node in running.values()):
            return False
        if any(node.rebalancing.is_copying or node.readiness() for node in running.values()):
            return False
        away = set() if record.absence is None else set(record.absence.ids) - set(running)
        is_awaited = record.absence is None or bool(away)
        return is_awaited and set(record.ids) == (set(running) | away) - set(record.admin_commands.drained)

    def _can_confirm(self) -> bool:
        """Return whether the nodes that run can confirm their ring: by etcd, or by a majority."""
        if self.sequence.cluster.has_etcd:
            return self.world.all_reach_etcd
        members = () if self.record is None else self.record.ids
        return 2 * len(set(members) & set(self.world.running())) > len(members)

    def _is_check_held_up(self) -> bool:
        """Return whether a restarted owner waits for a paused member, or for a dead one that is only suspected.

        It does so to check its file, or to fetch its slots, and counts for no read until then.
        """
        is_member_paused = self.record is not None and not self.world.paused.isdisjoint(self.record.ids)
        nodes = self.world.running().values()
        suspects = {row.member.id for node in nodes for row in node.view.members if row.gossip == "suspect"}
        is_member_silent = is_member_paused or not suspects.isdisjoint(self.world.down())
        is_fetching = (
            self.record is not None
            and self.record.step == "settled"
            and not all(node.rebalancing.is_done for node in nodes)
        )
        return is_member_silent and (is_fetching or any(node.restore.is_checking for node in nodes))

    def _has_unconfirmed(self) -> bool:
        """Return whether an owner has yet to reconnect to etcd. Requests wait for that, but not the short ones here."""
        world = self.world
        return any(node.ownership.state(world.instant(host)) == "unconfirmed" for host, node in world.running().items())

    def _has_unheard(self) -> bool:
        """Return whether a node has yet to hear that an owner is back. Without etcd, only gossip tells it."""
        rows = [row for node in self.world.running().values() for row in node.view.members]
        return any(row.in_ring and row.gossip == "left" for row in rows)

    def _become_whole(self) -> None:
        world, until_s = self.world, self.world.now_s + SETTLE_MAX_S
        while world.loading or world.signalled or not self._is_calm() or self._has_unconfirmed() or self._has_unheard():
            if world.now_s > until_s:
                reasons = [f"{node_id}: {why}" for node_id, node in world.running().items() for why in node.readiness()]
                raise ViolationError(f"unready: {'; '.join(reasons) or self.record}")
            self._wait(5 * LOOK_S)
            for node_id in world.down():  # It was paused, and has only now learned of a full stop.
                world.launch(node_id)

    # --- symmetry ---------------------------------------------------------------------------------------

    def situation(self, moment: str) -> Hashable:
        """Return the cluster's state without names, numbers and times. Equal ones are taken to have equal futures."""
        record = self.record
        absence = None if record is None or record.absence is None else record.absence.is_full_stop
        nodes = tuple(sorted(map(self._describe, self.world.ids)))
        is_weak = any(item.facts.issuperset(("owner lost", "minority left")) for item in self.watch.copies.values())
        keys = is_weak, self.watch.is_split
        return self.sequence.cluster, moment, self.world.etcd_up, record and record.step, absence, nodes, keys

    def _describe(self, node_id: NodeId) -> str:
        """Return the state of a node in words."""
        world, record, node = self.world, self.record, self.world.running().get(node_id)
        words = {
            LOADING: node_id in world.loading,
            STOPPING: node_id in world.signalled,
            "file": node_id in world.files,
            "paused": node_id in world.paused,
            "no-etcd": node_id in world.cut_from_etcd,
        }
        if record is not None:
            words["member"] = record.place(node_id) is not None
            words["owner"] = record.owner_place(node_id) is not None
            words["former"] = record.former is not None and any(it.id == node_id for it in record.former.places)
            words["drained"] = node_id in record.admin_commands.drained
            words["absent"] = record.absence is not None and node_id in record.absence.ids
        if node is not None:
            words |= {"runs": True, "no-ring": node.record is None, "copies": node.rebalancing.is_copying}
            words["unchecked"] = has_unchecked(node)
        saved = self._saved.get(node_id)
        if words["file"] or words.get("unchecked"):
            words["killed"] = saved == "killed"
            if isinstance(saved, tuple):
                last, words["saved-again"], words["saved-in-sync"] = saved
                words["same-stop"] = last is not None and record is not None and last.absence == record.absence
                words["same-ring"] = last is not None and record is not None and last.places == record.places
        return " ".join(word for word, holds in words.items() if holds)
