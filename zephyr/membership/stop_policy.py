"""The decision tables of a node that has received its signal: whether it saves, hands its data off, or waits.

The decision has two steps, which a node repeats until its stop is settled:

1. `STOP_PLANS` looks at the members, and says which ring record would let the node keep its place. If there is none,
   or a better one may come, it names the obstacle and says how long to wait for it to pass.
2. `WAYS_OUT` looks at that plan, at etcd and at the time, and says which event of `zephyr.membership.restarts` holds.

In both, the first rule whose facts all hold applies. The tables know no members and no times:
`zephyr.membership.stopping` collects the facts for the first, and `zephyr.node.shutdown` those for the second.

A member is *going* if it runs and has announced that it stops or leaves. It is *away* if the record keeps its place
while it restarts. All others *stay*, unless their processes are known to have exited.
"""

from functools import cache
from typing import Literal, NamedTuple, TypeAlias

from zephyr.membership.restarts import Event

# --- the plan -----------------------------------------------------------------------------------------------

RingFact: TypeAlias = Literal["no ring", "ring not in use yet", "ring changes", "ring settled"]
OwnFact: TypeAlias = Literal["no place", "hands off", "has a place"]
LastStopFact: TypeAlias = Literal["last stop must stand", "some are away since a stop", "last stop ends", "no stop"]
"""Whether the record has a full stop already. It ends when all members are back."""
StayingFact: TypeAlias = Literal[
    "nobody stays", "a silent minority stays", "an unreliable member stays", "no answer yet", "reliable members stay"
]
GoingFact: TypeAlias = Literal["several machines go", "too many owners go", "one machine goes"]
"""This includes the members that are away."""
DataFact: TypeAlias = Literal["data at stake", "data moves", "data rests"]
"""What a full stop would interrupt."""
CopiesFact: TypeAlias = Literal["copies unconfirmed", "copies confirmed"]
"""Whether the members that stay have said since the signal that they hold their data."""
EtcdFact: TypeAlias = Literal["etcd unusable", "etcd usable"]
"""A cluster without etcd can always change its record."""
RoomFact: TypeAlias = Literal["file does not fit", "file fits"]
AnyStopFact: TypeAlias = (
    RingFact | OwnFact | LastStopFact | StayingFact | GoingFact | DataFact | CopiesFact | EtcdFact | RoomFact
)

StopRecord: TypeAlias = Literal["", "absence", "full stop", "last stop again", "full stop without the silent"]
WaitLimit: TypeAlias = Literal["none", "short", "long", "short if it can hand off", "to the end"]


class StopFacts(NamedTuple):
    """The input of `STOP_PLANS`. The defaults are those of one node that restarts in a healthy cluster."""

    ring: RingFact = "ring settled"
    own: OwnFact = "has a place"
    last_stop: LastStopFact = "no stop"
    staying: StayingFact = "reliable members stay"
    going: GoingFact = "one machine goes"
    data: DataFact = "data rests"
    copies: CopiesFact = "copies confirmed"
    etcd: EtcdFact = "etcd usable"
    room: RoomFact = "file fits"


class PlanRule(NamedTuple):
    """One row of `STOP_PLANS`."""

    when: tuple[AnyStopFact, ...]
    record: StopRecord
    wait_limit: WaitLimit
    obstacle: str
    """For operators. A name in braces stands for the sentence that describes that fact."""

    @property
    def needs_etcd(self) -> bool:
        """False if no member stays that could want another record. The stop is then imposed if etcd fails."""
        return self.record not in ("full stop", "full stop without the silent")


