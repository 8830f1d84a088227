"""Handles SWIM's suspect and dead messages, and declares a member dead when its suspicion times out.

Unlike in SWIM, death is not final: a dead member is remembered, and can still refute. `zephyr.gossip.swim` has the
table of states, and `zephyr.gossip.suspicion` computes the time-out.
"""

from __future__ import annotations

from math import inf

from zephyr.gossip.codec import encode_message
from zephyr.gossip.death_certificates import DeathCertificates, DetectorSnapshot, ExitEvidence
from zephyr.gossip.local import GossipContext
from zephyr.gossip.pings import HELPERS, PingHandler
from zephyr.gossip.suspicion import Suspicion, confirmations_expected, suspicion_min_s
from zephyr.gossip.table import MemberEntry
from zephyr.protocol.gossip import (
    Dead,
    GossipState,
    Packet,
    Suspect,
)
from zephyr.protocol.model import Address, Instant, NodeId

SHOW_SUSPICION_SHARES = (0.5, 0.85)
"""Shares of the shortest time-out at which a node resends the suspect message to the suspect and a few other members. A
refutation misses a member in e^-8 of cases. That is frequent enough to matter for a slow member, which is suspected
again and again."""


class SuspicionHandler:
    """Takes a member from alive through suspect to dead, keeps the evidence, and finally forgets the member."""

    def __init__(self, context: GossipContext, pings: PingHandler) -> None:
        self.certificates = DeathCertificates()  # For operators: gossip never reads them.
        self.detections, self.detections_s = 0, 0.0
        """Number of deaths that this node learned of, and the sum of the times since it last heard each of these
        members."""
        self._settings = context.settings
        self._pace = context.pace
        self._own = context.own
        self._health = context.health
        self._table = context.table
        self._timers = context.timers
        self._outbox = context.outbox
        self._pings = pings

    def on_suspect(self, message: Suspect, now: Instant, packet: Packet | None = None, source: Address = "") -> None:
        """Start or confirm a suspicion. Refute it if it concerns this node."""
        if message.id == self._own.member.id:
            if not self._own.repeat_refutation(message, packet, source):
                self._own.refute(message.epoch, message.incarnation, f"suspected by {message.accuser}", now, packet)
            return
        record = self._table.members.get(message.id)
        if record is None or message.epoch != record.member.epoch:
            return
        if message.incarnation < record.incarnation or record.state == "left":
            self._correct_sender(record, packet, source)
        elif record.state == "suspect" and message.incarnation == record.incarnation:
            self._confirm(record, message, now)
        elif record.live_index >= 0:
            self._suspect(record, message, now)

    def accuse(self, record: MemberEntry, now: Instant) -> None:
        """Suspect a member in the name of this node."""
        self.on_suspect(Suspect(record.member.id, record.member.epoch, record.incarnation, self._own.member.id), now)

    def _suspect(self, record: MemberEntry, message: Suspect, now: Instant) -> None:
        """Start a suspicion, or restart it for a higher incarnation.

        A higher incarnation shows that the member refuted the earlier suspicion.
        """
        if record.state == "alive":
            self._outbox.note(now, "member-suspected", message.id, f"by {message.accuser}")
        record.incarnation = message.incarnation
        pace = self._pace
        min_s = suspicion_min_s(pace.suspicion_multiplier, self._table.size, pace.probe_interval_s)
        expected = self._confirmations_expected()
        record.suspicion = suspicion = Suspicion(message.accuser, now.monotonic_s, min_s, expected)
        self.set_state(record, "suspect", now)
        timeout_s = suspicion.deadline_s - suspicion.started_s
        self.certificates.suspected(
            message.id, message.accuser, min_s=min_s, timeout_s=timeout_s, expected=expected,
            pause_s=self._health.paused_s, now=now,
        )  # fmt: skip
        for share in SHOW_SUSPICION_SHARES:
            self._timers.at(now.monotonic_s + share * min_s, self._show_suspicion, (record, suspicion))
        self._timers.at(record.suspicion.deadline_s, self.suspicion_due, record)
        self._outbox.spread(message.id, encode_message(message), now, at_once=message.accuser == self._own.member.id)

    def _confirmations_expected(self) -> int:
        return confirmations_expected(self._pace.suspicion_multiplier, self._table.size)

    def _show_suspicion(self, argument: tuple[MemberEntry, Suspicion], _now: Instant) -> None:
        """Resend the suspect message to the suspect and a few other members.

        A member that knows of a refutation answers with it.
        """
        record, suspicion = argument
        if record.suspicion is not suspicion or self._own.is_leaving:
            return
        self._pings.ping(record)
        suspect_message = record.accusation(self._own.member.id)
        for other in self._table.some(HELPERS, record.member.id):
            self._outbox.send(other.member.gossip, [suspect_message])

    def _confirm(self, record: MemberEntry, message: Suspect, now: Instant) -> None:
        suspicion = record.suspicion
        assert suspicion is not None
        if suspicion.confirm(message.accuser):
            self._timers.at(suspicion.deadline_s, self.suspicion_due, record)
            self.certificates.shortened(message.id, message.accuser, suspicion.deadline_s - suspicion.started_s, now)
            self._outbox.spread(message.id, encode_message(message), now)

    def suspicion_due(self, record: MemberEntry, now: Instant) -> None:
        """Declare a suspect dead, unless it refuted or got more time."""
        suspicion = record.suspicion
        if suspicion is None or self._own.is_leaving:
            return
        if suspicion.deadline_s > now.monotonic_s:
            self._timers.at(suspicion.deadline_s, self.suspicion_due, record)
            return
        self.on_dead(Dead(record.member.id, record.member.epoch, record.incarnation, self._own.member.id), now)

    def _correct_sender(self, record: MemberEntry, packet: Packet | None, source: Address) -> None:
        """Tell the sender of a suspect or dead message that the member has refuted it, or has left gracefully."""
        if packet is None or not source:
            return
        if record.state == "alive":
            self._outbox.answer(packet, source, [record.alive()])
        elif record.state == "left":
            self._outbox.answer(packet, source, [record.accusation(self._own.member.id)])

    def on_dead(self, message: Dead, now: Instant, packet: Packet | None = None, source: Address = "") -> None:
        """Accept a death, unless the member has refuted it. Refute it if it concerns this node."""
        if message.id == self._own.member.id:
            if not self._own.repeat_refutation(message, packet, source):
                self._own.refute(message.epoch, message.incarnation, f"called dead by {message.accuser}", now, packet)
            return
        record = self._table.members.get(message.id)
        if record is None or record.live_index < 0 or message.epoch != record.member.epoch:
            return
        if message.incarnation < record.incarnation:
            self._correct_sender(record, packet, source)
            return
        record.incarnation = message.incarnation
        self._certify(record, message.accuser, now)
        accusers = ", ".join(record.suspicion.accusers) if record.suspicion else ""
        self.set_state(record, "dead", now)
        self._outbox.spread(message.id, encode_message(message), now, at_once=message.accuser == self._own.member.id)
        self.schedule_forget(record, now)
        if record.heard_s > -inf:
            self.detections += 1
            self.detections_s += now.monotonic_s - record.heard_s
        how = "exit seen" if record.exit_observers else "silent"
        suspected = f", suspected by {accusers}" if accusers else ""
        self._outbox.note(now, "member-dead", message.id, f"declared by {message.accuser}; {how}{suspected}")

    def _certify(self, record: MemberEntry, accuser: NodeId, now: Instant) -> None:
        """Keep the evidence if this node declared the death, or else the name of the node that did."""
        suspicion = record.suspicion
        if accuser != self._own.member.id or suspicion is None or suspicion.deadline_s > now.monotonic_s:
            other = self._table.members.get(accuser)
            self.certificates.heard(record.member, accuser, other.member.http if other else "", now)
            return
        exit_s = None if suspicion.exit_deadline_s is None else suspicion.exit_deadline_s - suspicion.started_s
        self.certificates.certify(
            record.member,
            record.incarnation,
            self._own.member,
            timeout_s=suspicion.deadline_s - suspicion.started_s,
            pause_s=self._health.paused_s,
            accusers=tuple(suspicion.accusers),
            evidence=ExitEvidence(record.is_refused, record.is_silent, record.exit_observers, exit_s),
            verdict=DetectorSnapshot(
                record.phi(now.monotonic_s - self._health.paused_s),
                record.rtt_s * 1000 or None,
                self._health.score,
                self._health.lag_s,
                self._table.size,
            ),
            now=now,
        )

    def set_state(self, record: MemberEntry, state: GossipState, now: Instant) -> None:
        """Move a member to a state, and end its suspicion unless that state is suspect."""
        self._table.change_count += 1
        if state != "suspect":
            record.suspicion = None
            self.certificates.closed(record.member.id)
        if record.state == state:
            return
        record.state = state
        record.since_s = now.monotonic_s
        self._table.move(record)

    def schedule_forget(self, record: MemberEntry, now: Instant) -> None:
        """Set the timer that forgets a dead or departed member after `dead_memory` (a day by default).

        Each member has only one such timer, even if it comes back and dies again in that time.
        """
        if not record.forget_armed:
            record.forget_armed = True
            self._timers.at(now.monotonic_s + self._settings.dead_memory, self._forget, record)

    def _forget(self, record: MemberEntry, now: Instant) -> None:
        record.forget_armed = False
        if record.live_index >= 0:
            return
        forget_s = record.since_s + self._settings.dead_memory
        if now.monotonic_s < forget_s:
            record.forget_armed = True
            self._timers.at(forget_s, self._forget, record)
            return
        del self._table.members[record.member.id]
        self._table.change_count += 1
