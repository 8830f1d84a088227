"""The state machines of shutdown and warm restart, as one transition table.

A node has two states at a time: one of its process, which begins as `running`, and one of the state file that it has
started with, which begins as `found`. Of a state's rows, the first whose event holds applies.

The table knows no times and no members. `zephyr.node.shutdown` and `zephyr.node.saved_state` say which events hold, and
execute the decisions. `zephyr.membership.stopping` finds out whether a node may keep its place, and
`zephyr.membership.warm_restart` whether a state file is valid.
"""

from functools import cache
from typing import Literal, NamedTuple, TypeAlias

State: TypeAlias = Literal[
    "running", "deciding", "handing off", "finishing", "retiring", "holding", "deregistering", "lingering", "stopped",
    "found", "loading", "used",
]  # fmt: skip
Event: TypeAlias = Literal[
    "stop recorded", "stop ordered", "signal", "signal, no place to keep", "may keep place", "must hand off",
    "nobody to hand off to", "handed off", "writes finished", "store complete", "not held", "lease ended", "saved",
    "has a place", "refused", "node has left", "all stored",
]  # fmt: skip
Decision: TypeAlias = Literal[
    "", "propose", "announce stop", "announce leave", "finish writes", "retire", "save", "leave", "linger", "exit",
    "load", "resume", "drop",
]  # fmt: skip


class RestartRule(NamedTuple):
    """One transition: if `event` holds in `state`, the node executes `decision` and enters `following`."""

    state: State
    event: Event
    decision: Decision
    following: State


RESTARTS = (
    # The ring record takes precedence: a process that its absence names stops, with or without a signal.
    RestartRule("running", "stop recorded", "finish writes", "finishing"),
    RestartRule("running", "signal, no place to keep", "announce leave", "handing off"),
    RestartRule("running", "signal", "announce stop", "deciding"),
    RestartRule("running", "stop ordered", "propose", "running"),
    # The node serves until its shutdown delay is over. It then sees which other members have received a signal too.
    RestartRule("deciding", "stop recorded", "finish writes", "finishing"),
    RestartRule("deciding", "may keep place", "propose", "deciding"),
    RestartRule("deciding", "must hand off", "announce leave", "handing off"),
    RestartRule("deciding", "nobody to hand off to", "retire", "retiring"),
    # The members that copy the node's data may stop as well. The node then keeps its place after all.
    RestartRule("handing off", "stop recorded", "finish writes", "finishing"),
    RestartRule("handing off", "may keep place", "propose", "handing off"),
    RestartRule("handing off", "nobody to hand off to", "retire", "retiring"),
    RestartRule("handing off", "handed off", "leave", "deregistering"),
    # A node acknowledges nothing from its retirement on, so that its file has every write that it has acknowledged.
    RestartRule("finishing", "writes finished", "retire", "retiring"),
    RestartRule("retiring", "store complete", "save", "holding"),
    RestartRule("holding", "not held", "leave", "deregistering"),
    RestartRule("deregistering", "lease ended", "linger", "lingering"),
    RestartRule("lingering", "saved", "exit", "stopped"),

    # A file stays on the disk until it is used or dropped. The node acknowledges nothing before the file is gone.
    RestartRule("found", "node has left", "", "used"),
    RestartRule("found", "refused", "drop", "used"),
    RestartRule("found", "has a place", "load", "loading"),
    RestartRule("loading", "refused", "drop", "used"),
    RestartRule("loading", "all stored", "resume", "used"),
)  # fmt: skip


@cache
def rows_of(state: State) -> tuple[RestartRule, ...]:
    """Return the rows of a state, in their order."""
    return tuple(row for row in RESTARTS if row.state == state)
