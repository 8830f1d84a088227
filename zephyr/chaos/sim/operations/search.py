"""A breadth-first search for every sequence of actions up to a depth, and random sampling of longer ones.

The search goes level by level. Each sequence that passes leads to *situations*: one for each phase that its last action
begins, and one when the cluster has settled. Only the first sequence that reaches a situation is continued, with each
step that is possible there. It stands for all others that reach it (`Symmetry.situation`).

Each sequence runs in a copy of the process, made by `os.fork`, so those that begin alike share that work.

A *share* is a part of the interval from 0 to 1. The empty sequence has the whole interval, and each sequence divides
its part among those that continue it. A share plays the sequences whose parts it overlaps, so all shares together play
every sequence.
"""

import functools
import random
import traceback
from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterable, Iterator
from fractions import Fraction
from pathlib import Path
from typing import Final, NamedTuple

from zephyr.chaos.checks.excuses import Excuse
from zephyr.chaos.sim.operations.keys import ROUNDS_MAX, ViolationError
from zephyr.chaos.sim.operations.play import Play, RefusedError
from zephyr.chaos.sim.operations.steps import CLUSTERS, PHASES, SETTLED, STOPPING, Cluster, Sequence, Step
from zephyr.chaos.sim.world.forks import in_copy

STEPS_MAX: Final = ROUNDS_MAX - 1
MOMENTS: Final = tuple(moment for moment in (SETTLED, *PHASES) if moment != STOPPING)
"""The moments of the search. Samples also act while nodes stop."""
MIDDLE_SHARE: Final = 0.35
"""Chance that a sampled sequence acts in a phase that it sees."""


class Part(NamedTuple):
    """A part of the interval from 0 to 1."""

    start: Fraction = Fraction(0)
    stop: Fraction = Fraction(1)

    def piece(self, number: int, count: int) -> Part:
        """Return one of `count` equal pieces, from 0 on."""
        width = (self.stop - self.start) / count
        return Part(self.start + number * width, self.start + (number + 1) * width)

    def overlaps(self, other: Part) -> bool:
        """Return whether both have more than a point in common."""
        return self.start < other.stop and other.start < self.stop

    def covers(self, other: Part) -> bool:
        """Return whether the other lies within this one."""
        return self.start <= other.start and other.stop <= self.stop


WHOLE: Final = Part()


class Result(NamedTuple):
    """What became of one sequence."""

    sequence: Sequence
    failure: str
    refusal: str
    """Why the sequence does not exist."""
    excuses: frozenset[Excuse]
    situations: dict[str, Hashable]
    """Moment after its last action -> the situation then."""
    looks: int = 0
    needless_warnings: int = 0
    """How often the page was judged, and how often it has warned of requests that worked."""


class Branch(NamedTuple):
    """A sequence, and a moment at which to continue it."""

    sequence: Sequence
    moment: str
    part: Part
    situation: Hashable


def judge(play: Play, act: Callable[[], None]) -> Result:
    """Let `act` take the last steps of a sequence, and finish it."""
    situations: dict[str, Hashable] = {}

    def finish() -> None:
        act()
        for moment in play.moments():
            situations[moment] = play.symmetry.situation(moment)
        play.finish()

    return _attempt(play, finish)._replace(situations=situations)


def _attempt(play: Play, work: Callable[[], None]) -> Result:
    failure = refusal = ""
    try:
        work()
    except RefusedError as refused:
        refusal = str(refused)
    except ViolationError as violation:
        failure = str(violation)
    except Exception as error:  # noqa: BLE001 - it would end a real node, and the search goes on
        place = traceback.extract_tb(error.__traceback__)[-1]
        failure = f"raised: {error!r} at {Path(place.filename).name}:{place.lineno}"
    sequence = play.sequence
    if sequence.steps[-1:] == (Step("nothing"),):  # Each sequence ends so.
        sequence = sequence._replace(steps=sequence.steps[:-1])
    looks, warnings = play.page.look_count, play.page.needless_warning_count
    return Result(sequence, failure, refusal, frozenset(play.watch.excuses), {}, looks, warnings)


