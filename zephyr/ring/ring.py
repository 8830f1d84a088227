"""Consistent hashing with virtual nodes: maps each slot to its owners, the top N of Dynamo's preference list.

The ring places 16,384 fixed slots instead of single keys, and spreads the owners of each slot over zones.

A key has a slot, and a slot has owners in order of preference. The ring does not decide which nodes are members, which
of them can be reached, or when data moves. It is pure: the same members give the same owners, whatever their order and
whatever was built or cached before.

A key has a slot (`zephyr.ring.slots`), and a slot's owners are found on a circle of 2^64 positions:

- Each member has `virtual_nodes x weight` tokens, rounded, at least one. A token is a position of the member on the
  circle.
- A slot walks clockwise from its fixed midpoint, and meets the members in the order of their next tokens.
- The walk takes one member of each new zone, until min(N, zones) zones are used.
- While owners are still missing, the walk takes the members that it skipped, in the order in which it met them.
- The first member taken is the primary.

Two members may have the same token. Both keep it, and a slot meets them in the order of their ids.

A lookup is fast because it is one index into a table. The ring fills the table by *segments* of neighbouring slots, at
the first lookup or in slices. To fill a segment, the ring merges each member's tokens within the segment and the *one*
next token of each member after it. That is enough, because a member that is met again cannot change the order of first
meetings. No call ever sorts or walks the whole circle. A member with few tokens, or a zone with few members, therefore
causes no long walk. A member's tokens are kept sorted, in *runs* that are short enough to be made in one call.

A ring that differs little from the one in use gets its segments from that one (`zephyr.ring.derivation`).

Source: Karger et al., "Consistent Hashing and Random Trees" (1997). Any change of the placement needs a new
`zephyr.config.HASH_VERSION`.
"""

import functools
import itertools
from array import array
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from mmh3 import mmh3_x64_128_utupledigest
from msgspec import Struct

from zephyr.config import MEMBERS_MAX, SLOTS, SPECS
from zephyr.errors import ConfigError
from zephyr.protocol.member import WEIGHT_MAX, WEIGHT_MIN
from zephyr.protocol.model import NodeId
from zephyr.ring.derivation import Derivation, lookups_of
from zephyr.ring.walk import OwnerChooser, TokenRun, merge, midpoint, walks

STEP_TOKENS_MAX: Final = 4096
"""Limit of tokens that one step of a builder makes in several runs. They take about 1.5 ms to hash and sort."""
RUN_TOKENS_MAX: Final = 8192
"""Limit of tokens in a run, which one step makes in about 3 ms. A member with more tokens has several runs."""
NUMBERS_CACHED_MAX: Final = 8
"""Limit of cached ranges of token numbers, at most 0.4 MiB each. Members with the same weight share a range."""
SEGMENT_SLOTS_MAX: Final = 64
"""Limit of slots in a segment. Larger segments save merging, but make the first lookup wait longer."""
SEGMENT_TOKENS_MAX: Final = 1024
"""Limit of tokens in a segment, on average. It limits the merge and each walk in the segment. A single slot may have
more."""
FILL_SEGMENTS_MAX: Final = 2
"""Segments in a slice of `Ring.fill`. A slice takes 0.2 to 1 ms in an ordinary ring, and less than 5 ms with the most
tokens allowed."""
FILL_RUNS_MAX: Final = 128
"""Limit of runs for slices of this length. In a ring with more runs, a slice is one segment."""
FILL_LOOKUPS_MAX: Final = 2048
"""Limit of lookups in a segment of a derived table, on average. Such a segment is a slice, of 1 to 2 ms."""
LOOKUPS_PER_SLOT: Final = 2
LOOKUPS_PER_TOKEN: Final = 1
"""The cost of building a table from scratch, expressed in lookups."""
RUNS_CACHED_MAX: Final = 1024
"""Limit of runs cached for the next ring: five rings of 200 members at the defaults (8 MiB), or 64 MiB at worst."""
TABLES_CACHED_MAX: Final = 8
"""Limit of tables kept without a ring, for members that leave and return. A table takes at most 1.5 MB with 3
replicas."""

