"""Fast detection of a process's exit, which is an addition to SWIM.

An exited process differs from a slow one: its connections close, and its port refuses new ones. Either sign may have
another cause, so a member is suspected only after both of these:

1. A connection from this node to the member ended, and the next one was refused.
2. The member did not answer the UDP ping that this node then sent at once.

A node that saw both signs is a reporter: it sends an exit report to the other members, and suspects the member. With
two reporters, or when no other member could be one, the suspect has only `exit_suspicion` to refute. Any packet from
the member withdraws the evidence (`MemberEntry.clear_exit`).

A firewall that rejects packets causes both signs too. It cannot close a connection, though: only the member's own
kernel does. So the exit is certain only if the member has closed its connection (`MemberStatus.has_exited`). One
reporter is enough for that, and only an ack to a later ping withdraws it, because older packets may still be on their
way.
"""

from zephyr.gossip.codec import encode_message
from zephyr.gossip.local import GossipContext
from zephyr.gossip.outbox import GOSSIP_FANOUT
from zephyr.gossip.pings import PingHandler
from zephyr.gossip.suspicion_handler import SuspicionHandler
from zephyr.gossip.table import MemberEntry
from zephyr.protocol.events import PeerDisconnected, PeerRefused, SendBroadcasts
from zephyr.protocol.gossip import Exit
from zephyr.protocol.model import Instant, NodeId

FULL_MESH_MEMBERS_MAX = 64
"""Up to this many members, each member has a connection to each other one (`zephyr.peer.tcp`)."""
EXIT_UNANSWERED_MIN_S = 0.05
"""A refused connection counts as exit evidence after UDP was silent for this long, or for four round trips if that is
longer."""
EXIT_ROUND_TRIPS = 4
EXIT_REST_S = 1.0
"""Refused connections to a member do not count for this long after it answered by UDP, because its process is
running."""
GENERATION_SETTLED_S = 1.0
"""Time that this node must have known a generation before a lost connection counts as that generation's. A restarted
process closes its old connections before other members hear of its new generation."""
EXIT_OBSERVERS_MAX = 8
"""Limit of reporters counted for one exit. Two are enough."""
EXIT_REPORT_VALID_S = 10.0
"""Time for which the exit reports of other members count. An older report was about another fault, which the member
survived."""
EXIT_PING_REMEMBERED_S = 5.0
"""Time for which a late reply to an exit ping still counts, because it withdraws the exit evidence."""