def play_one(sequence: Sequence) -> Result:
    """Play a whole sequence."""
    play = _started(sequence.cluster)
    return in_copy(lambda: judge(play, lambda: play.play(sequence.steps)))


def play_sample(seed: int, steps: int) -> Result:
    """Play a random sequence, without symmetry and in all phases."""
    rng = random.Random(f"operations/{seed}")
    play = _started(list(CLUSTERS.values())[seed % len(CLUSTERS)])

    def act() -> None:
        for _ in range(steps):
            play.stay(next(item for item in play.moments() if item == SETTLED or rng.random() < MIDDLE_SHARE))
            choices = [step for step in play.choices(is_symmetric=False) if not play.refusal_reason(step)]
            action = rng.choice(sorted({step.action for step in choices}))
            play.act(rng.choice([step for step in choices if step.action == action]))

    return in_copy(lambda: judge(play, act))


def play_branch(branch: Branch, share: Part) -> list[tuple[Result, Part]]:
    """Play each step that continues a branch within the share."""
    play = _started(branch.sequence.cluster)

    def reach() -> None:
        play.play(branch.sequence.steps)
        play.reach(branch.moment)

    def play_each() -> list[tuple[Result, Part]]:
        if (reached := _attempt(play, reach)).failure:
            return [(reached, branch.part)]
        assert not reached.refusal, f"{branch.sequence} is not deterministic: {reached.refusal}"
        steps = play.choices()
        parts = [branch.part.piece(number, len(steps)) for number in range(len(steps))]
        return [
            (in_copy(functools.partial(judge, play, functools.partial(play.act, step))), part)
            for step, part in zip(steps, parts, strict=True)
            if part.overlaps(share)
        ]

    return in_copy(play_each)


class Search:
    """The sequences of one cluster."""

    def __init__(self, cluster: Cluster, share: Part = WHOLE, moments: Container[str] = MOMENTS) -> None:
        self._share = share
        self._moments = moments
        self._root = _started(cluster).symmetry.situation(SETTLED)
        self.branches = [Branch(Sequence(cluster), SETTLED, WHOLE, self._root)]
        """Those of the next level."""
        self._seen = {self._root} if share == WHOLE else set()
        self._following: dict[Hashable, list[list[Hashable]]] = {}
        """Situation -> for each of its steps, the situations that it leads to."""

    def advance(self, played: Iterable[list[tuple[Result, Part]]]) -> Iterator[Result]:
        """Take what `play_branch` returns for each of `branches`, and yield the results."""
        branches, self.branches = self.branches, []
        for branch, results in zip(branches, played, strict=True):
            following = self._following[branch.situation] = []
            for result, part in results:
                yield result
                situations = {} if result.failure else result.situations
                situations = {moment: item for moment, item in situations.items() if moment in self._moments}
                following += [] if result.refusal else [list(situations.values())]
                for number, (moment, situation) in enumerate(situations.items()):
                    self._add(Branch(result.sequence, moment, part.piece(number, len(situations)), situation))

    def _add(self, branch: Branch) -> None:
        if branch.part.overlaps(self._share) and branch.situation not in self._seen:
            self.branches.append(branch)
            if self._share.covers(branch.part):  # Otherwise, only some of its steps are played.
                self._seen.add(branch.situation)

    def represented(self, depth: int) -> int:
        """Return the number of sequences up to a depth for which the played ones stand, apart from names of nodes."""
        total, ways = 0, Counter([self._root])
        for _ in range(depth):
            reached, ways = ways, Counter()
            for situation, count in reached.items():
                for situations in self._following.get(situation, []):
                    total += count
                    ways.update(dict.fromkeys(situations, count))
        return total


@functools.cache
def _started(cluster: Cluster) -> Play:
    """Return a cluster with its keys, of which all sequences take copies. So they do of the tables of all rings."""
    play = Play(cluster)
    for ring in play.world.rings:
        ring.fill()
    return play