VIRTUAL_NODES_MAX: Final = SPECS["virtual_nodes"].high or 0
"""With the largest weight, a member has 40,960 tokens."""

Owners: TypeAlias = tuple[NodeId, ...]
"""The owners of a slot, the primary first."""


class RingMember(Struct, frozen=True):
    """The properties of a member that determine its place in the ring."""

    id: NodeId
    weight: float = 1.0
    """The member's share of keys, relative to the other members: 0.1 to 10."""
    zone: str = ""
    """Failure domain. Members without a zone form a zone of their own."""


class _RingInputs(NamedTuple):
    """A placement: all inputs that determine the owners. Equal placements have equal tables."""

    members: tuple[RingMember, ...]
    """Members sorted by id. A member's index here is its rank."""
    owners_per_slot: int
    virtual_nodes: int


class _RingChange(NamedTuple):
    """How a placement differs from a ring from which its table can be derived."""

    previous: Ring
    departing: frozenset[NodeId]
    newcomers: frozenset[NodeId]
    segment_slots: int


class _OwnerTable:
    """The owners of all slots for one placement. All rings with this placement share the table."""

    __slots__ = (
        "__weakref__", "_chooser", "_derivation", "_runs", "_segment_slots", "owned", "owners", "slice_slots",
        "unfilled",
    )  # fmt: skip

    def __init__(self, placement: _RingInputs, runs: list[TokenRun], change: _RingChange | None) -> None:
        members = placement.members
        ids = tuple(member.id for member in members)
        self._chooser = OwnerChooser(ids, [member.zone for member in members], placement.owners_per_slot)
        self._runs = runs
        self._derivation: Derivation | None = None
        self._segment_slots = _segment_slots(sum(len(run.tokens) for run in runs))
        self.slice_slots = _slice_slots(self._segment_slots, len(runs))
        """Number of slots that one slice of work fills, unless they are derived. It depends on the placement alone."""
        if change is not None:
            previous, departing, newcomers, self._segment_slots = change
            self._derivation = Derivation(previous.owners_of_range, ids, runs, departing, newcomers)
        self.owned: dict[NodeId, Sequence[int]] = {}
        """The slots of the members for which `Ring.slots_of` was called."""
        self.owners: list[Owners | None] = [None if members else ()] * SLOTS
        """Owners by slot. None: not filled yet."""
        self.unfilled = SLOTS if members else 0

    def fill(self, start: int, stop: int) -> None:
        """Fill the segments with the slots from `start` until before `stop`, unless they are filled already."""
        if not self.unfilled:
            return
        for slot in range(start & -self._segment_slots, stop, self._segment_slots):
            if self.owners[slot] is not None:
                continue
            if self._derivation is None:
                self._fill_segment(slot)
            else:
                self._derive_segment(self._derivation, slot)
            self.unfilled -= self._segment_slots
        if not self.unfilled:
            self._runs, self._derivation = [], None
            self._chooser.forget()

    def _fill_segment(self, first: int) -> None:
        stop = first + self._segment_slots
        tokens = merge(self._runs, midpoint(first), midpoint(stop))
        self.owners[first:stop] = map(self._chooser.owners, walks(tokens, first, stop))

    def _derive_segment(self, derivation: Derivation, first: int) -> None:
        stop = first + self._segment_slots
        self.owners[first:stop] = previous = derivation.previous(range(first, stop))
        for slot, ranks in derivation.walks(first, previous).items():
            self.owners[slot] = self._chooser.owners(ranks)


