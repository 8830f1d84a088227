"""The table of the simulator's scenarios: how each is played, and which of its runs each tier of checks plays.

A new scenario needs a module in `zephyr.chaos.sim`, and a row here.
"""

from collections.abc import Callable
from datetime import date
from typing import Literal, NamedTuple, Protocol

from zephyr.chaos.sim.scenarios import claims_scenarios as claims
from zephyr.chaos.sim.scenarios import gossip_scenarios as gossip
from zephyr.chaos.sim.scenarios import group_scenarios as groups
from zephyr.chaos.sim.scenarios import growth_scenarios as growth
from zephyr.chaos.sim.scenarios import late_scenarios as late
from zephyr.chaos.sim.scenarios import loss_scenarios as losses
from zephyr.chaos.sim.scenarios import message_scenarios as messages
from zephyr.chaos.sim.scenarios import mixed_scenarios as mixed
from zephyr.chaos.sim.scenarios import restart_scenarios as restarts
from zephyr.chaos.sim.scenarios import takeover_scenarios as takeovers
from zephyr.chaos.sim.scenarios import tracking_scenarios as tracking
from zephyr.chaos.sim.scenarios import transfer_scenarios as transfers
from zephyr.chaos.sim.scenarios.cluster_scenarios import run_seed
from zephyr.chaos.sim.scenarios.gossip_scenarios import Case, Result

SEEDS_EACH_NIGHT_MAX = 10_000
SERVED_TOO_LITTLE = "the run served too little to show anything"


class Plan(NamedTuple):
    """Which runs of a scenario to play."""

    seeds: int
    nodes: tuple[int, ...] = ()
    """Sizes of the cluster. Each is run with all seeds. Empty: the seed selects the size."""


class Player(Protocol):
    """Plays one run. Any failure becomes its result."""

    def __call__(self, case: Case, *, keeps_log: bool = False) -> Result:
        """With `keeps_log`, the result may have the event log."""


class Recorded(NamedTuple):
    """The player of a scenario whose runs record a history, which the checkers judge."""

    new_run: Callable[[int, int], claims.RecordedRun]
    node_count: Callable[[int], int]
    """Returns the number of nodes that a seed selects."""

    def __call__(self, case: Case, *, keeps_log: bool = False) -> Result:  # noqa: ARG002  # a replay uses `new_run`
        """Play one run."""
        played = claims.play_run(self.new_run(case.seed, case.nodes))
        is_idle = played.report is not None and not played.report.is_served
        failure = played.failure or (SERVED_TOO_LITTLE if is_idle else "")
        return Result(case, played.figures(), failure, played.log_digest)


class Scenario(NamedTuple):
    """One kind of simulation."""

    subject: str
    play: Player
    default: Plan
    """For `make simulate SCENARIO=...`."""
    ci: Plan
    """For `.ci/run`, whose seeds start at 1, so that it is the same for each commit."""
    nightly: Plan
    """For `.ci/nightly`, whose seeds start at `first_seed_of` the day."""
    build: Literal["wheel", "source"] = "wheel"
    """The build on which the tiers play it. A scenario that counts function calls needs the source."""


def first_seed_of(day: date) -> int:
    """Return the first seed of a night, such as 2701020001 for 2 January 2027. No two nights share a seed."""
    return int(f"{day:%y%m%d}") * SEEDS_EACH_NIGHT_MAX + 1


def _cluster(case: Case, *, keeps_log: bool = False) -> Result:  # noqa: ARG001  # a replay uses `RandomRun`
    _, digest, failure = run_seed(case.seed, case.nodes)
    return Result(case, failure=failure, digest=digest)


def _gossip(case: Case, *, keeps_log: bool = False) -> Result:
    return gossip.run_case(case, "lines" if keeps_log else "none")


