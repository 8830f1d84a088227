"""The search for an order of one key's calls in which `key_model` gives the replies that the clients got.

Each call takes effect at one moment between its beginning and its end. The search follows the ends in time, and keeps
all *positions* that explain the calls so far: what the key holds, and which of the open calls have had their moment. A
call that ends without a position is a violation. (Lowe, "Testing for Linearizability", 2017: just-in-time
linearization.)

`Terms` lists the only departures from that, which are those of docs/guarantees.md. `values` decides where each applies.

A call with an unknown outcome may take effect once, at any later time, or never. Three rules keep that cheap:

- Of two ways to one position, the call counts as spent only if both have spent it.
- If its WATCH may have found nothing, then that is assumed wherever its tag is outdated.
- Once a later write has replaced whatever it could have left, it is tried only where nothing else explains a reply.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple, TypeAlias

from zephyr.chaos.checks.calls import Call, StepReply
from zephyr.chaos.checks.key_model import Expiry, Held, run_step

POSITIONS_MAX = 200_000
"""Limit of the positions that the search visits for one call."""
_ABSENT, _OUTDATED = -1, -2
"""In place of the writer of an absent value, and of one that was replaced."""
_BEGINS, _ENDS, _OVERWRITTEN = range(3)
"""What happens to a call, in the order that counts within one moment."""

Tags: TypeAlias = frozenset[tuple[int, int]]
"""(call whose tag a condition will use, writer of the value that it saw)."""
State: TypeAlias = tuple[Held | None, Tags]
Position: TypeAlias = tuple[State, frozenset[int]]
Positions: TypeAlias = dict[Position, frozenset[int]]
"""Position -> the calls with an unknown outcome that it has spent."""


@dataclass(slots=True)
class Terms:
    """A call, and what the guarantees allow it."""

    call: Call
    is_required: bool
    """False: it may take effect or not, and its replies say nothing."""
    until_s: float
    """The end of a required call. For another one, the time at which it was overwritten for certain."""
    may_miss: bool = False
    """Whether it may find nothing although the key has a value. After an update that did, the value is gone."""
    shows_early: bool = False
    """Whether calls that change nothing may see its result before it takes effect."""
    sees_early: bool = False
    """Whether it may be such a call."""
    may_lose_tag: bool = False
    """Whether its tag may have changed although the value has not."""
    gives_tag: bool = False
    skew_s: float = 0.0
    """How far the clock that ends a value may be from the one that set its TTL."""
    wrong_clock_s: float = inf
    """From this second on, a clock may be so wrong that the TTL which it sets ends at once."""
    is_read: bool = field(init=False)

    def __post_init__(self) -> None:
        """Note what the search asks often."""
        self.is_read = self.call.is_read

    def expiry_in(self, ttl_ms: int) -> Expiry:
        """Return when a TTL that this call sets may end."""
        call = self.call
        earliest_s = min(call.invoked_s + ttl_ms / 1000 - self.skew_s, self.wrong_clock_s)
        is_known = call.outcome != "info" and self.wrong_clock_s > call.completed_s
        return earliest_s, call.completed_s + ttl_ms / 1000 + self.skew_s if is_known else inf


class Stuck(NamedTuple):
    """The first call that the search could not place."""

    call: Call
    held: list[Held | None]
    """What the key may have held before it."""
    is_undecided: bool
    """Whether the search gave up, instead of having tried everything."""


class _OutOfBudgetError(Exception):
    pass


def _views(held: Held | None, terms: Terms) -> list[Held | None]:
    """Return what a call may find in a key that holds this."""
    if held is None or terms.call.invoked_s > held.expiry[1]:
        return [None]
    ended_s = terms.call.completed_s if terms.is_required else inf
    return [held, None] if terms.may_miss or ended_s >= held.expiry[0] else [held]


def _may_answer(is_met: bool, view: Held | None, tags: Tags, terms: Terms) -> bool:  # noqa: FBT001
    """Return whether a call's condition may turn out this way."""
    condition = terms.call.condition
    if condition in ("", "if-absent", "if-present"):
        return is_met == (not condition or (view is None) == (condition == "if-absent"))
    writer = next((writer for number, writer in tags if number == terms.call.tag), None)
    if writer is None:  # The call that gave the tag was not judged.
        return True
    is_same = writer == (_ABSENT if view is None else view.writer)
    return is_same if is_met == (condition == "if-same") else not is_same or terms.may_lose_tag


def _run(view: Held | None, tags: Tags, terms: Terms) -> Iterator[Held | None]:
    """Yield what a call leaves of what it found, if that fits its answer."""
    call = terms.call
    is_met = call.outcome != "unmet"
    if not _may_answer(is_met, view, tags, terms):
        return
    after = view
    replies: list[StepReply] = []
    for step in call.steps if is_met else ():
        after, reply = run_step(after, step, terms.expiry_in)
        replies.append(reply)
    if terms.is_required and tuple(replies) != call.replies:
        return
    if after is None or (view is not None and after[:2] == view[:2]):
        yield after and view
    else:
        yield after._replace(writer=call.number)


def _tagged(tags: Tags, terms: Terms, seen: Held | None) -> Tags:
    if terms.gives_tag:
        return tags | {(terms.call.number, _ABSENT if seen is None else seen.writer)}
    return tags


def _after(state: State, terms: Terms) -> list[State]:
    """Return the states in which a call may leave a key. There is none if its answer does not fit."""
    held, tags = state
    found = []
    for view in _views(held, terms):
        for after in _run(view, tags, terms):
            if not terms.is_read and terms.call.outcome != "unmet":
                left = after
            elif held is not None and view is None and not terms.may_miss:  # It has expired, so it stays expired.
                left = held._replace(expiry=(held.expiry[0], min(held.expiry[1], terms.until_s + terms.skew_s)))
            else:
                left = held
            found.append((left, _tagged(tags, terms, after)))
    return found