STOP_PLANS = (
    # facts -> the record to propose, how long to wait for the obstacle to pass, the obstacle
    PlanRule(("no ring",), "", "none", "it knows no ring"),
    PlanRule(("ring not in use yet",), "", "to the end", "the ring is changing"),
    PlanRule(("no place",), "", "none", "{own}"),
    PlanRule(("last stop must stand",), "", "none", "{last_stop}"),

    # A full stop works in each step of a ring change, and takes along the members that hand off.
    PlanRule(("nobody stays", "data at stake"), "full stop", "long", "{data}"),
    PlanRule(("nobody stays", "data moves"), "full stop", "short", "{data}"),
    PlanRule(("nobody stays",), "full stop", "none", ""),
    PlanRule(("some are away since a stop",), "last stop again", "none", ""),
    PlanRule(("a silent minority stays",), "full stop without the silent", "long", "{staying}"),

    # Members stay, so the node keeps its place only if they can do without it. If they get a signal while it waits,
    # this becomes a full stop after all.
    PlanRule(("hands off",), "", "short if it can hand off", "it hands its data off"),
    PlanRule(("last stop ends",), "", "short if it can hand off", "the last full stop is not over"),
    PlanRule(("ring changes",), "", "short if it can hand off", "the ring is changing"),
    PlanRule(("an unreliable member stays",), "", "short if it can hand off", "{staying}"),
    PlanRule(("no answer yet",), "", "short if it can hand off", "no member that stays has answered"),
    PlanRule(("file does not fit",), "", "none", "{room}"),
    PlanRule(("several machines go",), "", "none", "{going}"),
    PlanRule(("too many owners go",), "", "none", "some keys would lack a quorum"),
    PlanRule(("etcd unusable",), "", "short if it can hand off", "{etcd}"),
    PlanRule(("copies unconfirmed",), "", "short if it can hand off", "{copies}"),
    PlanRule((), "absence", "none", ""),
)  # fmt: skip


@cache
def plan_rule_for(facts: StopFacts) -> PlanRule:
    """Return the first rule that fits. Each combination has one."""
    return next(rule for rule in STOP_PLANS if set(rule.when).issubset(facts))


# --- the way out --------------------------------------------------------------------------------------------

StateFact: TypeAlias = Literal["deciding", "handing off"]
RecordFact: TypeAlias = Literal["has a record", "no record"]
"""A plan that needs etcd counts as one without a record once etcd has failed."""
WaitFact: TypeAlias = Literal["may wait", "has waited"]
"""Whether the node still waits for the obstacle of its plan to pass."""
HandoffFact: TypeAlias = Literal["cannot save", "stranded", "must try to hand off", "can hand off"]
"""Only a node with a state folder and data can save. It is stranded if nobody can take its data, or etcd fails. If etcd
fails and it has the only copies, it must try anyway: the others may reach etcd, and would then remove it."""
CopyingFact: TypeAlias = Literal["being copied", "not being copied"]
PlaceFact: TypeAlias = Literal["in the ring", "out of the ring"]
TimeFact: TypeAlias = Literal["early", "late", "out of time"]
"""It is late when only the time for saving is left."""


class WayOutFacts(NamedTuple):
    """The input of `WAYS_OUT`."""

    state: StateFact
    record: RecordFact
    wait: WaitFact
    handoff: HandoffFact
    copying: CopyingFact
    place: PlaceFact
    time: TimeFact


class WayOutRule(NamedTuple):
    """One row of `WAYS_OUT`."""

    when: tuple[StateFact | RecordFact | WaitFact | HandoffFact | CopyingFact | PlaceFact | TimeFact, ...]
    event: Event | None
    """None: the node waits."""


WAYS_OUT = (
    WayOutRule(("has a record", "may wait"), None),
    WayOutRule(("has a record",), "may keep place"),

    WayOutRule(("deciding", "may wait"), None),
    WayOutRule(("deciding", "stranded"), "nobody to hand off to"),
    WayOutRule(("deciding",), "must hand off"),

    # The node hands its data off. If that cannot end, it saves instead.
    WayOutRule(("cannot save", "out of time"), "handed off"),
    WayOutRule(("cannot save", "not being copied"), "handed off"),
    WayOutRule(("stranded", "has waited", "not being copied"), "nobody to hand off to"),
    WayOutRule(("stranded", "has waited", "late"), "nobody to hand off to"),
    WayOutRule(("stranded", "has waited", "out of time"), "nobody to hand off to"),
    WayOutRule(("must try to hand off", "not being copied", "late"), "nobody to hand off to"),
    WayOutRule(("out of time", "in the ring"), "nobody to hand off to"),
    WayOutRule(("out of time",), "handed off"),
    WayOutRule((), None),
)  # fmt: skip


@cache
def way_out_rule_for(facts: WayOutFacts) -> WayOutRule:
    """Return the first rule that fits. Each combination has one."""
    return next(rule for rule in WAYS_OUT if set(rule.when).issubset(facts))