SCENARIOS = {
    "cluster": Scenario(
        "whole nodes and etcd under random faults", _cluster,
        default=Plan(2000, (5,)), ci=Plan(2, (5,)), nightly=Plan(150, (5,)),
    ),
    "claims": Scenario(
        "the guarantees of reads and writes under random faults", Recorded(claims.ClaimsRun, claims.node_count),
        default=Plan(200), ci=Plan(1), nightly=Plan(100),
    ),
    "mixed": Scenario(
        "every kind of request to the same few keys", Recorded(mixed.MixedRun, mixed.node_count),
        default=Plan(500), ci=Plan(2), nightly=Plan(100),
    ),
    "restarts": Scenario(
        "the same, while nodes save their state and start again", Recorded(restarts.RestartsRun, restarts.node_count),
        default=Plan(300), ci=Plan(2), nightly=Plan(100),
    ),
    "groups": Scenario(
        "the keys of one hash tag change together", Recorded(groups.new_run, groups.node_count),
        default=Plan(300), ci=Plan(1), nightly=Plan(100),
    ),
    "messages": Scenario(
        "clients publish and subscribe", Recorded(messages.MessagesRun, messages.node_count),
        default=Plan(300), ci=Plan(1), nightly=Plan(100),
    ),
    "tracking": Scenario(
        "clients keep near caches", Recorded(tracking.TrackingRun, tracking.node_count),
        default=Plan(300), ci=Plan(1), nightly=Plan(100),
    ),
    "losses": Scenario(
        "the reports of lost data are compared with the keys that are gone", losses.run_case,
        default=Plan(100, (3, 4, 6)), ci=Plan(1, (4,)), nightly=Plan(100, (3, 4, 6)),
    ),
    "late": Scenario(
        "clients give up on writes that their nodes hold up", late.run_case,
        default=Plan(100, (3, 5)), ci=Plan(1, (3,)), nightly=Plan(100, (3, 5)),
    ),
    "transfers": Scenario(
        "records vanish between a listing and its fetch", transfers.run_case,
        default=Plan(100, (3, 5)), ci=Plan(1, (3,)), nightly=Plan(100, (3, 5)),
    ),
    "takeovers": Scenario(
        "an owner of hot keys fails", takeovers.run_case,
        default=Plan(5 * takeovers.CASES, (3, 5)), ci=Plan(2, (5,)), nightly=Plan(100, (3, 5)),
    ),
    "growth": Scenario(
        "what membership costs slow nodes", growth.run_case,
        default=Plan(1, (10, 50)), ci=Plan(1, (10,)), nightly=Plan(1, (10, 50)), build="source",
    ),
    "lifeguard": Scenario(
        "false deaths in gossip, with and without Lifeguard", _gossip,
        default=Plan(20, gossip.LIFEGUARD_NODES), ci=Plan(1, (10,)), nightly=Plan(1, (50,)),
    ),
    "crash": Scenario(
        "how soon gossip notices that a process has exited", _gossip,
        default=Plan(20, (10, 100, 1000)), ci=Plan(1, (10,)), nightly=Plan(20, (10, 100)),
    ),
    "container": Scenario(
        "the same in a container", _gossip,
        default=Plan(20, (10, 100)), ci=Plan(1, (10,)), nightly=Plan(20, (10, 100)),
    ),
    "silent": Scenario(
        "how soon gossip notices that a machine has lost power", _gossip,
        default=Plan(20, (10, 100, 1000)), ci=Plan(1, (10,)), nightly=Plan(20, (10, 100)),
    ),
    "pause": Scenario(
        "gossip while a process is paused", _gossip,
        default=Plan(200, (10,)), ci=Plan(1, (10,)), nightly=Plan(100, (10,)),
    ),
    "partition": Scenario(
        "gossip while the network is split, and heals", _gossip,
        default=Plan(200, (10,)), ci=Plan(1, (10,)), nightly=Plan(100, (10,)),
    ),
    "join": Scenario(
        "most nodes join the gossip at once", _gossip,
        default=Plan(1, (1000,)), ci=Plan(1, (20,)), nightly=Plan(5, (100,)),
    ),
    "idle": Scenario(
        "what gossip costs while nothing happens", _gossip,
        default=Plan(1, (10, 100, 1000)), ci=Plan(1, (10,)), nightly=Plan(1, (10, 100)),
    ),
    "plan": Scenario(
        "gossip under random faults", _gossip,
        default=Plan(1000, (10,)), ci=Plan(10, (10,)), nightly=Plan(1000, (10,)),
    ),
}  # fmt: skip
