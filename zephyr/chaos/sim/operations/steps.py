"""An operator's actions, the moments at which they are taken, and the text of a sequence.

A sequence is the name of a cluster and its steps, as in `4 kill:n4 term-all@copy+`. A step is `ACTION[:NODE][@MOMENT]`.
Without a moment, the cluster settles first. With `+`, the phase lasts until the nodes that stop have exited.

Two actions are faults of one node. After `cut-etcd`, it does not reach etcd until `etcd-start`. After `pause`, it does
not run until `resume`, and `term-all` passes it over, as on a machine that the operator cannot reach.

`stall` is a pause that is too short for anybody to notice, and `flap` a cut that is as short. Both end by themselves.
Meanwhile, the others delete keys that the node has, and so many more that they forget those deletions.

`suspend` is a pause in which the machine's clocks stand still. Its wall clock is corrected at the `resume` or, after
`suspend-late`, a second later.

`power-off` is a death in which nobody sees an exit. `split` cuts the named nodes off from all others until `heal`,
and leaves each node's way to etcd as it is. After `split-with-etcd`, only the named nodes reach etcd, and after
`split-without-etcd`, only the others do. These actions may name two nodes, as in `split:n1,n2`, and a split also the
node that `add` will start. `evict` is `zephyr evict --silent`, by an operator who knows that those nodes are down.
"""

from typing import Final, NamedTuple

from zephyr.protocol.model import NodeId

SUSPENSIONS: Final = {"suspend": 0.0, "suspend-late": 1.0}
"""Action -> the time from the end of its pause until the wall clock is corrected."""
BRIEF_FAULTS: Final = ("stall", "flap")
SPLITS: Final = ("split", "split-with-etcd", "split-without-etcd")
SILENCES: Final = ("power-off", *SPLITS)
ACTIONS_ON_ONE: Final = ("term", "kill", "start", "drain", "cut-etcd", "pause", *SUSPENSIONS, *BRIEF_FAULTS, *SILENCES)
ACTIONS_ON_ALL: Final = (
    "term-all", "stop", "start-all", "add", "etcd-stop", "etcd-start", "resume", "heal", "evict", "nothing",
)  # fmt: skip
WAITING_ACTIONS: Final = ("term", "term-all", "stop")
"""The actions after which a node may wait for the end of a phase."""

SETTLED: Final = "settled"
LOADING: Final = "loading"
CHECKING: Final = "checking"
FETCHING: Final = "fetching"
"""A node that has started again catches up, in a settled ring."""
COPY: Final = "copy"
SWITCH: Final = "switch"
STOPPING: Final = "stopping"
"""A node has had its signal, and has not exited."""
PHASES: Final = (LOADING, CHECKING, FETCHING, COPY, SWITCH, STOPPING)
LASTING_PHASES: Final = (CHECKING, FETCHING, COPY, SWITCH)
"""The phases that can outlast the wait limit of a node that stops."""


class Cluster(NamedTuple):
    """The cluster with which a sequence begins."""

    nodes: int
    has_etcd: bool
    replicas: int = 3
    has_folders: bool = True

    def __str__(self) -> str:
        """Return its name."""
        traits = {"-no-etcd": not self.has_etcd, "-one-copy": self.replicas == 1, "-no-folder": not self.has_folders}
        return str(self.nodes) + "".join(trait for trait, holds in traits.items() if holds)


_REPLICATED: Final = [Cluster(count, has_etcd) for has_etcd in (True, False) for count in (3, 4)]
_ONE_COPY: Final = Cluster(3, has_etcd=True, replicas=1)
_DEFAULT: Final = Cluster(3, has_etcd=True, has_folders=False)
CLUSTERS: Final = {str(item): item for item in (*_REPLICATED, _ONE_COPY, _DEFAULT)}


class Step(NamedTuple):
    """One action at one moment."""

    action: str
    node_id: NodeId = ""
    moment: str = SETTLED
    is_lasting: bool = False

    def __str__(self) -> str:
        """Return its text."""
        return (
            self.action + (f":{self.node_id}" if self.node_id else "") + ("" if self.moment == SETTLED else self.when)
        )

    @property
    def node_ids(self) -> list[NodeId]:
        """The nodes that it names."""
        return self.node_id.split(",") if self.node_id else []

    @property
    def when(self) -> str:
        """The text of its moment."""
        return f"@{self.moment}{'+' * self.is_lasting}"


class Sequence(NamedTuple):
    """What an operator does to a cluster."""

    cluster: Cluster
    steps: tuple[Step, ...] = ()

    def __str__(self) -> str:
        """Return the text that `parse_sequence` reads."""
        return " ".join(map(str, (self.cluster, *self.steps)))

    def then(self, step: Step) -> Sequence:
        """Return the sequence with one more step."""
        return Sequence(self.cluster, (*self.steps, step))


def parse_sequence(text: str) -> Sequence:
    """Read a sequence, or the name of one. Raises ValueError."""
    name, *words = NAMED.get(text, text).split() or [""]
    if name not in CLUSTERS:
        raise ValueError(f"{name!r} is neither a cluster ({', '.join(CLUSTERS)}) nor a sequence ({', '.join(NAMED)})")
    return Sequence(CLUSTERS[name], tuple(map(_parse_step, words)))


