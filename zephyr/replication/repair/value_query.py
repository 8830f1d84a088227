"""A value query asks the other owners about single values, page by page. `QueryRules` choose them, and decide.

The values come from a search of some slots, in time slices, or are copies that wait outside the store. One page is
under way at a time. An owner that does not answer is left out for a while, so that it delays only one page.
"""

from collections import deque
from collections.abc import Callable, Collection, Container, Iterable
from functools import partial
from math import inf
from typing import Final, Protocol

from msgspec import ValidationError

from zephyr.protocol.calls import Calls
from zephyr.protocol.events import Effect, PeerAnswered
from zephyr.protocol.keys import Key
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from zephyr.protocol.model import Instant, NodeId, Version
from zephyr.protocol.operations.message import Fields, Message
from zephyr.protocol.peer import Status
from zephyr.replication import pacing
from zephyr.replication.pacing import PacedCaller
from zephyr.store.ranges import POSITIONS, range_positions
from zephyr.store.record import VERSION_BYTES, record_is_tombstone
from zephyr.store.store import Store

SLICE_STEPS: Final = 1024
"""A slice ends with the range in which it has seen so many entries and ranges."""
PAGE_SLOTS_MAX: Final = 512
"""Limit of slots in a page. A reply has the state of each."""
LEFT_OUT_S: Final = 2.0
"""Time for which an owner is not asked after it has failed to answer."""


class UnverifiedValue:
    """A value, and what the other owners have said of its key."""

    def __init__(self, slot: int, key: Key, version: Version, record: bytes = b"", used_ms: int = 0) -> None:
        self.slot = slot
        self.key = key
        self.version = version
        self.record = record
        self.used_ms = used_ms
        """For a copy that waits outside the store, its record and the time of its last use."""
        self.said: dict[NodeId, int] = {}


class QueryRules(Protocol):
    """The rules of a value query."""

    def is_unverified(self, slot: int, key: Key, version: Version) -> bool:
        """Return whether to ask about a value."""

    def question(self, values: list[UnverifiedValue], now: Instant) -> Message:
        """Return the call to one owner."""

    def read(self, node_id: NodeId, payload: Fields) -> bytes:
        """Return an owner's statement about each value. Raises ValidationError."""

    def decide(self, values: list[UnverifiedValue], now: Instant) -> None:
        """Decide a page. Owners that have not answered have said nothing."""

    def end_slot(self, slot: int, now: Instant) -> None:
        """Note that all values of a slot were decided."""


class _Question:
    """The call to one owner, which is repeated a few times."""

    def __init__(self, calls: Calls) -> None:
        self.caller = PacedCaller(calls, pacing.VALUE_QUERY)
        self.values: list[UnverifiedValue] = []


