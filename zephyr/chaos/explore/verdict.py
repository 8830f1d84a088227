"""The safety check of a state in which all clients have their replies: final reads, then the workload's checkers.

A read asks each pair of owners, as if no message in flight ever arrived. Of a large hash, it reads all members.
`zephyr.chaos.checks.values` then judges the calls, so the explorer has no excuses of its own. It only reports what has
happened: an eviction at its moment, and a lost message, a timeout, a crash, a restart or an unfit or healing owner as a
fault that lasts for the whole run. So is any incident. A flush counts as a call that never ends.

A case that promises progress also fails if a request at a healthy node does.
"""

from collections import deque
from math import inf

from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.history import Fault, History, KeyFact, Run
from zephyr.chaos.checks.key_model import OK
from zephyr.chaos.checks.values import check_values
from zephyr.chaos.explore.cases import TAG_CALL, Operation
from zephyr.chaos.explore.nodes import BEGIN_S, OWNERS, SETTINGS, Content, Input, Message, Setup
from zephyr.chaos.explore.world import END_S, FLUSH, PAUSE_MAX_S, Log, State, World
from zephyr.protocol import peer
from zephyr.protocol.model import UNSENT, NodeId
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO

TICK_S = 0.001
"""The time between two events of a history. Only their order counts."""
READS_BEGIN_S = END_S + 2
READS = {owner: Operation(10 + at, f"without-{owner}", "get", has_tag=False) for at, owner in enumerate(OWNERS, 1)}
"""Owner -> the final read that asks it last."""
_FLUSH = Call(TAG_CALL - 1, "http", "n0", "", (("flush",),), outcome="info")
_ACCEPTS = (peer.Operation.ACCEPT, peer.Operation.WRITE_GUESS, peer.Operation.WRITE)
_RUN = Run("explorer", OWNERS, len(OWNERS), 0, 0, SETTINGS.request_timeout, 0, has_key_facts=True)

Contents = tuple[Content | None, ...]
"""What each owner holds. None after its crash."""


class Judge:
    """Judges the states of one case."""

    def __init__(self, world: World) -> None:
        self.verdicts: dict[tuple[Log, tuple[Call, ...], bool], str] = {}
        """(log, final reads, whether there was a fault) -> the violation, if any."""
        self._world = world
        self._promises_progress = world.case.promises_progress
        self._readers = [read._replace(name="hgetall") if world.case.is_large else read for read in READS.values()]
        self._reads: dict[Contents, tuple[Call, ...]] = {}

    def violation(self, state: State) -> str:
        """Return what is wrong with a state whose operations have all ended, or an empty string."""
        contents = tuple([None if node is None else node.content for node in state.nodes[: len(OWNERS)]])
        if contents not in self._reads:
            self._reads[contents] = self._read(contents)
        case = self._world.case
        is_troubled = bool(state.course.happened or case.bypassers or case.healing or case.apart)
        has_fault = is_troubled or state.fault not in ("", "eviction")
        facts = state.log, self._reads[contents], has_fault
        if facts not in self.verdicts:
            self.verdicts[facts] = self._check(state.log, self._reads[contents], has_fault=has_fault)
        return self.verdicts[facts] or (_lost_request(state) if self._promises_progress else "")

    def _read(self, contents: Contents) -> tuple[Call, ...]:
        """Read from new nodes with these contents. All reads ask their owners before any of them repairs one."""
        memo = self._world.memo
        setups = [Setup(owner, content) for owner, content in zip(OWNERS, contents, strict=True) if content]
        setups += [Setup(read.node_id, unfit=owner) for owner, read in READS.items()]
        nodes = {setup.node_id: memo.first_state(setup) for setup in setups}
        inputs: deque[tuple[NodeId, Input]] = deque((read.node_id, read) for read in self._readers)
        calls: list[Call] = []
        now_s = READS_BEGIN_S
        while inputs and now_s <= READS_BEGIN_S + SETTINGS.request_timeout:
            node_id, given = inputs.popleft()
            nodes[node_id], sent, ended, _ = memo.react(nodes[node_id], given, now_s)
            calls += ended
            for message in sent:
                arriving = message if message.receiver in nodes else memo.answer(message, UNSENT, ("it has crashed",))
                inputs.append((arriving.receiver, arriving))
            if not inputs and len(calls) < len(READS) and self._world.case.is_large:  # An owner is fetching the body.
                now_s, node_id = min((node.deadline_s, node_id) for node_id, node in nodes.items())
                inputs.append((node_id, "timer"))
        return tuple(sorted(calls))

    def _check(self, log: Log, reads: tuple[Call, ...], *, has_fault: bool) -> str:
        if [call.outcome for call in reads] != ["ok"] * len(READS):
            return "a final read has failed"
        history = self._history(log, reads)
        if has_fault:
            history.add(Fault("explored", (), 0, inf))
        history.sort()
        for verdict in check_values(history).red:
            return "\n".join([verdict.violations[0].text, *(call.text() for call in history.calls)])
        return ""

    def _history(self, log: Log, reads: tuple[Call, ...]) -> History:
        case, history = self._world.case, History(_RUN)
        if case.has_value:
            history.add(Call(TAG_CALL, "http", "n0", "key", (case.first_write,), replies=(OK,)))
        if any(content.ghost != VERSION_ZERO for content in case.contents):
            history.add(KeyFact("evicted", "key", "", TICK_S))
        begun_s: dict[int, float] = {}
        for at, event in enumerate((*log.events, *READS.values(), *reads), 2):
            if isinstance(event, Operation):
                begun_s[event.number] = at * TICK_S
            elif isinstance(event, Call):
                history.add(event._replace(invoked_s=begun_s[event.number], completed_s=at * TICK_S))
            elif event == FLUSH:
                history.add(_FLUSH._replace(invoked_s=at * TICK_S, completed_s=END_S))
            else:
                history.add(KeyFact("evicted", "key", event, at * TICK_S))
        return history


def _lost_request(state: State) -> str:
    """Describe a request at a healthy node that has not succeeded, or return an empty string."""
    for call in state.log.events:
        if not isinstance(call, Call) or call.coordinator == OWNERS[0]:
            continue
        if call.outcome == "fail" or (call.outcome == "info" and not _has_outrun_a_witness(state)):
            return f"the first owner's trouble has cost a request: {call.text()}"
    return ""


def _has_outrun_a_witness(state: State) -> bool:
    """Return whether the first owner has stopped after a second proposal. That hides a record with only one receipt."""
    if not state.course.dead and state.now_s + PAUSE_MAX_S < BEGIN_S + SETTINGS.request_timeout:
        return False
    inputs = [given for node in state.nodes if node is not None for given, _ in node.inputs]
    calls = [item for item in inputs if isinstance(item, Message) and item.sender == OWNERS[0] and not item.is_answer]
    return len({call.fields[1][VERSION_BYTES:] for call in calls if call.code in _ACCEPTS}) > 1
