"""Decides when it is this member's turn to propose a ring record, and when the proposer must be polled again.

There is no elected leader: any member may propose a record. The one with the lowest id goes first, and each further
member a little later. Two proposals do no harm, because etcd's compare-and-swap accepts one and refuses the other.
Without etcd, a member uses its own proposal at once, and sends it to its peers. In a large ring, most members share the
last turn. They send no pings before that turn, because the change is usually over by then.
"""

from collections.abc import Callable, Iterable
from math import inf

from zephyr.membership.liveness import MemberLiveness
from zephyr.protocol.model import Instant, NodeId
from zephyr.ring.record import RingRecord

JOIN_SCALE_MEMBERS = 16
"""Above this size of the cluster, the waits for new members grow with it: a change costs each member work, and
joining takes longer."""
ANSWER_S = 0.2
"""Time that members have to answer the ping round before a removal."""
LOOK_FIRST_S = 0.005
"""Time until the acks of a ping round are first checked, if no member has to be waited for. Later checks back off."""
ASK_AGAIN_S = 1.0
"""Pause between two such ping rounds while too few members answer."""
TURN_S = 0.5
TURN_MAX_S = 5.0
"""Delay before a member proposes the same change as the members with lower ids: `TURN_S` for each of them, at most
`TURN_MAX_S`."""
RETRY_S = 2.0
"""Pause between two proposals of one member when the first had no effect."""
assert ANSWER_S < ASK_AGAIN_S < RETRY_S


class ProposalTurns:
    """Times this member's proposals. All parts of the proposer wait through it, so it knows their next deadline."""

    def __init__(self, own_id: NodeId, liveness: MemberLiveness, is_initiator: Callable[[], bool]) -> None:
        """`is_initiator` returns whether a change starts at this member, which then goes first."""
        self.due_s = inf
        """The earliest time that any part has waited for since `clear_deadline`."""
        self._own_id = own_id
        self._liveness = liveness
        self._is_initiator = is_initiator
        self._wanted_s = inf
        """Time since which there is something to propose."""
        self._proposed_s = -inf

    # --- the deadline -----------------------------------------------------------------------------------

    def clear_deadline(self) -> None:
        """Forget all waits. Each poll derives them again."""
        self.due_s = inf

    def wake_at(self, at_s: float) -> None:
        """Replace the deadline, whatever the parts wait for."""
        self.due_s = at_s

    def wait_until(self, at_s: float, now: Instant) -> bool:
        """Return whether a time lies ahead. If so, the next poll is due by then."""
        if now.monotonic_s >= at_s:
            return False
        self.due_s = min(self.due_s, at_s)
        return True

    def schedule_ack_check(self, asked_s: float, now: Instant) -> None:
        """Check for acks again when the time since the ping round has doubled. Most acks take less than 1 ms."""
        self.wait_until(now.monotonic_s + max(LOOK_FIRST_S, now.monotonic_s - asked_s), now)

    # --- turns ------------------------------------------------------------------------------------------

    def want(self, now: Instant) -> None:
        """Start to wait for a turn, unless this member already does."""
        self._wanted_s = min(self._wanted_s, now.monotonic_s)

    def withdraw(self) -> None:
        """Stop waiting for a turn, because there is nothing to propose."""
        self._wanted_s = inf

    def reset(self) -> None:
        """Forget the wait and the last proposal, which belong to an earlier record."""
        self._wanted_s = inf
        self._proposed_s = -inf

    def try_take(self, ids: Iterable[NodeId], now: Instant) -> bool:
        """Take this member's turn among `ids`, and return true. If it has not come yet, wait for it."""
        self.want(now)
        before = 0 if self._is_initiator() else self._members_ahead(ids)
        turn_s = self._wanted_s + min(before * TURN_S, TURN_MAX_S)
        if self.wait_until(max(turn_s, self._proposed_s + RETRY_S), now):
            return False
        self._proposed_s = now.monotonic_s
        self.wait_until(now.monotonic_s + RETRY_S, now)
        return True

    def stands_by(self, ids: Iterable[NodeId], since_s: float, now: Instant) -> bool:
        """Return whether this member leaves the ping rounds about a change to members with earlier turns, for now."""
        is_last = not self._is_initiator() and self._members_ahead(ids) * TURN_S >= TURN_MAX_S
        return is_last and self.wait_until(since_s + TURN_MAX_S, now)

    def pause_factor(self, record: RingRecord) -> int:
        """Return the factor by which this member pings less often than the first member in turn."""
        return 1 + 4 * self._members_ahead(record.ids)

    def _members_ahead(self, ids: Iterable[NodeId]) -> int:
        """Return the number of members whose turn comes before this one's."""
        return sum(item < self._own_id and self._liveness.is_heard(item) for item in ids)


def wait_factor_for(member_count: int) -> float:
    """Return the factor by which the waits for other members grow in a cluster of this size."""
    return max(1.0, member_count / JOIN_SCALE_MEMBERS)
