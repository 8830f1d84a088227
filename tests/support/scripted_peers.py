"""One real node of the explorer, whose peers the test plays. The key has the value 10 at n1, n2 and n3."""

from itertools import count

from msgspec import convert

from zephyr.chaos.explore.cases import parse_case
from zephyr.chaos.explore.nodes import BEGIN_S, KEY, SLOT, Memo, Shell, instant
from zephyr.protocol.model import UNANSWERED, UpdateRequest
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.refusals import Refusal
from zephyr.protocol.operations.table import OPERATIONS, call_of
from zephyr.replication.paxos.forward_ids import ForwardIds
from zephyr.store.record import HybridLogicalClock, record_value
from zephyr.updates.codec import encode_update

LOST = Refusal(UNANSWERED, ("the connection is closed",))
_IDS = ForwardIds("n4")
FIRST_ID, SECOND_ID = _IDS.next(instant(BEGIN_S)), _IDS.next(instant(BEGIN_S))


def ballot_at(offset_ms):
    """Return another proposer's ballot, so long after the test has begun."""
    return HybridLogicalClock("n0").stamp_update(instant(BEGIN_S, offset_ms).unix_ms)


def write_at(offset_ms):
    """Return the same for a plain write."""
    return HybridLogicalClock("n0").stamp(instant(BEGIN_S, offset_ms).unix_ms)


def offer(forward_id=FIRST_ID, witnesses=("n2", "n3"), kind="increment", **fields):
    """Return a forwarded update."""
    message = encode_update(UpdateRequest(KEY, kind, **{"step": 1} | fields), 2.0)
    message.forward_id, message.witnesses = forward_id, witnesses
    return message


class ScriptedPeers:
    """Calls one node, and answers its calls."""

    def __init__(self, node_id, start="present", **changes):
        [setup] = [item for item in parse_case(f"delete at n4; {start}").setups() if item.node_id == node_id]
        self.now_s = BEGIN_S
        self.replies = []
        """What the node has answered to its peers."""
        self.ended = []
        """What it has answered to its clients."""
        self._memo, self._call_ids, self._served, self._open = Memo(), count(1), {}, []
        self._shell = Shell(setup._replace(**changes), self._memo)
        self.node = self._shell._coordinator

    @property
    def record(self):
        """The node's own copy."""
        return self.node.replica.store.stored(SLOT, KEY)

    @property
    def value(self):
        """The value of that copy."""
        return record_value(self.record)

    @property
    def asked(self):
        """Peer -> the node's latest call to it that has no answer."""
        return {call.receiver: convert(call.fields, OPERATIONS[call.code].request) for call in self._open}

    def feed(self, given):
        """Run one turn."""
        self._shell.feed(given, self.now_s)
        self.node.check_invariants()
        self.ended += self._shell.ended
        for message in self._shell.sent:
            if not message.is_answer:
                self._open.append(message)
            elif message.code == OK:
                self.replies.append(convert(message.fields, OPERATIONS[self._served[message.call_id]].reply))
            else:
                self.replies.append(Refusal(message.code, message.fields))

    def wait(self, seconds):
        """Let time pass, with all its timers."""
        until_s = self.now_s + seconds
        while self.now_s < until_s:
            self.now_s = min(until_s, self._shell.deadline())
            self.feed("timer")

    def call(self, request):
        """Send a request by the node's own ring. Return the reply, if it comes at once."""
        (code, fields), call_id, before = call_of(request), next(self._call_ids), len(self.replies)
        self._served[call_id] = code
        self.feed(
            self._memo.message("n0", self.node.context.id, call_id, False, code, fields, self.node.replica.version)
        )
        return self.replies.pop() if len(self.replies) > before else None

    def answer(self, peer, reply, at=-1):
        """Answer one of the open calls to a peer, by default the latest."""
        call = [call for call in self._open if call.receiver == peer][at]
        self._open.remove(call)
        self.feed(self._memo.answer(call, *(reply if isinstance(reply, Refusal) else (OK, reply.encode()))))
