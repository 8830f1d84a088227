"""The bodies of one store. Each stored head has a *holding* here, which comes and goes with it.

A holding is *complete* if it has the body in the state that its head names. A new head usually brings the step from the
state before, and completes it at once. Otherwise the key is *lacking*, until `zephyr.replication.large.catch_up` has
found the missing steps or a snapshot. A body is replaced as a whole, so no replica ever holds half a change.

Two things are kept for a while, within a share of the store. Both count as its memory.

    past states   for reads that a write has overtaken, and to undo a step that was accepted but has lost its round
    the log       the steps of all heads that came by, for replicas that have missed them, and for this one
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from typing import Final

from zephyr.protocol.keys import Key
from zephyr.store.large.body import Body, empty_body
from zephyr.store.large.head import (
    NO_STATE,
    applying,
    base_of,
    body_bytes,
    is_head,
    is_ranked,
    join_steps,
    pairs_in,
    state_of,
    without_change,
)
from zephyr.store.record import record_value
from zephyr.store.slices import Meter, at_once

PAST_SHARE: Final = 1 / 64
PAST_MS: Final = 3000
LOG_SHARE: Final = 1 / 64
LOG_MS: Final = 60_000
KEPT_BYTES: Final = 240
"""Memory of a past state or a step beside its content."""
TOUCHED_BYTES: Final = 6 << 10
"""About what a past state keeps alive for each entry that has changed since: a leaf, and the nodes above it."""
PATH_STEPS_MAX: Final = 20_000
"""Limit of steps that a search through the log follows, in about 5 ms. A replica further behind gets a snapshot."""
BRIDGE_PAIRS_MAX: Final = 500
BRIDGE_BYTES_MAX: Final = 256 << 10
"""Limits of the steps that are joined into one, which takes about 5 ms to apply."""
PINS_MAX: Final = 256
PIN_MS: Final = 3000
"""Time for which a state that is being read in pages outlives its last page."""


class Holding:
    """What a store has of one large collection."""

    def __init__(self) -> None:
        self.wanted = NO_STATE
        """The state that the head names."""
        self.state = NO_STATE
        self.body: Body | None = None
        """The latest state that was complete here, and its body."""
        self.last_head = b""
        """While the key is lacking, the last head that was complete, without its change. Empty if none was."""
        self.past: dict[bytes, Body] = {}
        self.pinned: dict[bytes, Body] = {}
        self.log: dict[bytes, bytes] = {}
        """State -> the step that has led to it."""

    def find(self, state: bytes) -> Body | None:
        """Return the body in a state."""
        return self.body if state == self.state else self.past.get(state) or self.pinned.get(state)

    def states(self) -> list[bytes]:
        """Return the states that a step may start from, the latest last."""
        return [NO_STATE, *self.past, self.state]


class _Kept:
    """A queue of past states or of steps, with limits of age and memory."""

    def __init__(self, bytes_max: int, age_ms_max: int, forget: Callable[[Holding, bytes], object]) -> None:
        self.bytes_used = 0
        self._bytes_max = bytes_max
        self._age_ms_max = age_ms_max
        self._forget = forget
        self._queue: deque[tuple[Holding, bytes, int, int]] = deque()

    def add(self, holding: Holding, state: bytes, size_bytes: int, now_ms: int) -> None:
        size_bytes += KEPT_BYTES
        if size_bytes > self._bytes_max:
            self._forget(holding, state)
            return
        self._queue.append((holding, state, size_bytes, now_ms))
        self.bytes_used += size_bytes
        self.trim(now_ms)

    def trim(self, now_ms: int) -> None:
        queue = self._queue
        while queue and (self.bytes_used > self._bytes_max or abs(now_ms - queue[0][3]) > self._age_ms_max):
            holding, state, size_bytes, _ = queue.popleft()
            self.bytes_used -= size_bytes
            self._forget(holding, state)


class Bodies:
    """The holdings by key."""

    def __init__(self, memory_bytes: int) -> None:
        self.holdings: dict[Key, Holding] = {}
        self.lacking: dict[Key, int] = {}
        """The keys that are not complete -> the memory that is counted for their bodies, but not yet in use."""
        self.owed_bytes = 0
        """The sum of those."""
        self.kept_bytes = 0
        """Memory of past states and of the log."""
        self.offered: dict[bytes, Body] = {}
        """State -> a body whose head may arrive soon: from a round of this node, or from its state file."""
        self.on_lacking: Callable[[Key], None] = lambda _key: None
        """Hears of each key that is no longer complete, or may have got nearer to it."""
        self._now_ms = 0
        self._past = _Kept(int(memory_bytes * PAST_SHARE), PAST_MS, lambda held, state: held.past.pop(state, None))
        self._log = _Kept(int(memory_bytes * LOG_SHARE), LOG_MS, lambda held, state: held.log.pop(state, None))
        self._pins: dict[tuple[Holding, bytes], int] = {}
        """Unix ms at which each pinned state was last read, the oldest first."""
        self._lent: dict[bytes, tuple[Body, int]] = {}
        """State -> a body that RENAME or COPY will fetch, and the unix ms of its last use. The oldest comes first."""

    def find(self, key: Key, state: bytes) -> Body | None:
        """Return the body of a key in a state. It is the same at each node that has it, owner or not."""
        holding = self.holdings.get(key)
        body = (None if holding is None else holding.find(state)) or self.offered.get(state)
        return self._lent[state][0] if body is None and state in self._lent else body

    def lend(self, state: bytes, body: Body, now_ms: int) -> None:
        """Keep a state until `PIN_MS` after its last page, even if its key is deleted."""
        self._lent.pop(state, None)
        self._lent[state], self._now_ms = (body, now_ms), now_ms
        self._trim_lent()

    def pin(self, key: Key, state: bytes, body: Body) -> None:
        """Keep a state whose next page will be asked for, for as long as its key has a head."""
        if state in self._lent:
            self.lend(state, body, self._now_ms)
        holding = self.holdings.get(key)
        if holding is not None:
            holding.pinned[state] = body
            self._pins.pop((holding, state), None)
            self._pins[holding, state] = self._now_ms
            self._trim_pins()

    # --- what the store reports -----------------------------------------------------------------------

    def attach(self, key: Key, head: bytes, replaced: bytes, now_ms: int, *, is_copy: bool) -> None:
        """Follow a head that was stored. The step of a copy has to wait, because a page may bring hundreds."""
        holding = self.holdings.get(key)
        if holding is None:
            holding = self.holdings[key] = Holding()
        step, self._now_ms = record_value(head), now_ms
        state = holding.wanted = state_of(step)
        self._note(holding, step)
        if (body := self.find(key, state)) is not None:
            self.install(key, state, body, pairs_in(step))
        elif is_copy or not self.apply(key, step):
            if key not in self.lacking:
                holding.last_head = without_change(replaced) if is_head(replaced) else b""
            in_use_bytes = 0 if holding.body is None else holding.body.entries.size_bytes
            owed_bytes = max(0, body_bytes(step) - in_use_bytes)
            self.owed_bytes += owed_bytes - self.lacking.get(key, 0)
            self.lacking[key] = owed_bytes
            self.on_lacking(key)

    def overhear(self, key: Key, head: bytes) -> None:
        """Log the step of a head that came too late to be stored. It may be the one that is missing."""
        if key in self.lacking:
            self._note(self.holdings[key], record_value(head))
            self.on_lacking(key)

    def detach(self, key: Key) -> None:
        """Forget a key whose head is gone."""
        holding = self.holdings.pop(key)
        holding.body = None
        holding.past, holding.pinned, holding.log = {}, {}, {}
        self.owed_bytes -= self.lacking.pop(key, 0)

    def expire(self, now_ms: int) -> None:
        """Forget what was kept for long enough."""
        self._now_ms = now_ms
        self._past.trim(now_ms)
        self._log.trim(now_ms)
        self._trim_pins()
        self._trim_lent()
        self._count()

    # --- from state to state --------------------------------------------------------------------------

    def apply(self, key: Key, step: bytes) -> bool:
        """Take a step, if its base is here and it is well-formed. Return whether it was taken."""
        base = base_of(step)
        body = empty_body(is_ranked=is_ranked(step)) if base == NO_STATE else self.find(key, base)
        if body is None:
            return False
        try:
            changed = at_once(applying(step, body, Meter()))
        except ValueError:
            self.holdings[key].log.pop(state_of(step), None)
            return False
        self.install(key, state_of(step), changed, pairs_in(step))
        return True

    def install(self, key: Key, state: bytes, body: Body, changed_count: int) -> None:
        """Make a body the latest of its key. It differs from the one before in about that many members."""
        holding = self.holdings[key]
        before, state_before = holding.body, holding.state
        holding.body, holding.state = body, state
        if before is not None and state_before != state:
            size_bytes = before.entries.size_bytes
            touched_bytes = changed_count * max(TOUCHED_BYTES, size_bytes // max(1, before.count))
            touched_bytes = touched_bytes * (3 if body.is_ranked else 1) + max(0, size_bytes - body.entries.size_bytes)
            holding.past[state_before] = before
            self._past.add(holding, state_before, min(size_bytes, touched_bytes or size_bytes), self._now_ms)
            self._count()
        if state == holding.wanted and self.lacking:
            self.owed_bytes -= self.lacking.pop(key, 0)

    def bridge(self, key: Key, goal: bytes, starts: Container[bytes]) -> bytes:
        """Return a step from one of some states towards another, which it may not reach yet.

        It is empty if the log has no such path, or if a snapshot is smaller.
        """
        log = self.holdings[key].log
        path: list[bytes] = []
        path_bytes = 0
        while goal not in starts:
            step = log.get(goal)
            if step is None or len(path) == PATH_STEPS_MAX:
                return b""
            path.append(step)
            path_bytes += len(step)
            goal = base_of(step)
        if not path or path_bytes > max(BRIDGE_BYTES_MAX, body_bytes(path[0])):
            return b""
        steps = [path.pop()]
        pairs, size_bytes = pairs_in(steps[0]), len(steps[0])
        for step in reversed(path):
            pairs, size_bytes = pairs + pairs_in(step), size_bytes + len(step)
            if pairs > BRIDGE_PAIRS_MAX or size_bytes > BRIDGE_BYTES_MAX:
                break
            steps.append(step)
        return join_steps(steps)

    def _note(self, holding: Holding, step: bytes) -> None:
        state = state_of(step)
        if state != base_of(step) and state not in holding.log:
            holding.log[state] = step
            self._log.add(holding, state, len(step), self._now_ms)
            self._count()

    def _count(self) -> None:
        self.kept_bytes = self._past.bytes_used + self._log.bytes_used

    def _trim_pins(self) -> None:
        pins = self._pins
        while pins:
            holding, state = next(iter(pins))
            if len(pins) <= PINS_MAX and abs(self._now_ms - pins[holding, state]) <= PIN_MS:
                return
            del pins[holding, state]
            holding.pinned.pop(state, None)

    def _trim_lent(self) -> None:
        lent = self._lent
        while lent:
            state = next(iter(lent))
            if len(lent) <= PINS_MAX and abs(self._now_ms - lent[state][1]) <= PIN_MS:
                return
            del lent[state]

    def check_invariants(self, heads: dict[Key, bytes]) -> None:
        """Assert that the holdings are those of the store's heads. For tests."""
        assert {key: holding.wanted for key, holding in self.holdings.items()} == {
            key: state_of(head) for key, head in heads.items()
        }
        assert {*self.lacking} == {key for key, holding in self.holdings.items() if holding.state != holding.wanted}
        assert self.owed_bytes == sum(self.lacking.values())
