"""The state machines of a Paxos round and of a takeover (docs/internals/write-protocol.md).

`zephyr.replication.paxos.states` does the work of a round:

    state         waits for                                                  holds
    ready         the end of the turn, to begin an attempt
    fetching      the body of a large collection, without any promise        the time of its next look
    backing off   the end of a pause, or another ring                        the end of the pause
    preparing     the promises of a quorum                                   the read
    evaluating    memory, time, a lineage query, or its next time slice      the read and the query
    recovering    memory, time, or a lineage query about concurrent rounds   the same, and the in-doubt proposal
    accepting     the acknowledgements of a quorum                           the read and the proposal

Each state ends in time by itself, and nothing else changes it. So no reply and no timer finds a round in another state
than the one that has asked for it.
"""

from typing import Final, Literal, TypeAlias

from zephyr.protocol.model import Instant

Name: TypeAlias = Literal[
    "new", "ready", "fetching", "backing off", "preparing", "evaluating", "recovering", "accepting", "ended"
]

TRANSITIONS: Final[dict[Name, dict[Name, str]]] = {
    "new": {"ready": "updates wait, and their key has no other round"},
    "ready": {
        "evaluating": "the fast path is open, and the local replica has promised",
        "preparing": "the fast path is closed",
        "fetching": "this node lacks the body, and expects it soon",
        "backing off": "a peer that fetches the body cannot keep up",
        "ready": "the local record is not below the ballot",
        "ended": "no time or retry is left, or the updates are passed on",
    },
    "fetching": {"ready": "it is time to look again"},
    "backing off": {"ready": "the pause is over, or the ring has changed"},
    "preparing": {
        "evaluating": "a quorum has promised",
        "recovering": "a quorum has promised, and a proposal is in doubt",
        "ready": "the newest record is not below the ballot",
        "backing off": "an owner that it needs abstains",
        "ended": "there is no quorum, or no retry is left",
    },
    "evaluating": {
        "accepting": "the updates give a new record",
        "preparing": "the fast path has no small record to write, or a late write to a collection",
        "ready": "the ring has changed, the body is missing, or the slices took long",
        "ended": "nothing changes, no time or retry is left, or the updates are passed on",
    },
    "recovering": {
        "accepting": "the proposal can be written again",
        "ready": "the ring has changed",
        "ended": "a plain write has replaced the proposal, or its outcome stays unknown",
    },
    "accepting": {
        "ended": "a quorum has the record, there is no quorum, or no retry is left",
        "ready": "no peer confirms the fast path, a forward is fenced, or the ring has changed",
        "backing off": "a concurrent round has a higher ballot, or the ring is about to change",
    },
    "ended": {},
}
"""State -> the states that may follow -> when. `PaxosRound.move_to` allows no others."""

TakeoverName: TypeAlias = Literal[
    "fencing", "confirming", "withdrawn", "chosen", "confirmed", "answered", "no-testimony", "long-reply", "unconfirmed"
]

TAKEOVER_TRANSITIONS: Final[dict[TakeoverName, dict[TakeoverName, str]]] = {
    "fencing": {
        "withdrawn": "all witnesses have fenced the forward",
        "chosen": "a write quorum has voted for one ballot, under the forward's ring",
        "confirming": "there is a receipt, but no such quorum",
        "answered": "the proposer has replied after all",
        "long-reply": "the reply was too long for its receipt",
        "no-testimony": "there is no receipt, and a witness is silent, has restarted or has forgotten",
    },
    "confirming": {
        "confirmed": "a successful round has built on the record",
        "answered": "the proposer has replied after all",
        "unconfirmed": "another write has replaced the record, or there is no quorum",
    },
}
"""The same for `zephyr.replication.paxos.takeover`."""
TAKEOVER_RESULTS: Final = sorted(
    {name for row in TAKEOVER_TRANSITIONS.values() for name in row if name not in TAKEOVER_TRANSITIONS}
)


class RoundState:
    """Base class of a round's states. A state object holds the data that only that state needs."""

    def __init__(self, name: Name) -> None:
        self.name = name

    def begin(self, now: Instant) -> None:
        """Do the work of the state, or begin to wait."""
        raise NotImplementedError

    def resume(self, now: Instant) -> None:
        """Continue after a wait in `zephyr.replication.paxos.waits`."""
        raise NotImplementedError

    def is_costly(self) -> bool:
        """Return whether `resume` will probably take much time or memory."""
        return False


NEW: Final = RoundState("new")
ENDED: Final = RoundState("ended")