class Ring:
    """An immutable map from each slot to its owners. A change of the members makes a new ring."""

    __slots__ = (
        "_cursor", "_owners", "_slice_slots", "_table", "members", "owners_per_slot", "replicas", "virtual_nodes",
    )  # fmt: skip

    def __init__(self, placement: _RingInputs, replicas: int, table: _OwnerTable, slice_slots: int) -> None:
        """Make a ring. Only `RingBuilder` and `build_ring` call this."""
        self.members: Final = placement.members
        """Sorted by id."""
        self.replicas: Final = replicas
        """Wanted number of owners for each slot (N)."""
        self.owners_per_slot: Final = placement.owners_per_slot
        """Actual number of owners for each slot: N, or the number of members if that is smaller."""
        self.virtual_nodes: Final = placement.virtual_nodes
        self._table = table
        self._owners = table.owners
        self._slice_slots = slice_slots
        self._cursor = 0

    def owners(self, slot: int) -> Owners:
        """Return the owners of a slot, the primary first; () in an empty ring.

        The first lookup of a slot fills its segment, once for all rings with this placement.
        """
        owners = self._owners[slot]
        return self._fill_for(slot) if owners is None else owners

    def owners_of_range(self, slots: range) -> list[Owners]:
        """Return the owners of each of these consecutive slots."""
        self._table.fill(slots.start, slots.stop)
        return self._owners[slots.start : slots.stop]  # type: ignore[return-value]  # they are filled

    def slots_of(self, node_id: NodeId) -> Sequence[int]:
        """Return the slots that a member owns, ascending. The first call for a member takes 1 ms in a filled ring."""
        owned = self._table.owned
        if node_id not in owned:
            slots = enumerate(self.owners_of_range(range(SLOTS)))
            owned[node_id] = array("H", [slot for slot, owners in slots if node_id in owners])
        return owned[node_id]

    def _fill_for(self, slot: int) -> Owners:
        self._table.fill(slot, slot + 1)
        owners = self._owners[slot]
        assert owners is not None
        return owners

    def fill(self, slots_max: int | None = None) -> bool:
        """Fill the next slots of the table, and return True when the table is complete.

        Without `slots_max`, a call fills one slice of work, which takes less than 5 ms. The table fills whole segments,
        so a call may fill more slots than it was asked for. The number of calls never depends on earlier fills,
        so a replay takes the same steps.
        """
        assert slots_max is None or slots_max > 0
        stop = min(self._cursor + (slots_max or self._slice_slots), SLOTS)
        self._table.fill(self._cursor, stop)
        self._cursor = stop
        return stop == SLOTS

    @property
    def is_filled(self) -> bool:
        """Whether `fill` has returned True."""
        return self._cursor == SLOTS

    def has_owners_of(self, other: Ring) -> bool:
        """Return whether each slot has the same owners in both rings, from the same members, weights and numbers."""
        return self._table is other._table

    def diff(self, other: Ring, start: int = 0, stop: int = SLOTS) -> tuple[int, ...]:
        """Return the slots from `start` until before `stop` with other owners or another order of them, ascending.

        The comparison of all slots takes 1 to 2 ms in filled rings. The method fills the slots that it compares. To
        limit its time, fill both rings in slices first, or compare in slices.
        """
        if self._table is other._table:
            return ()
        self._table.fill(start, stop)
        other._table.fill(start, stop)
        pairs = zip(range(start, stop), self._owners[start:stop], other._owners[start:stop], strict=True)
        return tuple([slot for slot, mine, theirs in pairs if mine != theirs])

    def shares(self) -> dict[NodeId, tuple[float, float]]:
        """Return two shares of the slots for each member id: as primary, and as any owner. A share is 0 to 1.

        The method fills the rest of the table. To limit its time, `fill` the table in slices first.
        """
        self._table.fill(0, SLOTS)
        filled = [owners for owners in self._owners if owners]
        primary_slots = Counter([owners[0] for owners in filled])
        owned_slots = Counter(itertools.chain.from_iterable(filled))
        return {
            member.id: (primary_slots[member.id] / SLOTS, owned_slots[member.id] / SLOTS) for member in self.members
        }