def _parse_step(word: str) -> Step:
    what, _, when = word.partition("@")
    action, _, node_id = what.partition(":")
    step = Step(action, node_id, when.removesuffix("+") or SETTLED, when.endswith("+"))
    moments = LASTING_PHASES if step.is_lasting else (SETTLED, *PHASES)
    if action not in (ACTIONS_ON_ONE if node_id else ACTIONS_ON_ALL) or step.moment not in moments:
        raise ValueError(f"{word!r} is no step: write ACTION[:NODE][@MOMENT], as in term:n1@copy")
    return step


NAMED: Final = {
    "second-restart": "3 stop start:n1 start:n2 term-all",
    "restart-without-etcd": "3 stop etcd-stop start-all term-all",
    "stop-while-healing": "4 kill:n4 term-all@copy+",
    "away-node-starts-first": "3-no-etcd term:n1 term-all start:n1",
    "away-node-and-a-new-one": "3-no-etcd term:n3 stop start:n3 add",
    "crashed-sleeper": "3-no-etcd add pause:n2@switch term-all@switch+ kill:n2 start-all",
    "handoff-to-drained-nodes": "3-no-folder drain:n1 term:n2@switch term:n3@switch",
    "stop-while-fetching": "3-no-etcd kill:n1 start:n1@copy term-all@copy+",
    "stop-by-a-drained-node": "3 drain:n1 stop",
    "missed-stop-starts-first": "3 term:n1 etcd-stop term-all etcd-start start:n1",
    "crashed-node-starts-first": "3 etcd-stop kill:n3 term-all etcd-start start:n3",
    "new-node-starts-first": "3 etcd-stop term-all etcd-start add",
    "stop-without-etcd-at-one": "3-one-copy cut-etcd:n3 stop",
    "stop-while-handing-off": "3 kill:n1 term:n2@copy stop@copy",
    "one-stays-away": "3 stop start:n1 start:n2",
    "pause-during-a-join": "3 add pause:n1@copy term-all@copy resume",
    "pause-without-etcd": "3 etcd-stop pause:n1 term-all etcd-start resume",
    "removed-sleeper": "3-no-etcd pause:n1 term-all resume",
    "bodies-at-an-unrouted-owner": "3 kill:n3 cut-etcd:n1 pause:n2 kill:n2 start-all add@switch term:n1@switch+",
    "two-stops-without-etcd": "3 etcd-stop term:n2 term:n3@stopping",
    "pause-of-one-in-four": "4 pause:n4 resume",
    "pause-that-keeps-its-place": "4 etcd-stop pause:n3 resume",
    "join-during-a-pause": "3-no-folder drain:n1 pause:n1@copy add@copy",
    "pause-of-a-third-node-that-joins": "3-no-folder drain:n1 add@switch pause:n4@copy",
    "kill-beside-a-returning-node": "3-no-folder pause:n1 resume kill:n2@copy",
    "drains-during-a-pause": "4 pause:n1 drain:n2 drain:n3",
    "rolling-restart": "3-no-folder term:n1 start:n1 term:n2 start:n2 term:n3 start:n3",
    "rolling-restart-during-a-pause": "3-no-folder pause:n1 nothing term:n2 start:n2 term:n3 start:n3",
    "suspended-and-left-alone": "4 add suspend:n4 term-all resume@stopping",
    "signal-on-waking": "3 add drain:n2 suspend:n1@switch term-all drain:n4@stopping resume@copy term:n1@stopping",
    "unconfirmed-during-a-switch": "3 add cut-etcd:n1@switch stop@switch+",
    "lone-write-and-stop": "4 cut-etcd:n4 term-all etcd-stop start:n2 start-all etcd-start@loading term-all@fetching+",
    "suspended-and-removed": "3 suspend:n1 resume",
    "suspended-and-corrected-late": "3 suspend-late:n1 resume",
    "suspended-without-etcd": "3-no-etcd suspend:n1 nothing resume",
    "suspended-without-a-folder": "3-no-folder suspend-late:n1 resume",
    "minority-with-etcd": "3-no-folder split-with-etcd:n1",
    "minority-without-etcd": "3 split-without-etcd:n1",
    "partition-without-etcd": "3-no-etcd split:n1",
    "new-node-beside-etcd": "3-no-folder split-with-etcd:n4 add",
    "restart-beyond-the-cut": "3 split-with-etcd:n1 kill:n1 start:n1",
    "deletions-beyond-the-cut": "3 split:n1 pause:n1@copy",
    "one-of-two-loses-power": "3-no-folder term:n3 power-off:n1",
    "mass-deletion-during-a-short-pause": "3-no-folder stall:n1",
    "mass-deletion-during-a-short-cut": "3-no-folder flap:n1",
    "two-removed-owners-compare": "4 split-with-etcd:n1,n3 suspend-late:n2@copy stop@switch+ resume etcd-stop add",
    "silent-owners-during-a-hand-over": "3-no-folder term:n1 power-off:n2@copy kill:n1@copy",
    "departing-owners-beyond-the-cut": "3 drain:n1 drain:n2@copy split-with-etcd:n3@copy",
    "hand-over-without-the-third-owner": "3-no-folder split-with-etcd:n1 power-off:n2 drain:n2",
    "takeover-after-the-switch": "3 drain:n1 power-off:n2@copy term:n3@switch",
    "join-as-a-partition-ends": "4-no-etcd split:n1 add@copy heal@switch",
    "join-undone-during-a-stop": "4 add split-with-etcd:n5@copy term-all@copy",
}
"""Sequences that must need no excuse, unless they are expected to fail. They are played at any depth."""
