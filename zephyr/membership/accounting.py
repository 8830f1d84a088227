"""Collects the facts by which this node accounts for the members that gossip does not hear.

The facts come from gossip, etcd, the ring record, the seeds' names and operators. `zephyr.membership.votes` has the
table that judges them. Whether a member answers is found out by `zephyr.membership.majority_check`.
"""

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

from zephyr.config import Settings
from zephyr.etcd.lease import EtcdMembership
from zephyr.gossip.swim import Swim
from zephyr.membership.liveness import MemberLiveness
from zephyr.membership.machines import machine_name, runs_beside
from zephyr.membership.votes import Fact, account_for
from zephyr.protocol.events import Effect
from zephyr.protocol.model import Instant, Member, NodeId
from zephyr.ring.record import Place, RingRecord
from zephyr.version_10 import partitions

LIST_AGAIN_S: Final = 1.0
"""Pause between two lookups of the seeds' names, while `--join-lists-all` is on and a member is silent."""


class MemberAccounting:
    """Sorts the silent members of the ring, and of the ring before a change, into the gone and the missing."""

    def __init__(self, settings: Settings, etcd: EtcdMembership | None, swim: Swim) -> None:
        self.gone: frozenset[NodeId] = frozenset()
        self.missing: frozenset[NodeId] = frozenset()
        self.due_s = inf
        """When `observe` has work without an event."""
        self._settings = settings
        self._etcd = etcd
        self._swim = swim
        self._liveness = MemberLiveness(settings.id, swim)
        self._evicted: set[NodeId] = set()
        self._latest: dict[NodeId, Member] = {}
        """The latest process of each member that any source has shown, even if its lease has ended since."""
        self._listed_s = -inf

    def evict(self, node_id: NodeId) -> None:
        """Take an operator's word that a member does not run. That holds until the member is heard."""
        self._evicted.add(node_id)

    def observe(self, record: RingRecord | None, listed: Mapping[NodeId, Member], now: Instant) -> list[Effect]:
        """Judge the members again. `listed` has the newest process of each member that a source shows now."""
        former = () if record is None or record.former is None else record.former.places
        places = {place.id: place for place in (*former, *(() if record is None else record.places))}
        self._follow_processes(places, listed)
        self._evicted = {item for item in self._evicted if item in places and not self._liveness.is_heard(item)}
        self.due_s = inf
        if record is None:
            return []
        stopped = self._stopped(record)
        silent = [place for place in places.values() if place.id in stopped or not self._seems_to_run(place.id)]
        machines = self._running_machines(listed.values()) if silent else {}
        facts = {place.id: self._facts(place, stopped, machines) for place in silent}
        unexplained = [place for place in silent if not facts[place.id]]
        effects = self._ask_for_list(now) if unexplained and self._settings.join_lists_all == "on" else []
        # The orchestrator lists machines, not processes. If one process of a machine answers, its others may run too.
        for node_id in self._unlisted([place for place in unexplained if place.machine not in machines], now):
            facts[node_id].add("unlisted")
        gone = {node_id for node_id, known in facts.items() if account_for(known) == "gone"}
        if partitions.applies_to(record):
            gone.update(item for item in facts if partitions.has_no_lease(item, self._etcd, self._settings, now))
        self.gone, self.missing = frozenset(gone), frozenset(facts.keys() - gone)
        return effects

    def _follow_processes(self, node_ids: Iterable[NodeId], listed: Mapping[NodeId, Member]) -> None:
        known, self._latest = self._latest, {}
        for node_id in node_ids:
            member, earlier = listed.get(node_id), known.get(node_id)
            latest = member if earlier is None or (member is not None and member.epoch >= earlier.epoch) else earlier
            if latest is not None:
                self._latest[node_id] = latest

    def _epoch(self, node_id: NodeId) -> int:
        return self._latest[node_id].epoch if node_id in self._latest else 0

    def _stopped(self, record: RingRecord) -> set[NodeId]:
        lives = () if record.absence is None else record.absence.lives
        return {item.id for item in lives if item.id != self._settings.id and self._epoch(item.id) <= item.epoch}

    def _seems_to_run(self, node_id: NodeId) -> bool:
        status = self._swim.status(node_id)
        return self._liveness.is_heard(node_id) and (status is None or not status.has_exited)

    def _running_machines(self, members: Iterable[Member]) -> dict[str, Member]:
        """Return the youngest process that is heard of each machine."""
        heard = sorted((item for item in members if self._seems_to_run(item.id)), key=lambda item: item.epoch)
        return {machine_name(member): member for member in heard}

    def _facts(self, place: Place, stopped: set[NodeId], machines: Mapping[str, Member]) -> set[Fact]:
        status, neighbour = self._swim.status(place.id), machines.get(place.machine)
        if status is not None and status.member.epoch < self._epoch(place.id):
            status = None  # The end of an earlier process says nothing about its successor.
        holds: dict[Fact, bool] = {
            "left": status is not None and status.state == "left",
            "stop recorded": place.id in stopped,
            "exited": status is not None and status.has_exited,
            "evicted": place.id in self._evicted,
            "replaced": neighbour is not None and not runs_beside(neighbour, place.id),
        }
        return {fact for fact, is_true in holds.items() if is_true}

    def _ask_for_list(self, now: Instant) -> list[Effect]:
        is_due = now.monotonic_s >= self._listed_s + LIST_AGAIN_S
        if is_due:
            self._listed_s = now.monotonic_s
        self.due_s = self._listed_s + LIST_AGAIN_S
        return self._swim.resolve_seeds(now) if is_due else []

    def _unlisted(self, places: list[Place], now: Instant) -> list[NodeId]:
        """Return those of these members that the orchestrator no longer runs.

        A listed address at which no member is known may be the new address of any of them. So for each such address,
        one more machine counts as listed. The machines with the lowest ids are assumed to be those, which is the
        cautious choice: in an even split, the side with the lowest id has the majority.
        """
        if not places or self._settings.join_lists_all != "on":
            return []
        addresses = {place.id: self._latest[place.id].gossip if place.id in self._latest else "" for place in places}
        listing = self._swim.seeds.listing(addresses, now)
        if listing is None:
            return []
        listed = {place.machine for place in places if place.id in listing.members}
        others = dict.fromkeys(it.machine for it in sorted(places, key=lambda it: it.id) if it.machine not in listed)
        listed.update(list(others)[: listing.unknown_count])
        return [place.id for place in places if place.machine not in listed]