class RingBuilder:
    """Builds a ring in steps. Each step is a limited slice of work."""

    __slots__ = ("_change", "_cursor", "_parts", "_placement", "_replicas", "_ring", "_runs", "_table")

    def __init__(self, members: Iterable[RingMember], replicas: int, virtual_nodes: int) -> None:
        """Prepare a ring of these members, in any order and each id once.

        `replicas` is N, and `virtual_nodes` is the number of tokens for weight 1. Raises ConfigError for more than
        `MEMBERS_MAX` members, and for a weight or number of virtual nodes above its setting's limit. These limits also
        limit the work.
        """
        ordered = tuple(sorted(members, key=attrgetter("id")))
        _check(ordered, virtual_nodes)
        assert replicas >= 1
        assert len({member.id for member in ordered}) == len(ordered)
        self._placement = _RingInputs(ordered, min(replicas, len(ordered)), virtual_nodes)
        self._replicas = replicas
        self._parts = _parts(ordered, virtual_nodes)
        self._cursor = 0
        self._runs: list[TokenRun] = []
        self._table = _tables.get(self._placement)
        self._ring: Ring | None = None
        self._change: _RingChange | None = None

    @property
    def complete(self) -> Ring | None:
        """The ring, once it is built and `Ring.fill` has returned True."""
        return self._ring if self._ring is not None and self._ring.is_filled else None

    def reuse(self, rings: Iterable[Ring]) -> None:
        """Skip the work if one of these rings is the wanted one, or else derive it from the most similar one.

        All steps of a ring change use the same two rings. Call this before the first step.
        """
        wanted = self._placement.members, self._replicas, self._placement.virtual_nodes
        for ring in rings:
            if (ring.members, ring.replicas, ring.virtual_nodes) == wanted:
                self._ring, self._cursor = ring, len(self._parts)
            elif change := _change_from(ring, self._placement):
                self._change = max(self._change or change, change, key=attrgetter("segment_slots"))

    def step(self) -> Ring | None:
        """Do the next slice of the work. Return the ring when it is complete, and the same ring from then on.

        A step makes one run, or several runs with at most `STEP_TOKENS_MAX` tokens together. The number of steps
        depends on the members and on `reuse`, and never on the caches, so a replay takes the same steps.
        """
        tokens = 0
        while self._cursor < len(self._parts):
            rank, member_id, start, stop = self._parts[self._cursor]
            if self._change is None or member_id in self._change.newcomers:  # Other members' tokens are cached.
                if tokens and tokens + stop - start > STEP_TOKENS_MAX:
                    return None
                tokens += stop - start
            if self._table is None:
                self._runs.append(TokenRun(rank, _sorted_tokens(member_id, start, stop)))
            self._cursor += 1
        if self._ring is None:
            table = (
                self._table or _tables.get(self._placement) or _OwnerTable(self._placement, self._runs, self._change)
            )
            slice_slots = max(table.slice_slots, 0 if self._change is None else self._change.segment_slots)
            self._ring = Ring(self._placement, self._replicas, _interned(self._placement, table), slice_slots)
        return self._ring


def build_ring(members: Iterable[RingMember], replicas: int, virtual_nodes: int) -> Ring:
    """Build a ring in one call. Lookups fill its table later. Raises ConfigError as `RingBuilder` does."""
    builder = RingBuilder(members, replicas, virtual_nodes)
    while (ring := builder.step()) is None:
        pass
    return ring


_tables: WeakValueDictionary[_RingInputs, _OwnerTable] = WeakValueDictionary()
"""All tables that a ring uses. Many nodes in one process share one table."""
_tables_recent: deque[_OwnerTable] = deque(maxlen=TABLES_CACHED_MAX)
"""The last tables used. This queue keeps them in memory."""


def _interned(placement: _RingInputs, table: _OwnerTable) -> _OwnerTable:
    _tables[placement] = table
    if table in _tables_recent:
        _tables_recent.remove(table)
    _tables_recent.append(table)
    return table


