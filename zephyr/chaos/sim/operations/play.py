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
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from math import inf
from typing import Final

from zephyr.chaos.sim.loss_scenarios import SPREAD_S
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
from zephyr.chaos.sim.operations.world import World, has_unchecked
from zephyr.membership.stopping import LAST_CHANCE_SHARE
from zephyr.node.shutdown import GOODBYE_S
from zephyr.protocol.events import DrainRequested, StopRequested
from zephyr.protocol.model import NodeId
from zephyr.ring.record import RingRecord
from zephyr.ring.slots import key_slot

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
        self.record: RingRecord | None = None
        """The newest record that a node uses, or the last such."""
        self._moment = SETTLED
        """The moment of the next action."""
        self._release_s = inf
        """Virtual second at which the held phase goes on. It does so earlier when all signalled nodes have exited."""
        self._has_order = False
        """Whether `zephyr stop` was ever accepted."""
        self._ever_paused: set[NodeId] = set()
        """They may have missed their signal. A full stop in which they have no place then takes them along."""
        self._with_file: set[NodeId] = set()
        """The nodes whose last start found a file."""
        self._saved: dict[NodeId, Hashable] = {}
        """What each node knew when it last exited."""
        self._started_s: dict[NodeId, float] = {}
        self._stop_saved_s: dict[NodeId, float] = {}
        """The nodes that have saved in a full stop, or in one that no record could show -> the second of their exit."""
        self._unrecordable: set[NodeId] = set()
        """The stopping nodes for which, at some time, no node that stays could change the record."""
        self._held_up: set[NodeId] = set()
        """The stopping nodes that have had to wait for a ring change."""
        self._served_s: dict[NodeId, float] = {}
        """The stopping nodes -> the last second at which they had not given up their slots."""
        self._clusters: set[int] = set()
        world.on_start = self._on_start
        for number in range(1, cluster.nodes + 1):
            world.launch(f"n{number}")
        self.keys = Keys(world, self._wait)
        self._become_whole()
        self.keys.fill()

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
            if (following := self._state()) != state or world.held or world.loading or world.signalled:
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
            self.keys.note_settled(self.record)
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
        world.thaw()
        for node_id in world.down():
            world.launch(node_id)
        world.missing.clear()
        self._become_whole()
        self.keys.read(is_whole=True)
        self.keys.read(is_whole=True, quorum="all")
        if self.keys.wrong_failure:
            raise ViolationError(self.keys.wrong_failure)
        if len(self._clusters) == 1:
            self._judge_loss_reports()

    def _judge_loss_reports(self) -> None:
        if self.keys.lost_with_nodes:
            # The loss may have been found a moment ago. Until the report has spread, no node may rule it out.
            for node in self.world.running().values():
                status = node.status(self.world.instant()).data_loss
                if status.is_assessed and not status.reports:
                    raise ViolationError(f"silent: {node.settings.id} says that no data was lost")
            self._wait(SPREAD_S)
        for node in self.world.running().values():
            reports = node.status(self.world.instant()).data_loss.reports
            if reports and not self.keys.lost_nodes:
                raise ViolationError(f"alarmist: {reports[0].summary()}")
            for key in sorted(self.keys.lost_with_nodes):
                if not any(report.state_of(key_slot(key)) for report in reports):
                    raise ViolationError(f"silent: {node.settings.id} does not report the loss of {key.decode()}")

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
                self.keys.note_loss(step.node_id, self.record, is_kill=True)
                world.end(step.node_id)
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
                self.keys.follow()
                self._ever_paused.add(step.node_id)
                world.freeze(step.node_id)
            case "resume":
                world.thaw()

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
        awake = [item.node for host, item in world.nodes.items() if host not in world.paused]
        if records := [node.record for node in awake if node.record is not None]:
            self._note_record(max(records, key=lambda record: record.version))
        if world.signalled and not any(map(world.can_record, world.running().keys() - world.signalled)):
            self._unrecordable.update(world.signalled)
        for node_id, simulated in list(world.nodes.items()):
            node = simulated.node
            record = node.reconciler.record
            is_told = self._has_order or (node_id in self._ever_paused and record is not None and record.full_stop)
            if is_told and node_id not in world.signalled and node._shutdown.has_begun:  # noqa: SLF001
                world.signalled[node_id] = world.now_s
            if node_id in world.signalled and not node.ownership.is_retired:
                self._served_s[node_id] = world.now_s
                if self.record is not None and self.record.step != "settled":
                    self._held_up.add(node_id)
            if simulated.stopped:
                self._note_exit(node_id, simulated.stopped)
            elif world.now_s > world.signalled.get(node_id, inf) + world.settings.drain_timeout + EXIT_LATE_S:
                raise ViolationError(f"stuck: {node_id} does not exit")
        if world.now_s >= self._release_s:
            self._release_s = inf
            world.release()

    def _note_record(self, record: RingRecord) -> None:
        if record.created_unix_ms not in self._clusters:
            is_alone = self._with_file.isdisjoint(self.world.running())
            self.keys.is_split |= bool(self._clusters) and not self.sequence.cluster.has_etcd and is_alone
            self._clusters.add(record.created_unix_ms)
        if record.full_stop is not None and self.record is not None and self.record.full_stop is None:
            for node_id in self.world.ids:
                node = self.world.running().get(node_id)
                if node is None or has_unchecked(node):  # It was already away, so its file counts as lost.
                    self.keys.note_loss(node_id, self.record, is_kill=False)
        for node_id in () if self.record is None else self.record.holder_ids:
            if record.owner_place(node_id) is None:
                self._note_removal(node_id, record.by)
        if self.record is not None and (record.step, record.holder_ids) != (self.record.step, self.record.holder_ids):
            self.keys.note_ring_change(record.by)
        self.record = record

    def _note_removal(self, node_id: NodeId, by: NodeId) -> None:
        if node_id in self.world.paused:
            self.keys.note_loss(node_id, self.record, is_kill=True)
        elif self._stop_saved_s.get(node_id, -inf) > self._started_s[by] and node_id in self.world.files:
            self.keys.note_missed_stop(node_id, self.record)
        elif self._has_left(node_id):  # Its place was not kept.
            is_late = self._has_waited(node_id) and not self.world.running().keys() <= self.world.signalled.keys()
            self.keys.note_loss(node_id, self.record, is_kill=False, is_late=is_late)

    def _has_waited(self, node_id: NodeId) -> bool:
        """Return whether a node that stops has used up its drain timeout."""
        world = self.world
        return world.now_s > world.signalled.get(node_id, inf) + world.settings.drain_timeout - GOODBYE_S

    def _has_left(self, node_id: NodeId) -> bool:
        """Return whether a node has saved and exited, or has said goodbye and is about to."""
        if node := self.world.running().get(node_id):
            return node.swim.is_leaving
        return node_id in self.world.down() and node_id in self.world.files

    def _note_exit(self, node_id: NodeId, reason: str) -> None:
        world = self.world
        if node_id not in world.signalled:
            raise ViolationError(f"exited: {node_id} by itself: {reason}")
        node = world.node(node_id)
        self._saved[node_id] = (node.record, has_unchecked(node), node.rebalancing.is_done)
        self.keys.follow()
        self.keys.note_exit(node_id)
        is_full_stop = node.record is not None and node.record.full_stop is not None
        self._stop_saved_s[node_id] = world.now_s if is_full_stop or node_id in self._unrecordable else -inf
        absence = None if node.record is None else node.record.absence
        is_crowded_out = not is_full_stop and self._is_crowded_out(node_id)
        is_out_of_time = is_crowded_out or self._has_waited(node_id)
        if is_out_of_time and (absence is None or not absence.stops(node.member)):
            is_late = is_crowded_out or not set(world.running()) <= set(world.signalled)
            if not is_late and not is_full_stop and node_id in world.files:
                self.keys.note_unheard_save(node_id, node.record)
            self.keys.note_loss(node_id, node.record, is_kill=False, is_late=is_late)
        world.end(node_id)
        if not world.signalled and self._release_s < inf:
            self._release_s = world.now_s

    def _is_crowded_out(self, node_id: NodeId) -> bool:
        """Return whether another ring change has taken the time in which a node could hand off its only copies."""
        world, settings = self.world, self.world.settings
        if settings.replicas > 1 or node_id not in self._held_up or world.nodes.keys() <= world.signalled.keys():
            return False
        span_s = settings.drain_timeout - GOODBYE_S - settings.shutdown_delay
        last_chance_s = world.signalled[node_id] + settings.shutdown_delay + LAST_CHANCE_SHARE * span_s
        return self._served_s[node_id] + LOOK_S >= last_chance_s

    def _on_start(self, node_id: NodeId) -> None:
        self._started_s[node_id] = self.world.now_s
        self._held_up.discard(node_id)
        if self._meets_earlier_ring(node_id):
            self.keys.note_missed_stop(node_id, self.record)
        self._unrecordable.discard(node_id)
        self._with_file.discard(node_id)
        if node_id in self.world.files:
            self._with_file.add(node_id)

    def _meets_earlier_ring(self, node_id: NodeId) -> bool:
        """Return whether, without etcd, a node of a full stop will get other members from one that kept running."""
        saved, saved_s = self._saved.get(node_id), self._stop_saved_s.get(node_id, -inf)
        if self.sequence.cluster.has_etcd or not isinstance(saved, tuple) or node_id not in self.world.files:
            return False
        records = [node.record for host, node in self.world.running().items() if self._started_s[host] < saved_s]
        return any(item is not None and item.holder_ids != saved[0].holder_ids for item in records)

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
        """Return whether a restarted owner waits for a paused member, which has yet to be removed.

        It does so to check its file, or to fetch its slots, and counts for no read until then.
        """
        is_member_paused = self.record is not None and not self.world.paused.isdisjoint(self.record.ids)
        nodes = self.world.running().values()
        is_fetching = (
            self.record is not None
            and self.record.step == "settled"
            and not all(node.rebalancing.is_done for node in nodes)
        )
        return is_member_paused and (is_fetching or any(node.restore.is_checking for node in nodes))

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
        keys = self.keys.is_weak, self.keys.is_split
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