class ExitDetector:
    """Collects exit evidence in each `MemberEntry`, and shortens the suspicion when the evidence suffices."""

    def __init__(self, context: GossipContext, pings: PingHandler, suspicion_handler: SuspicionHandler) -> None:
        self._pings = pings
        self._suspicion_handler = suspicion_handler
        self._own = context.own
        self._health = context.health
        self._settings = context.settings
        self._table = context.table
        self._timers = context.timers
        self._outbox = context.outbox
        self._open: dict[int, NodeId] = {}
        """Pings that check for an exit: sequence -> member."""

    def on_disconnected(self, event: PeerDisconnected, now: Instant) -> None:
        """Ping the member by UDP at once, because a lost connection alone is no evidence."""
        record = self._table.members.get(event.node_id)
        if record is not None and not event.is_goodbye:
            is_settled = now.monotonic_s >= record.generation_since_s + GENERATION_SETTLED_S
            record.ended_epoch = record.member.epoch if is_settled else -1
            self._check(record, now)

    def on_refused(self, event: PeerRefused, now: Instant) -> None:
        """Weigh the evidence against a member whose port refused a connection."""
        record = self._table.members.get(event.node_id)
        # A process takes a new epoch when it returns from a verdict of death, so one connection can span several.
        if record is None or record.member.epoch not in (event.epoch, record.ended_epoch):
            return
        is_reported = record.live_index < 0 or self._own.member.id in record.exit_observers
        if event.has_closed and self._try_note_close(record, now) and is_reported:
            self._report(record, now)
        if now.monotonic_s < record.refusals_ignored_until_s:
            return
        record.is_refused = True
        self._check(record, now)
        self._weigh(record, now)

    def _try_note_close(self, record: MemberEntry, now: Instant) -> bool:
        """Take an exit as certain unless the member answers one more ping. Return whether it is news."""
        if record.has_exited or record.state == "left":
            return False
        record.closed_epoch, record.closed_s = record.member.epoch, now.monotonic_s
        self._table.note_change()
        self._pings.ping_all(now, among=(record.member.id,))
        return True

    def _check(self, record: MemberEntry, now: Instant) -> None:
        if record.live_index < 0 or record.exit_sequence or now.monotonic_s < record.refusals_ignored_until_s:
            return
        record.exit_sequence = sequence = self._pings.ping(record)
        self._open[sequence] = record.member.id
        # An overloaded node waits longer, because it would otherwise take its own delay in reading for silence.
        wait_s = max(EXIT_UNANSWERED_MIN_S, EXIT_ROUND_TRIPS * record.rtt_s) * (1 + self._health.score)
        self._timers.at(now.monotonic_s + wait_s, self._ping_due, (record, sequence))
        self._timers.at(now.monotonic_s + EXIT_PING_REMEMBERED_S, self._ping_over, sequence)

    def _ping_due(self, argument: tuple[MemberEntry, int], now: Instant) -> None:
        record, sequence = argument
        if record.exit_sequence == sequence:
            record.is_silent = True
            self._weigh(record, now)

    def _ping_over(self, sequence: int, _now: Instant) -> None:
        self._open.pop(sequence, None)

    def on_ack(self, sequence: int, sender: NodeId, now: Instant) -> None:
        """Withdraw the evidence against a member that answered a ping of this module."""
        if self._open.get(sequence) != sender:
            return
        del self._open[sequence]
        record = self._table.members.get(sender)
        if record is not None:
            record.clear_exit()
            record.refusals_ignored_until_s = now.monotonic_s + EXIT_REST_S

    def _weigh(self, record: MemberEntry, now: Instant) -> None:
        """Act on exit evidence when this node has seen both signs itself.

        This node then reports the exit and suspects the member. The suspicion ends soon if another member saw the exit
        too, or if no other member could have seen it.
        """
        me = self._own.member.id
        if not record.has_exited_from_here or record.live_index < 0 or self._own.is_leaving:
            return
        self._drop_old_reports(record, now)
        if me not in record.exit_observers:
            record.exit_observers = (*record.exit_observers, me)
            record.count_exit(now.monotonic_s)
            self._report(record, now)
            self._suspicion_handler.accuse(record, now)
        suspicion = record.suspicion
        if suspicion is None or suspicion.exit_deadline_s is not None:
            return
        if len(record.exit_observers) > 1 or not self._has_other_reporter(record):
            suspicion.exit_deadline_s = now.monotonic_s + self._settings.exit_suspicion * (1 + self._health.score)
            self._suspicion_handler.arm(record, suspicion, now)

    def _report(self, record: MemberEntry, now: Instant) -> None:
        member = record.member
        message = Exit(member.id, member.epoch, self._own.member.id, record.has_exited)
        encoded = encode_message(message)
        receivers = tuple(other.member.id for other in self._table.live)
        self._outbox.effects.append(SendBroadcasts(receivers, (encoded,)))
        for other in self._table.some(GOSSIP_FANOUT, member.id):
            self._outbox.send(other.member.gossip, [encoded])
        self._pass_on(message, now)

    def _has_other_reporter(self, record: MemberEntry) -> bool:
        """Return whether another live member could have seen the exit.

        A slow member still can. A member that shows both signs itself cannot, because its process has exited as well.
        """
        others = (other for other in self._table.live if other is not record)
        return any(not other.has_exited_from_here and not other.has_exited for other in others)

    def _drop_old_reports(self, record: MemberEntry, now: Instant) -> None:
        if now.monotonic_s > record.exit_reported_s + EXIT_REPORT_VALID_S:
            me = self._own.member.id
            record.exit_observers = tuple(observer for observer in record.exit_observers if observer == me)

    def on_exit_report(self, message: Exit, now: Instant) -> None:
        """Count the exit report of another member, which must be alive."""
        record = self._table.members.get(message.id)
        observer = self._table.members.get(message.observer)
        if record is None or observer is None or record.member.epoch != message.epoch:
            return
        # Copies of a report that an ack has disproved would otherwise go round for ever.
        is_repeated = record.closed_epoch == message.epoch and now.monotonic_s < record.closed_s + EXIT_REPORT_VALID_S
        if message.has_closed and self._try_note_close(record, now) and not is_repeated:
            self._pass_on(message, now)
        if record.live_index < 0:
            return
        self._drop_old_reports(record, now)
        known = record.exit_observers
        if observer.state == "alive" and message.observer not in known and len(known) < EXIT_OBSERVERS_MAX:
            record.exit_observers = (*known, message.observer)
            record.exit_reported_s = now.monotonic_s
            self._pass_on(message, now)
            self._weigh(record, now)

    def _pass_on(self, message: Exit, now: Instant) -> None:
        """Spread the exit report by gossip in a cluster where not every member has a connection to every other one."""
        if self._table.size > FULL_MESH_MEMBERS_MAX:
            self._outbox.spread(f"exit {message.id} {message.observer}", encode_message(message), now)