class Search:
    """The search through some calls of a key, which is absent before them."""

    def __init__(self, calls: Iterable[Terms], positions_max: int = POSITIONS_MAX) -> None:
        self.placed = 0
        """Number of required calls that have their place."""
        self._calls = list(calls)
        self._tag_users = Counter(terms.call.tag for terms in self._calls)
        self._positions_max = positions_max
        self._positions: Positions = {((None, frozenset()), frozenset()): frozenset()}
        self._open: dict[int, Terms] = {}
        self._overwritten: list[Terms] = []
        self._known: dict[int, dict[State, list[State]]] = defaultdict(dict)
        """Open call -> the results of `_after` so far."""

    def run(self) -> Stuck | None:
        """Place all calls, or stop at the first that has no place."""
        events = [(terms.call.invoked_s, _BEGINS, at) for at, terms in enumerate(self._calls)]
        events += [
            (terms.until_s, _OVERWRITTEN if terms.call.outcome == "info" else _ENDS, at)
            for at, terms in enumerate(self._calls)
            if terms.until_s != inf
        ]
        for _, event, at in sorted(events):
            terms = self._calls[at]
            if event == _BEGINS:
                self._open[terms.call.number] = terms
                continue
            if event == _OVERWRITTEN:
                self._overwritten.append(terms)
            elif stuck := self._end(terms):
                return stuck
            self._close(terms)
        return None

    def _end(self, terms: Terms) -> Stuck | None:
        before = self._positions
        try:
            self._positions = self._place(terms, before)
            if not terms.is_required:
                for position, spent in before.items():
                    _merge(self._positions, position, spent)
            self._positions = self._positions or self._place_after_late_call(terms, before)
        except _OutOfBudgetError:
            return Stuck(terms.call, [], is_undecided=True)
        if not self._positions:
            return Stuck(terms.call, [*dict.fromkeys(held for (held, _), _ in before)], is_undecided=False)
        self.placed += terms.is_required
        return None

    def _close(self, terms: Terms) -> None:
        """Forget a call, and the tag that it used unless another call needs that."""
        call = terms.call
        del self._open[call.number]
        self._tag_users[call.tag] -= 1
        self._known.pop(call.number, None)
        before, self._positions = self._positions, {}
        unsure = {terms.call.tag for terms in self._open.values() if not terms.is_required}
        absent = {number for (_, tags), _ in before for number, writer in tags if writer == _ABSENT} & unsure
        for ((held, tags), done), spent in before.items():
            kept = frozenset(self._current(tag, held, absent) for tag in tags if self._tag_users[tag[0]])
            _merge(self._positions, ((held, kept), done - {call.number}), spent)

    def _current(self, tag: tuple[int, int], held: Held | None, absent: set[int]) -> tuple[int, int]:
        """Forget which writer a tag stood for once it cannot match again, because that only multiplies positions."""
        number, writer = tag
        if writer == _ABSENT or writer in self._open or (held is not None and held.writer == writer):
            return tag
        return number, _ABSENT if number in absent else _OUTDATED

    def _place(self, ending: Terms, before: Positions) -> Positions:
        """Return the positions in which a call has had its moment, after any of the other open calls."""
        placed: Positions = {}
        visited: Positions = {}
        stack = list(before.items())
        for _ in range(self._positions_max):
            if not stack:
                return placed
            (state, done), spent = stack.pop()
            # A read that fits and leaves no trace loses nothing by coming first.
            done = done.union(
                number
                for number, terms in self._open.items()
                if terms.is_read and number not in done and state in self._after(state, terms)
            )
            if ending.call.number in done or ending.call.number in spent:
                _merge(placed, (state, done), spent)
            elif _merge(visited, (state, done), spent):
                stack += self._moves(state, done, visited[state, done])
        raise _OutOfBudgetError

    def _place_after_late_call(self, ending: Terms, before: Positions) -> Positions:
        placed: Positions = {}
        for late in self._overwritten:
            self._open[late.call.number] = late
            for position, spent in self._place(ending, before).items():
                placed.setdefault(position, spent)
            del self._open[late.call.number]
            self._known.pop(late.call.number, None)
        return placed

    def _moves(
        self, state: State, done: frozenset[int], spent: frozenset[int]
    ) -> Iterator[tuple[Position, frozenset[int]]]:
        waiting = [terms for number, terms in self._open.items() if number not in done and number not in spent]
        early = [after for terms in waiting if terms.shows_early for after, _ in self._after(state, terms)]
        for terms in waiting:
            number = terms.call.number
            for after in self._after(state, terms):
                if terms.is_required:
                    yield (after, done | {number}), spent
                elif after != state:
                    yield (after, done), spent | {number}
            for shown in early if terms.sees_early else ():
                for view in _views(shown, terms):
                    if view in _run(view, state[1], terms):
                        yield ((state[0], _tagged(state[1], terms, view)), done | {number}), spent

    def _after(self, state: State, terms: Terms) -> list[State]:
        known = self._known[terms.call.number]
        found = known.get(state)
        if found is None:
            found = known[state] = _after(state, terms)
        return found


def _merge(positions: Positions, position: Position, spent: frozenset[int]) -> bool:
    """Add a position. Return whether it is new, or has spent less than before."""
    before = positions.get(position)
    if before is not None and before <= spent:
        return False
    positions[position] = spent if before is None else before & spent
    return True
