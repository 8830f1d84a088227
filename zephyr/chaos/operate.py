"""Plays every sequence of an operator's actions in the simulator, and prints commands that repeat those that fail.

    python -m zephyr.chaos.operate --depth 3                               all sequences of up to three actions
    python -m zephyr.chaos.operate --depth 3 --share 7/40                  one of forty shares of them
    python -m zephyr.chaos.operate --depth 0 --samples 100                 random sequences of seven actions
    python -m zephyr.chaos.operate --depth 0 --samples 100 --seed today    the same, from this night's seeds
    python -m zephyr.chaos.operate --replay '4 kill:n4 term-all@copy+' --log

`zephyr.chaos.sim.operations` describes the actions, the moments and the rules.
"""

import argparse
import multiprocessing
import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, TypeAlias

from zephyr.chaos.checks.excuses import Excuse
from zephyr.chaos.scenarios import first_seed_of
from zephyr.chaos.sim.operations.expected import EXPECTED_FAILURES, surprise
from zephyr.chaos.sim.operations.play import Play
from zephyr.chaos.sim.operations.search import (
    MOMENTS,
    STEPS_MAX,
    WHOLE,
    Part,
    Result,
    Search,
    judge,
    play_branch,
    play_one,
    play_sample,
)
from zephyr.chaos.sim.operations.steps import CLUSTERS, LASTING_PHASES, NAMED, STOPPING, Sequence, parse_sequence

DEPTH_OF_ALL_PHASES: Final = 3
"""It takes a stop and a start before a node loads or checks a file."""
SAMPLES_OF_ALL_PHASES: Final = 1000
"""So many samples of the default length act at every moment."""
SAMPLE_STEPS: Final = 7

_Map: TypeAlias = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]


class Tally:
    """Counts results, and prints each failure at once."""

    def __init__(self) -> None:
        self.played = self.expected = 0
        self._looks = self._needless_warnings = 0
        self.failures: Counter[str] = Counter()
        self.moments: Counter[str] = Counter()
        self._excuses: Counter[Excuse] = Counter()
        self._refusals: Counter[str] = Counter()

    def add(self, result: Result) -> None:
        """Count one result."""
        if result.refusal:
            self._refusals[re.sub(r"\bn\d\b", "a node", result.refusal)] += 1
            return
        self.played += 1
        self._looks += result.looks
        self._needless_warnings += result.needless_warnings
        self.moments.update({step.when for step in result.sequence.steps})
        self._excuses.update(result.excuses)
        if failure := surprise(result.sequence, result.failure):
            self.failures[failure.partition(":")[0]] += 1
            print(f"{failure}\n  replay: {replay_command(result.sequence)}", flush=True)
        else:
            self.expected += bool(result.failure)

    def show(self) -> None:
        """Print the counts."""
        excuses = {str(excuse): count for excuse, count in self._excuses.items()}
        for title, counts in (
            ("Sequences with an action at each moment", self.moments),
            ("Sequences that needed an excuse", excuses),
            ("Commands that the cluster refused", self._refusals),
            ("Failures", self.failures),
        ):
            if counts:
                print(f"\n{title}", *(f"{count:8}  {name}" for name, count in sorted(counts.items())), sep="\n")
        print(f"\nThe page warned of requests that worked in {self._needless_warnings} of {self._looks} looks")


def replay_command(sequence: Sequence) -> str:
    """Return the command that repeats a sequence and prints its event log."""
    return f"python -m zephyr.chaos.operate --replay '{sequence}' --log"


def replay(sequence: Sequence, *, log: bool) -> int:
    """Repeat one sequence in this process."""
    play = Play(sequence.cluster)
    result = judge(play, partial(play.play, sequence.steps))
    if log:
        print("\n".join(play.world.log))
    for excuse in sorted(map(str, result.excuses)):
        print(f"excused, {excuse}")
    print(f"{sequence}: {result.failure or result.refusal or 'passed'}")
    return 1 if result.failure or result.refusal else 0