def _check(members: tuple[RingMember, ...], virtual_nodes: int) -> None:
    if len(members) > MEMBERS_MAX:
        raise ConfigError(f"a ring takes at most {MEMBERS_MAX} members, not {len(members)}")
    if not 1 <= virtual_nodes <= VIRTUAL_NODES_MAX:
        raise ConfigError(f"a ring takes 1 to {VIRTUAL_NODES_MAX} virtual nodes, not {virtual_nodes}")
    for member in members:
        if not WEIGHT_MIN <= member.weight <= WEIGHT_MAX:  # refuses NaN too
            raise ConfigError(f"the weight of {member.id} is {member.weight}, not {WEIGHT_MIN} to {WEIGHT_MAX}")


def _parts(members: tuple[RingMember, ...], virtual_nodes: int) -> list[tuple[int, NodeId, int, int]]:
    """Return (rank, id, first token number, number to stop before) for each run to make."""
    parts: list[tuple[int, NodeId, int, int]] = []
    for rank, member in enumerate(members):
        count = max(1, round(virtual_nodes * member.weight))
        parts += [
            (rank, member.id, start, min(start + RUN_TOKENS_MAX, count)) for start in range(0, count, RUN_TOKENS_MAX)
        ]
    return parts


@functools.lru_cache(maxsize=RUNS_CACHED_MAX)
def _sorted_tokens(member_id: NodeId, start: int, stop: int) -> Sequence[int]:
    """Return a member's tokens from number `start` until before `stop`, sorted, at 8 bytes each."""
    return array("Q", sorted(_tokens(member_id, start, stop)))


def _tokens(member_id: NodeId, start: int, stop: int) -> list[int]:
    """Hash `id#number` to 64 bits: the first half of mmh3's 128-bit x64 digest, seed 0."""
    prefix = f"{member_id}#".encode()
    return [mmh3_x64_128_utupledigest(prefix + number)[0] for number in _numbers(start, stop)]


@functools.lru_cache(maxsize=NUMBERS_CACHED_MAX)
def _numbers(start: int, stop: int) -> tuple[bytes, ...]:
    """Return the decimal texts of token numbers, once for all members that have these numbers."""
    return tuple(b"%d" % number for number in range(start, stop))


def _segment_slots(tokens: int) -> int:
    """Return the number of slots in a segment: a power of two, and smaller for denser tokens."""
    slots = SEGMENT_SLOTS_MAX
    while slots > 1 and tokens * slots > SEGMENT_TOKENS_MAX * SLOTS:
        slots //= 2
    return slots


def _slice_slots(segment_slots: int, runs: int) -> int:
    """Return the number of slots that one slice of work fills."""
    if not runs:
        return SLOTS
    return segment_slots * FILL_SEGMENTS_MAX if runs <= FILL_RUNS_MAX else segment_slots


def _change_from(previous: Ring, placement: _RingInputs) -> _RingChange | None:
    """Return how a placement differs from a ring. None if derivation is impossible, or slower than a full build."""
    members, owners_per_slot, virtual_nodes = placement
    zones_wanted = {min(owners_per_slot, len({item.zone for item in side})) for side in (members, previous.members)}
    if (previous.owners_per_slot, previous.virtual_nodes) != placement[1:] or len(zones_wanted) > 1 or not members:
        return None
    parts = _parts(members, virtual_nodes)
    if len(parts) > RUNS_CACHED_MAX // 2:  # The staying members would have to make their tokens again.
        return None
    departing = frozenset(item.id for item in set(previous.members).difference(members))
    newcomers = frozenset(item.id for item in set(members).difference(previous.members))
    lookups = lookups_of(
        departing=len(departing), newcomers=len(newcomers), members=len(members), owners_per_slot=owners_per_slot,
        virtual_nodes=virtual_nodes,
    )  # fmt: skip
    if lookups > LOOKUPS_PER_SLOT * SLOTS + LOOKUPS_PER_TOKEN * sum(stop - start for _, _, start, stop in parts):
        return None
    segment_slots = SLOTS
    while segment_slots > 1 and lookups * segment_slots > FILL_LOOKUPS_MAX * SLOTS:
        segment_slots //= 2
    return _RingChange(previous, departing, newcomers, segment_slots)
