"""Decides once whether requests at this node work, may fail, or fail. It needs no traffic to know.

A key can do without so many of its owners, and no more. Each zone, or else each node, holds at most one of its copies.

    an owner is    if                                                               too many of them mean
    down           it is stopped, gets no requests, or its ring is not confirmed    requests fail
    degraded       it did not respond, is catching up, or has a wrong clock         requests may fail

This node cannot do without itself: while its ring is not confirmed, it refuses all requests for the keys that it owns.

While the ring changes, requests also need the previous owners. Those that the ring record lists as lost are not waited
for, but their keys have fewer owners to spare. Requests that are seen to fail count too, whatever the reason.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from zephyr.diagnosis.requests import failing_reasons
from zephyr.diagnosis.services import wrong_clocks
from zephyr.diagnosis.survey import Survey, ring_of
from zephyr.documents.cluster import RequestOutlook
from zephyr.protocol.model import NodeId

UNCONFIRMED_S = 1.0
"""A request waits so long for a confirmation."""


class Outlook(NamedTuple):
    """What becomes of ordinary requests at this node."""

    requests: RequestOutlook
    sentence: str
    is_outage: bool = False
    """Whether they fail for lack of owners."""
    down: frozenset[NodeId] = frozenset()
    degraded: frozenset[NodeId] = frozenset()
    needs_confirmation: bool = False
    """Whether this node has no ring, or an owner is down only because nothing confirms its ring."""


def request_outlook(survey: Survey) -> Outlook:
    """Return whether requests work, from the owners of the ring record and what is known of them."""
    owners = [member for member, row in survey.rows.items() if row["in_ring"]]
    if not owners:
        sentence = "This node has no ring, and serves no requests."
        return Outlook("fail", sentence, is_outage=True, needs_confirmation=True)
    states, group = _OwnerStates(survey), _OwnerGroup(survey, owners)
    down, weak = states.down(owners), states.weak(owners)

    def outlook(requests: RequestOutlook, sentence: str, *, is_outage: bool = False) -> Outlook:
        return Outlook(requests, sentence, is_outage, down, weak - down, not all(map(states.is_absent, down)))

    if not group.can_spare(down):
        return outlook("fail", _outage_sentence(survey, group, down), is_outage=True)
    if survey.node_id in down and states.is_unconfirmed(survey.node_id):
        requests = "Requests for some keys" if len(owners) > survey.replicas else "Requests"
        sentence = f"{requests} fail at {survey.name(survey.node_id)}, because nothing confirms its ring."
        return outlook("fail", sentence, is_outage=True)
    if failing_reasons(survey):
        return outlook("fail", "Some requests are failing.")
    if survey.node_id in states.off_clock:
        return outlook("may-fail", f"Writes through {survey.name(survey.node_id)} may fail while its clock is wrong.")
    if not group.can_spare(weak):
        return outlook("may-fail", f"Some requests may fail, because they cannot count on {survey.names(weak)}.")
    former, lost = survey.own["ring"]["former"], survey.own["ring"]["former_lost"]
    refuses_own_keys = survey.node_id in former and states.is_unconfirmed(survey.node_id)
    if refuses_own_keys or not _OwnerGroup(survey, former, lost).can_spare(states.weak(former)):
        return outlook("may-fail", "Some requests may fail until the ring has changed.")
    return outlook("work", "Requests work.")


class _OwnerGroup:
    """The owners by one ring, of which a request needs a quorum."""

    def __init__(self, survey: Survey, members: Collection[NodeId], lost: Collection[NodeId] = ()) -> None:
        self._zones = {item: survey.rows[item].get("zone") if item in survey.rows else None for item in members}
        self._lost = len(lost)
        self._copies = min(survey.replicas, len(members) + len(lost))
        info = survey.infos.get(survey.node_id)
        self._needed = max(info["copies_needed"] if info else 0, self._copies // 2 + 1)

    def can_spare(self, members: Collection[NodeId]) -> bool:
        """Return whether every key has its quorum without these members."""
        has_one_in_each_zone = len(set(self._zones.values())) >= self._copies
        copies = len({self._zones[member] for member in members}) if has_one_in_each_zone else len(members)
        return not members or copies + self._lost <= self._copies - self._needed

    def can_serve_any_without(self, members: Collection[NodeId]) -> bool:
        """Return whether the others are enough for some keys."""
        return len(self._zones) - len(members) >= self._needed


class _OwnerStates:
    """What each member does for the requests of this node."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self.off_clock = set(wrong_clocks(survey))
        for member, info in survey.infos.items():  # A node also compares its clock with those in its peers' writes.
            if any(item["code"] == "wrong-clock" for item in info["notice_codes"]):
                self.off_clock.add(member)

    def down(self, members: Iterable[NodeId]) -> frozenset[NodeId]:
        """Return those that serve nothing. An unconfirmed one with another ring may have yet to learn of its place."""
        views, own_ring = self._survey.views, ring_of(self._survey.own)
        return frozenset(
            member
            for member in members
            if self.is_absent(member) or (self.is_unconfirmed(member) and ring_of(views[member]) == own_ring)
        )

    def weak(self, members: Iterable[NodeId]) -> frozenset[NodeId]:
        """Return those that are down or degraded."""
        return frozenset(it for it in members if self.is_absent(it) or self.is_unconfirmed(it) or self._is_degraded(it))

    def is_absent(self, member: NodeId) -> bool:
        """Return whether a member is stopped, or this node sends it no requests."""
        survey = self._survey
        if member in survey.restarting or member not in survey.rows:
            return True
        return member != survey.node_id and not survey.rows[member]["routable"]

    def is_unconfirmed(self, member: NodeId) -> bool:
        """Return whether nothing has confirmed a member's ring for as long as a request waits."""
        views = self._survey.views.get(member)
        return views is not None and views["unconfirmed_s"] >= UNCONFIRMED_S

    def _is_degraded(self, member: NodeId) -> bool:
        survey = self._survey
        signs, info = survey.signs[member].get(survey.node_id), survey.infos.get(member)
        if member in self.off_clock or (signs is not None and signs["disconnected_s"] is not None):
            return True
        if info is None:
            return member in survey.entries  # A large cluster has members that were not asked.
        return bool(info["slots_behind"] or info["state_file"]["waiting_values"])


def _outage_sentence(survey: Survey, group: _OwnerGroup, down: frozenset[NodeId]) -> str:
    requests = "Requests for some keys" if group.can_serve_any_without(down) else "Requests"
    if not down.issubset(survey.restarting):
        return f"{requests} fail, because {survey.names(down)} cannot serve them."
    if len(down) == 1:
        return f"{requests} fail until {survey.names(down)} is started."
    if all(group.can_spare(down - {member}) for member in down):
        return f"{requests} fail until {survey.names(down).replace(' and ', ' or ')} is started."
    return f"{requests} fail until more of {survey.names(down)} are started."
