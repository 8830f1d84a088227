"""The periods in which a cluster was unhealthy, and the anomalies that they excuse for each key.

A simulator records facts about each key, and only those excuse a miss. The history of a real cluster has none. There,
each key of a full cache may have been evicted at any time, and each node may have been one of its owners.
"""

from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass
from itertools import count
from math import inf

from zephyr.chaos.checks.calls import Call, Step
from zephyr.chaos.checks.facts import Facts
from zephyr.chaos.checks.history import Fault, History, KeyFact
from zephyr.chaos.checks.key_model import OK
from zephyr.chaos.checks.periods import Periods, fault_periods
from zephyr.protocol.model import NodeId

CLOCKS_AGREE_S = 0.5
"""A write that begins this long after another one has ended is newer by any clock that the guarantees allow."""
PLANNED = ("leave", "restart")
"""The faults of a node that was asked to stop, and has handed its data off or saved it."""
LOST_FILE = "lost file"
"""The fault of a node whose state file did not count, or not all of it."""


@dataclass(slots=True)
class KeyTroubles:
    """What may explain that one key has lost its value, by the rows of `zephyr.chaos.checks.excuses`."""

    evictions_s: list[float] | None
    """None: at any time."""
    eras_s: list[float]
    """Moments after which the key may hold anything."""
    drops: list[Call]
    """A deletion for each lost file, which may take effect until the nodes are in sync."""
    agreements: list[Call]
    """Writes of what all owners have held at some moments."""

    def last_eviction_s(self, until_s: float) -> float:
        """Return the second of the last eviction up to another."""
        if self.evictions_s is None:
            return inf
        at = bisect_right(self.evictions_s, until_s)
        return self.evictions_s[at - 1] if at else -inf


class Troubles:
    """The unhealthy periods of a sorted history, and their effects on each key."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._facts = facts = Facts(history)
        self.run = history.run
        self.faults = facts.faults
        self._accidents = fault_periods(history, [item for item in history.faults if item.fault not in PLANNED])
        planned = [item for item in history.faults if item.fault in PLANNED]
        self._away = {
            node: fault_periods(history, [item for item in planned if node in item.nodes], 0.0)
            for node in self.run.nodes
        }
        self.ring_changes = Periods(facts.unsettled)
        self.wrong_clocks = [(item.at_s, item.until_s + CLOCKS_AGREE_S) for item in facts.clock_faults]
        self._lost_files = [fault for fault in history.faults if fault.fault == LOST_FILE]
        self._numbers = count(max((call.number for call in history.calls), default=0) + 1)
        self._key_facts: dict[tuple[str, str], list[KeyFact]] = defaultdict(list)
        for fact in history.key_facts:
            self._key_facts[fact.key, fact.fact].append(fact)

    def excuse_failure(self, call: Call) -> bool:
        """Return whether a call may fail, or end with an unknown outcome."""
        period = call.invoked_s, call.completed_s
        away = [node for node, periods in self._away.items() if periods.touch(*period)]
        if call.coordinator in away or len(away) > self.run.replicas - self._facts.quorum:
            return True
        if self._accidents.touch(*period):
            return True
        return call.outcome == "info" and self.faults.touch(*period) and self._has_concurrent_write(call)

    def _has_concurrent_write(self, call: Call) -> bool:
        """Return whether another call may have changed the key meanwhile."""
        return any(
            other.invoked_s <= call.completed_s and other.completed_s >= call.invoked_s
            for other in self._history.calls
            if other is not call and not other.is_read and other.touches(call.key)
        )

    def of_key(self, key: str) -> KeyTroubles:
        """Return those that have touched a key."""
        facts = self._facts
        if not self.run.has_key_facts:
            return KeyTroubles(None if facts.may_miss else [], facts.eras_s, self._drops(self._lost_files), [])
        losses = [(at_s, node) for at_s, node in facts.losses if self._has_owned(node, key, at_s)]
        files = [item for item in self._lost_files if any(self._has_owned(node, key, item.at_s) for node in item.nodes)]
        return KeyTroubles(
            [fact.at_s for fact in self._key_facts[key, "evicted"]],
            facts.eras_of(losses),
            self._drops(files),
            [self._write(fact.words, fact.at_s, fact.at_s) for fact in self._key_facts[key, "agreed"]],
        )

    def _drops(self, lost_files: list[Fault]) -> list[Call]:
        """Return a deletion for each owner's file that was lost while the other owners had the key in theirs."""
        return [*map(self._drop, lost_files)]

    def _has_owned(self, node: NodeId, key: str, at_s: float) -> bool:
        """Return whether any node has taken this one for an owner, from the last time that all were in sync on."""
        since_s = max((item.at_s for item in self._history.recoveries if item.at_s <= at_s), default=-inf)
        facts = [fact for fact in self._key_facts[key, "owners"] if fact.at_s <= at_s]
        settled = [fact for fact in facts if fact.at_s <= since_s][-1:]
        return any(node in fact.words for fact in settled + [fact for fact in facts if fact.at_s > since_s])

    def _drop(self, fault: Fault) -> Call:
        until_s = next((item.at_s for item in self._history.recoveries if item.at_s >= fault.until_s), inf)
        return self._write(("drop",), fault.at_s, until_s)

    def _write(self, step: Step, from_s: float, until_s: float) -> Call:
        return Call(next(self._numbers), "http", "", "", (step,), invoked_s=from_s, completed_s=until_s, replies=(OK,))
