"""Scripts: replayable traces, such as counterexamples. The first line is the case, each other one a step or a fault.

    set at n4, incr at n1; present; clocks n4 n1
    #1 begins at n4: set 100
    n4 calls n3: WRITE record=100@-10.0/n4
    n3 answers n4: applied=True existed=True newest=-10.0/n4

Only the words before a colon count in a replay. They name the oldest such message in flight, unless they say how many
it overtakes. A version is shown as milliseconds since the beginning, its counter, `u` for an update, and its node.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from zephyr.chaos.explore.cases import Case, parse_case
from zephyr.chaos.explore.nodes import BEGIN_S, KEY, Memo, Message, Silence, instant
from zephyr.chaos.explore.search import check, describe
from zephyr.chaos.explore.verdict import Judge
from zephyr.chaos.explore.world import FAULTS, State, Step, World
from zephyr.protocol.operations.message import OK
from zephyr.protocol.operations.table import OPERATIONS
from zephyr.protocol.peer import Operation, status_name
from zephyr.store.large.head import is_head, revision_of
from zephyr.store.record import (
    VERSION_BYTES,
    VERSION_ZERO,
    node_tag,
    record_is_tombstone,
    record_value,
    version_is_of_update,
    version_tag,
    version_unix_ms,
)

_NODES = {node_tag(f"n{number}"): f"n{number}" for number in range(10)} | {version_tag(VERSION_ZERO): "any"}


class Replayed(NamedTuple):
    """The result of a replay."""

    script: str
    """The steps that were taken."""
    violation: str
    """Empty without one."""


class _Player:
    """Takes one step after the other, and writes them down."""

    def __init__(self, case: Case, memo: Memo) -> None:
        self.lines = [case.text()]
        self.world = World(case, memo, may_overtake=True)
        self.state = self.world.first_state()
        self._operations: dict[tuple[str, int], int] = {}
        """(caller, call id) -> the operation, which gives the fields of its answer their names."""

    def take(self, step: Step) -> None:
        name, subject = step
        if isinstance(subject, Message):
            detail = self._content(subject)
        else:
            detail = " ".join(subject.step) if name == "begin" else ""
        self.lines.append(f"{_head(self.state, step)}: {detail}".removesuffix(": "))
        self.state = self.world.after(self.state, step)
        if name in ("wait", "timeout"):
            self.lines[-1] += f": until {(self.state.now_s - BEGIN_S) * 1000:.0f} ms"

    def _content(self, message: Message) -> str:
        if not message.is_answer:
            self._operations[message.sender, message.call_id] = message.code
            names, title = OPERATIONS[message.code].request.__struct_fields__, [Operation(message.code).name]
        elif message.code == OK:
            names, title = OPERATIONS[self._operations[message.receiver, message.call_id]].reply.__struct_fields__, []
        else:
            return status_name(message.code) if message.code > OK else f"failed {_shown(message.fields)}"
        fields = zip(names, message.fields, strict=False) if len(names) != 1 else [(names[0], message.fields)]
        shown = [f"{name}={_shown(value)}" for name, value in fields if name not in _OPAQUE and value not in _UNSHOWN]
        return " ".join(title + shown)


_OPAQUE = ("unix_ms", "forward_id", "receipts", "reply", "voted_by", "difference")
_UNSHOWN = (KEY, VERSION_ZERO, b"", "", (), None)
_SHOWN_BYTES_MAX = 40


def _shown(value: object) -> str:
    if isinstance(value, tuple):
        return f"({' '.join(_shown(item) for item in value if item not in _UNSHOWN)})"
    if not isinstance(value, bytes):
        return str(value)
    version = value[:VERSION_BYTES]
    if version_tag(version) not in _NODES:
        return repr(value[:_SHOWN_BYTES_MAX])[1:]
    since_ms, counter = version_unix_ms(version) - instant(BEGIN_S).unix_ms, int.from_bytes(version[6:8]) >> 1
    text = f"{since_ms}.{counter}{'u' * version_is_of_update(version)}/{_NODES[version_tag(version)]}"
    if value == version:
        return text
    if is_head(value):
        return f"head of {_shown(revision_of(value))}@{text}"
    return f"{'tombstone' if record_is_tombstone(value) else repr(record_value(value)[:_SHOWN_BYTES_MAX])[2:-1]}@{text}"


def _head(state: State, step: Step) -> str:
    """Return the words that tell a step from all others that can follow a state."""
    name, subject = step
    if isinstance(subject, Message):
        older = sum(message.stream == subject.stream for message in state.flight[state.flight.index(subject) + 1 :])
        head = f"{subject.sender} {'answers' if subject.is_answer else 'calls'} {subject.receiver}"
        return head + f", overtaking {older}" * bool(older) + ", lost" * (name == "loss")
    if isinstance(subject, Silence):
        return f"{subject.node_id} takes {subject.peer} for silent"
    if name == "begin":
        return f"#{subject.number} begins at {subject.node_id}"
    return name if subject is None else f"{name} at {subject}"


def script_of(case: Case, steps: Iterable[Step], memo: Memo) -> str:
    """Return the script of steps that a search has taken with this memo."""
    player = _Player(case, memo)
    with suppress(Exception):  # The last step may be the one that makes a node fail.
        for step in steps:
            player.take(step)
    return "\n".join(player.lines)


def replay(script: str) -> Replayed:
    """Play a script, and then the rest of the run in one order. Raises ValueError for a malformed case.

    It skips the steps that cannot be taken, so that the script of a bug can still be played when the bug is fixed.
    """
    case, *lines = script.strip().splitlines()
    heads = (line.partition(":")[0].strip() for line in lines)
    player = _Player(parse_case(case), Memo(is_exact=True))
    world, judge = player.world, Judge(player.world)
    try:
        while True:
            state, steps = player.state, world.steps(player.state)
            check(judge, state, steps, len(player.lines))
            possible = {_head(state, step): step for step in steps + world.faults(state, FAULTS)}
            step = next((possible[head] for head in heads if head in possible), steps[0] if steps else None)
            if step is None:
                return Replayed("\n".join(player.lines), "")
            player.take(step)
    except Exception as error:  # noqa: BLE001  # an exception of the core is a finding too
        return Replayed("\n".join(player.lines), describe(error))