def enumerate_all(names: list[str], depth: int, share: Part, tally: Tally, map_all: _Map) -> None:
    """Play the sequences of these clusters."""
    for name in names if depth else []:
        search, before = Search(CLUSTERS[name], share), tally.played
        for level in range(1, depth + 1):
            for result in search.advance(map_all(partial(play_branch, share=share), search.branches)):
                tally.add(result)
            stand_for = f", which stand for {search.represented(level)}" if share == WHOLE else ""
            print(f"cluster {name}, depth {level}: {tally.played - before} sequences{stand_for}", flush=True)


@contextmanager
def _mapper(jobs: int) -> Iterator[_Map]:
    if jobs == 1:
        yield map
    else:
        # The workers of a fork server are its children, so `os.times` would not count them.
        with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as pool:
            yield pool.map


def _share(text: str) -> Part:
    number, count = map(int, text.split("/"))
    if count < 1:
        raise ValueError(text)
    return WHOLE.piece(number % count, count)


def _seed(text: str) -> int:
    return first_seed_of(datetime.now(UTC).date()) if text == "today" else int(text)


def _unreached_moments(arguments: argparse.Namespace, tally: Tally) -> list[str]:
    """Return the moments at which a run of this size should have acted, and has not."""
    is_enumerated = arguments.depth >= DEPTH_OF_ALL_PHASES and arguments.share == WHOLE and not arguments.cluster
    is_sampled = arguments.samples >= SAMPLES_OF_ALL_PHASES and arguments.steps >= SAMPLE_STEPS
    wanted = [f"@{moment}" for moment in MOMENTS] + [f"@{phase}+" for phase in LASTING_PHASES]
    wanted = [*wanted, f"@{STOPPING}"] if is_sampled else wanted if is_enumerated else []
    return [moment for moment in wanted if not tally.moments[moment]]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Play sequences of an operator's actions in virtual time.")
    steps = range(STEPS_MAX + 1)
    parser.add_argument("--depth", type=int, choices=steps, default=3, help="most actions in a sequence (default 3)")
    parser.add_argument("--cluster", action="append", choices=tuple(CLUSTERS), help="enumerate only this one")
    parser.add_argument("--share", type=_share, default=WHOLE, metavar="I/N", help="play share I modulo N, of N")
    parser.add_argument("--samples", type=int, default=0, help="number of random sequences")
    parser.add_argument("--seed", type=_seed, default=1, help="seed of the first of them, or today")
    parser.add_argument("--steps", type=int, choices=steps, default=SAMPLE_STEPS, help="actions in each (default 7)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="number of processes")
    parser.add_argument("--replay", help=f"play one sequence, as a failure gives it, or {', '.join(NAMED)}")
    parser.add_argument("--log", action="store_true", help="print the event log (with --replay)")
    arguments = parser.parse_args()
    try:
        arguments.replay = arguments.replay and parse_sequence(arguments.replay)
    except ValueError as error:
        parser.error(str(error))
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    return arguments


def main() -> int:
    """Run the command line."""
    arguments, tally = _arguments(), Tally()
    if arguments.replay:
        return replay(arguments.replay, log=arguments.log)
    with _mapper(arguments.jobs) as map_all:
        listed = [*map(parse_sequence, (*NAMED, *EXPECTED_FAILURES))]
        for sequence, result in zip(listed, map_all(play_one, listed), strict=True):
            tally.add(result._replace(sequence=sequence, failure=result.failure or result.refusal, refusal=""))
        enumerate_all(arguments.cluster or list(CLUSTERS), arguments.depth, arguments.share, tally, map_all)
        seeds = range(arguments.seed, arguments.seed + arguments.samples)
        for result in map_all(partial(play_sample, steps=arguments.steps), seeds):
            tally.add(result)
    tally.show()
    if missed := _unreached_moments(arguments, tally):
        print(f"\nNo action was taken at {', '.join(missed)}")
    failed, cpu_s = tally.failures.total(), sum(os.times()[:4])
    passed, expected = tally.played - failed - tally.expected, f", {tally.expected} failed as expected"
    print(f"\n{passed} of {tally.played} sequences passed{expected * bool(tally.expected)}, in {cpu_s:.0f} s of CPU")
    return 1 if failed or missed else 0


if __name__ == "__main__":
    sys.exit(main())
