"""Checks of the mixed workload, which judge as a client would: by values, and not by versions.

- `values`: the calls of each key have an order in which the model of a key gives their replies (`search`).
- `values-decided`: the search for that order stayed within its budget.
- `calm`: without a fault, no call fails, and no outcome is unknown. A planned restart excuses only the calls through
  the node that is away, those that lack owners, and the unknown outcome of writes that compete for a key.

This module says what the rows of `excuses`, and the manual's other exceptions, mean for such an order:

    when                                         what may happen
    the value was evicted                        a call finds nothing; after a read that did, the value may be back.
                                                 But the step `outlives` still finds it: see `move_client`
    an outcome is unknown                        the call takes effect once, at any later time, or never
    a flush runs                                 a plain read finds nothing, and a later one the value
    a plain write overlaps a fault               calls that change nothing see it, then another value, then it again
    the ring changes, or an outcome is unknown   the same, for any write or update
    a write overlaps or follows a tag's read     the tag changes, although the value is the same
    clocks differ                                a TTL ends earlier or later by that much
    an owner's file is lost in a full stop       the key loses its value once, before the nodes are in sync
    W of its owners are lost                     anything, until its owners agree again, or its next plain write

`troubles` knows when each of them has happened.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from math import inf

from zephyr.chaos.checks.calls import Call
from zephyr.chaos.checks.checkers import check
from zephyr.chaos.checks.excuses import REPEAT, STALE, Fact, excuse_for
from zephyr.chaos.checks.history import History
from zephyr.chaos.checks.periods import Periods
from zephyr.chaos.checks.search import POSITIONS_MAX, Search, Stuck, Terms
from zephyr.chaos.checks.troubles import CLOCKS_AGREE_S, Troubles
from zephyr.chaos.checks.verdicts import SERVED_LEAST, Report, Verdict

TICK_S = 0.001
"""The resolution of an expiry."""
SHOWN_BEFORE = 8
"""Number of calls that a violation shows from before the call that has no place."""


class _Key:
    """The calls of one key, with the flushes of its prefixes."""

    def __init__(self, name: str, calls: list[Call], troubles: Troubles) -> None:
        self.name = name
        self.calls = sorted(calls, key=lambda call: call.invoked_s)
        self._troubles = troubles
        self.own = troubles.of_key(name)
        self._writes = [call for call in self.calls if call.is_plain_write and call.outcome == "ok"]
        self._by_number = {call.number: call for call in calls}
        self._tags = {call.tag for call in calls if call.outcome != "fail"}
        self._flushes = Periods(
            (call.invoked_s, self._over_s(call)) for call in calls if call.is_flush and call.outcome != "fail"
        )
        self._changes = [call for call in self.calls if not call.is_read]
        self._changed_s = list(accumulate(map(self._over_s, self._changes), max))

    def write_after(self, at_s: float) -> Call | None:
        """Return the first acknowledged plain write that replaces whatever was written until then."""
        at = bisect_right(self._writes, at_s + CLOCKS_AGREE_S, key=lambda call: call.invoked_s)
        return self._writes[at] if at < len(self._writes) else None

    def start_after(self, at_s: float) -> Call | None:
        """Return the first call after which the key's value is known, whatever it was until then."""
        agreement = next((call for call in self.own.agreements if call.invoked_s > at_s), None)
        return min(filter(None, [agreement, self.write_after(at_s)]), key=lambda call: call.invoked_s, default=None)

    def _over_s(self, call: Call) -> float:
        """Return the end of a call. One with an unknown outcome goes on until it is overwritten."""
        if call.outcome != "info":
            return call.completed_s
        write = self.write_after(call.completed_s)
        return inf if write is None else write.completed_s

    def between(self, first: Call | None, until_s: float) -> Iterator[Terms]:
        """Yield the calls from a `start_after` on, or from the beginning. Those across either end are not judged."""
        begun_s, written_s = (-inf, -inf) if first is None else (first.invoked_s, first.completed_s)
        if first in self.own.agreements and first is not None:
            yield self._terms(first, is_required=True)
        for drop in self.own.drops:
            if drop.completed_s >= begun_s and drop.invoked_s < until_s:
                yield Terms(drop, is_required=False, until_s=drop.completed_s)
        for call in self.calls:
            if call.invoked_s >= until_s:
                return
            is_answered = call.outcome in ("ok", "unmet")
            if is_answered and (call is first or call.invoked_s > written_s) and call.completed_s < until_s:
                yield self._terms(call, is_required=True)
            elif not call.is_read and (
                call.outcome == "info" or (call.outcome == "ok" and call.completed_s >= begun_s)
            ):
                yield self._terms(call, is_required=False)

    def _terms(self, call: Call, *, is_required: bool) -> Terms:
        troubles, period = self._troubles, (call.invoked_s, call.completed_s)
        has_problems = troubles.faults.touch(*period)
        flushes: list[Fact] = ["flush runs"] if call.is_read and self._flushes.touch(*period) else []
        possible: dict[Fact, bool] = {
            "unknown outcome": call.outcome == "info",
            "ring changes": troubles.ring_changes.touch(*period),
            "fault": has_problems,
            "plain write": call.is_plain_write,
        }
        facts = [fact for fact, holds in possible.items() if holds]
        evicted_s = self.own.last_eviction_s(call.completed_s if call.outcome != "info" else inf)
        wrong_clocks_s = [from_s for from_s, until_s in troubles.wrong_clocks if until_s >= call.invoked_s]
        return Terms(
            call,
            is_required,
            self._over_s(call),
            may_miss=excuse_for("miss", flushes) is not None,
            evicted_s=-inf if call.steps == (("outlives",),) else evicted_s,
            shows_early=not call.is_read and any(excuse_for(anomaly, facts) for anomaly in STALE + REPEAT),
            sees_early=is_required and has_problems and not call.is_plain_write and not call.is_flush,
            may_lose_tag=bool(call.tag) and self._is_disturbed(call),
            gives_tag=is_required and call.number in self._tags,
            skew_s=2 * troubles.run.clock_skew_max_ms / 1000 + TICK_S,
            wrong_clock_s=min(wrong_clocks_s, default=inf),
        )

    def _is_disturbed(self, call: Call) -> bool:
        """Return whether another write or update overlapped or followed the call that gave this one its tag."""
        giver = self._by_number.get(call.tag, call)
        at = bisect_right(self._changes, call.completed_s, key=lambda other: other.invoked_s)
        while at > 0 and self._changed_s[at - 1] >= giver.invoked_s:
            at -= 1
            other = self._changes[at]
            if other is not call and other is not giver and self._over_s(other) >= giver.invoked_s:
                return True
        return False

    def around(self, call: Call) -> list[Call]:
        """Return the calls that a reader needs to see why this one has no place."""
        begun = [other for other in self.calls if other.invoked_s <= call.completed_s and other.outcome != "fail"]
        before = [other for other in begun if other.completed_s < call.invoked_s]
        shown = {other.number for other in before[-SHOWN_BEFORE:]} | {call.tag}
        shown |= {other.number for other in [item for item in before if not item.is_read][-SHOWN_BEFORE // 2 :]}
        words = {str(reply) for reply in call.replies if len(str(reply)) > SHOWN_BEFORE}
        return [
            other
            for other in begun
            if other.number in shown
            or (self._over_s(other) if not other.is_read else other.completed_s) >= call.invoked_s
            or (not other.is_read and any(not words.isdisjoint(step) for step in other.steps))
        ]


def _keys(history: History, troubles: Troubles) -> Iterator[_Key]:
    by_key: dict[str, list[Call]] = defaultdict(list)
    flushes: list[Call] = []
    for call in history.calls:
        (flushes if call.is_flush else by_key[call.key]).append(call)
    for name, calls in sorted(by_key.items()):
        yield _Key(name, calls + [flush for flush in flushes if flush.touches(name)], troubles)


def _judge(key: _Key, positions_max: int) -> Iterator[Stuck | int]:
    """Yield each call that has no place, and the numbers of those that have one. Go on where the value is known."""
    first: Call | None = None
    while True:
        begun_s = -inf if first is None else first.invoked_s - (0 if first in key.own.agreements else CLOCKS_AGREE_S)
        era_s = next((at_s for at_s in key.own.eras_s if at_s >= begun_s), inf)
        search = Search(key.between(first, era_s), positions_max)
        stuck = search.run()
        if stuck is not None and stuck.is_undecided:  # A flush that waits for a node has taken effect long before.
            search = Search(key.between(first, era_s), positions_max, flushes_first=True)
            stuck = search.run()
        yield max(0, search.placed - (first in key.own.agreements))
        if stuck is not None:
            yield stuck
        first = key.start_after(era_s if stuck is None else stuck.call.completed_s)
        if first is None:
            return


def _check_calm(history: History, troubles: Troubles) -> Verdict:
    verdict = Verdict("calm")
    for call in history.calls:
        if troubles.excuse_failure(call):
            verdict.unknown += 1
            continue
        verdict.judged += 1
        if call.outcome in ("fail", "info"):
            what = "failed" if call.outcome == "fail" else "has an unknown outcome"
            verdict.add(f"{call.key}: #{call.number} {what} without a fault: {call.detail}", call)
    return verdict.close("each call overlapped a fault")


def check_values(history: History, positions_max: int = POSITIONS_MAX) -> Report:
    """Judge the calls of a sorted history."""
    troubles = Troubles(history)
    values, decided = Verdict("values"), Verdict("values-decided")
    for key in _keys(history, troubles):
        decided.judged += 1
        values.unknown += sum(call.outcome in ("ok", "unmet") for call in key.calls)
        for result in _judge(key, positions_max):
            if isinstance(result, int):
                values.judged += result
                values.unknown -= result
                continue
            call = result.call
            if result.is_undecided:
                decided.add(f"{key.name}: the search ran out of budget at #{call.number}", *key.around(call))
            else:
                held = " or ".join("nothing" if item is None else item.text() for item in result.held[:3])
                text = f"{key.name}: no order of the calls explains [{call.text()}]; the key held {held}"
                values.add(text, *key.around(call))
    served = sum(call.outcome in ("ok", "unmet") for call in history.calls)
    values.close()
    if values.colour == "green" and (decided.violation_count or values.judged < SERVED_LEAST):
        values.colour, values.note = "unknown", f"only {values.judged} of {len(history.calls)} calls were judged"
    return Report([values, decided.close(), _check_calm(history, troubles)], len(history.calls), served)


def check_all(history: History) -> Report:
    """Judge a sorted history with the checks for its operations, for its calls, or for both."""
    if not history.calls:
        return check(history)
    report = check_values(history)
    if not history.operations:
        return report
    other = check(history)
    return Report(other.verdicts + report.verdicts, other.operations + report.operations, other.served + report.served)