class ValueQuery:
    """Searches slots for unverified values, and collects the statements of their other owners."""

    def __init__(
        self, store: Store, calls: Calls, others_of: Callable[[int], Iterable[NodeId]], judge: QueryRules
    ) -> None:
        self.copies: deque[UnverifiedValue] = deque()
        self._store = store
        self._calls = calls
        self._others_of = others_of
        self._rules = judge
        self._slots: dict[int, int] = {}
        """The slots to search, in order -> the position at which the search goes on."""
        self._found: deque[UnverifiedValue] = deque()
        self._searched: list[int] = []
        """The slots that end when all that was found so far is decided."""
        self._page: list[UnverifiedValue] = []
        self._questions: dict[NodeId, _Question] = {}
        self._left_out: dict[NodeId, float] = {}
        self._asked_s = self._due_s = -inf

    @property
    def has_copies(self) -> bool:
        """Whether copies still wait for their decision."""
        return len(self.copies) > 0 or (len(self._page) > 0 and len(self._page[0].record) > 0)

    @property
    def has_slices(self) -> bool:
        """Whether `poll` needs time to search."""
        return len(self._slots) > 0 and not (self._page or self._found or self._searched) and self._due_s == -inf

    def deadline(self) -> float:
        """Return the monotonic second at which `poll` has other work."""
        if self._questions:
            return min([question.caller.due_s for question in self._questions.values()])
        if self._page or self._found or self._searched or self.copies:
            return self._due_s
        return self._due_s if self._slots and self._due_s > -inf else inf

    def add(self, slots: Iterable[int]) -> None:
        """Search these slots, none of which is under way."""
        self._slots.update(dict.fromkeys(slots, 0))

    def remove(self, slots: Collection[int]) -> None:
        """Give up these slots. The judge hears no more of them."""
        for slot in slots:
            self._slots.pop(slot, None)
        self._searched = [slot for slot in self._searched if slot not in slots]
        self._found = deque([value for value in self._found if value.slot not in slots])
        self._page = [value for value in self._page if value.record or value.slot not in slots]

    def poll(self, living: Container[NodeId], now: Instant, *, has_time: bool) -> list[Effect]:
        """Take the next step. With `has_time`, that may be a slice of the search."""
        if now.monotonic_s >= self._due_s:
            self._due_s = -inf
            if has_time and self.has_slices:
                self._search()
            if not (self._page or self._questions):
                self._prepare_page(now)
        effects = self._ask(living, now)
        if self._page and not self._questions:
            page, self._page = self._page, []
            self._rules.decide(page, now)
            # As between the pages of a transfer, clients get as much time as the page has taken.
            self._due_s = now.monotonic_s + (now.monotonic_s - self._asked_s) * len(page) / PAGE_KEYS_MAX
        if not (self._page or self._found):
            searched, self._searched = self._searched, []
            for slot in searched:
                self._rules.end_slot(slot, now)
        return effects

    def _search(self) -> None:
        store, steps, count = self._store, 0, 0
        while self._slots and steps < SLICE_STEPS and count < PAGE_SLOTS_MAX:
            slot = next(iter(self._slots))
            leaf = store.leaf_at(slot, self._slots[slot])
            entries = store.entries(leaf)
            for key, record in entries.items():
                version = record[:VERSION_BYTES]
                if not record_is_tombstone(record) and self._rules.is_unverified(slot, key, version):
                    self._found.append(UnverifiedValue(slot, key, version))
            steps, count = steps + 1 + len(entries), count + 1
            self._slots[slot] = range_positions(leaf)[1]
            if self._slots[slot] == POSITIONS:
                del self._slots[slot]
                self._searched.append(slot)

    def _prepare_page(self, now: Instant) -> None:
        waiting, count_max = (self.copies, PAGE_SLOTS_MAX) if self.copies else (self._found, PAGE_KEYS_MAX)
        size_bytes, self._asked_s = 0, now.monotonic_s
        while waiting and len(self._page) < count_max and size_bytes < PAGE_BYTES_MAX:
            value = waiting.popleft()
            self._page.append(value)
            size_bytes += len(value.key) + VERSION_BYTES
            for node_id in self._others_of(value.slot):
                if node_id not in self._questions:
                    self._questions[node_id] = _Question(self._calls)
                self._questions[node_id].values.append(value)

    def _ask(self, living: Container[NodeId], now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for node_id, question in list(self._questions.items()):
            caller = question.caller
            if caller.has_failed(now) or caller.is_silent(now):
                self._left_out = {other: at_s for other, at_s in self._left_out.items() if at_s > now.monotonic_s}
                self._left_out[node_id] = now.monotonic_s + LEFT_OUT_S
            if node_id not in living or now.monotonic_s < self._left_out.get(node_id, -inf):
                del self._questions[node_id]
            elif caller.is_due(now):
                request = self._rules.question(question.values, now)
                effects.append(caller.call(node_id, request, partial(self._take, node_id, question), now))
        return effects

    def _take(self, node_id: NodeId, question: _Question, event: PeerAnswered, _now: Instant) -> None:
        if self._questions.get(node_id) is not question or event.status != Status.OK:
            return
        statements = self._rules.read(node_id, event.payload)
        if len(statements) != len(question.values):
            raise ValidationError("a statement for each key")
        for at, value in enumerate(question.values):
            value.said[node_id] = statements[at]
        del self._questions[node_id]


def keys_and_versions(values: list[UnverifiedValue]) -> tuple[tuple[Key, ...], bytes]:
    """Return the first two fields of a question."""
    return tuple([value.key for value in values]), b"".join([value.version for value in values])


def asked_values(keys: tuple[Key, ...], versions: bytes) -> list[tuple[Key, Version]]:
    """Return the values that a question is about. Raises ValidationError."""
    if len(versions) != len(keys) * VERSION_BYTES:
        raise ValidationError("a version for each key")
    return [(key, versions[at * VERSION_BYTES : (at + 1) * VERSION_BYTES]) for at, key in enumerate(keys)]
