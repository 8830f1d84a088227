"""The ring: the owners of slots, their balance, the moves of a change, and the slices in which a ring is built."""

import hashlib
import itertools
import random
import statistics
from bisect import bisect_left

import mmh3
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from zephyr.config import MEMBERS_MAX, SLOTS
from zephyr.errors import ConfigError
from zephyr.ring import ring as ring_module
from zephyr.ring.ring import Ring, RingBuilder, RingMember, build_ring
from zephyr.ring.slots import key_slot

SLOTS_SAMPLED = (0, 1, 63, 64, 4095, 8191, 8192, 12345, 16320, 16383)
"""Both ends of the circle, both sides of segment borders, and some between."""


def forget_everything_built():
    """Empty the caches, so that the next ring is built from nothing."""
    ring_module._sorted_tokens.cache_clear()
    ring_module._tables.clear()
    ring_module._tables_recent.clear()


@pytest.fixture
def nothing_built():
    forget_everything_built()
    yield
    forget_everything_built()


def members_of(*ids: str, **common) -> list[RingMember]:
    return [RingMember(member_id, **common) for member_id in ids]


def numbered(count: int, of_set: int = 0) -> list[RingMember]:
    return members_of(*(f"node-{of_set}-{number}" for number in range(count)))


def all_owners(ring: Ring) -> list[tuple[str, ...]]:
    return [ring.owners(slot) for slot in range(SLOTS)]


def primaries(ring: Ring) -> list[str]:
    return [ring.owners(slot)[0] for slot in range(SLOTS)]


def owners_by_definition(members, replicas: int, virtual_nodes: int, slots) -> dict[int, tuple[str, ...]]:
    """Place slots as the architecture words it: one sorted circle, one walk a slot, no short cut."""
    circle = sorted(
        (mmh3.hash64(f"{member.id}#{number}", 0, True, signed=False)[0], member.id)
        for member in members
        for number in range(max(1, round(virtual_nodes * member.weight)))
    )
    zone_of = {member.id: member.zone for member in members}
    zones_wanted = min(replicas, len(set(zone_of.values())))
    placed = {}
    for slot in slots:
        start = bisect_left(circle, ((slot << 50) + (1 << 49), ""))
        walk = list(dict.fromkeys(member_id for _, member_id in circle[start:] + circle[:start]))
        zones, chosen = [], []
        for member_id in walk:
            if zone_of[member_id] not in zones and len(zones) < zones_wanted:
                zones.append(zone_of[member_id])
                chosen.append(member_id)
        skipped = [member_id for member_id in walk if member_id not in chosen]
        placed[slot] = tuple((chosen + skipped)[:replicas])
    return placed


weights = st.sampled_from([0.1, 0.5, 1.0, 1.0, 3.3, 10.0])
zones = st.sampled_from(["", "a", "b", "c", "d"])
ids = st.text(alphabet="abc019._-", min_size=1, max_size=6)


def member_lists(min_size: int = 1, zones=zones):
    return st.lists(
        st.builds(RingMember, ids, weights, zones), min_size=min_size, max_size=12, unique_by=lambda member: member.id
    )


# --- placement -------------------------------------------------------------------------------------


@settings(deadline=None)
@given(
    member_lists(),
    st.integers(1, 7),
    st.sampled_from([1, 2, 16, 100]),
    st.lists(st.integers(0, SLOTS - 1), min_size=10, max_size=10),
)
@example([RingMember("only")], 3, 1, [5])
def test_owners_are_those_of_the_plain_definition(members, replicas, virtual_nodes, slots):
    ring = build_ring(members, replicas, virtual_nodes)
    expected = owners_by_definition(members, replicas, virtual_nodes, (*slots, *SLOTS_SAMPLED))
    assert {slot: ring.owners(slot) for slot in expected} == expected


def test_owners_are_those_of_the_plain_definition_where_segments_are_narrow_and_runs_are_many():
    # 30 heavy members of two runs each, and a light one alone in its zone, which every walk has to find.
    members = [RingMember(f"node-{number}", 10.0, "a") for number in range(30)] + [RingMember("light", 0.1, "b")]
    ring = build_ring(members, 3, 1024)
    assert ring._table._segment_slots < ring_module.SEGMENT_SLOTS_MAX
    assert len(ring._table._runs) == 61
    expected = owners_by_definition(members, 3, 1024, SLOTS_SAMPLED[::3])
    assert {slot: ring.owners(slot) for slot in expected} == expected


@settings(deadline=None, max_examples=12)
@given(member_lists(min_size=2), st.integers(1, 5), st.randoms(use_true_random=False))
def test_the_order_in_which_members_are_given_changes_nothing(members, replicas, rng):
    shuffled = list(members)
    rng.shuffle(shuffled)
    forget_everything_built()
    ring = build_ring(members, replicas, 16)
    owners = all_owners(ring)
    forget_everything_built()
    other = build_ring(iter(shuffled), replicas, 16)
    assert other._table is not ring._table
    assert all_owners(other) == owners
    assert other.members == ring.members


def test_the_placement_of_hash_version_1_never_changes():
    members = [
        RingMember("node-1", 1.0, "a"),
        RingMember("node-2", 2.0, "a"),
        RingMember("node-3", 0.5, "b"),
        RingMember("node-4"),
    ]
    ring = build_ring(members, 3, 1024)
    text = ";".join(",".join(owners) for owners in all_owners(ring))
    assert key_slot(b"user:42") == 15880
    assert ring.owners(15880) == ("node-1", "node-4", "node-3")
    assert hashlib.sha256(text.encode()).hexdigest()[:32] == "2e555656c7dc8bc8a47e1a9567dc858d"


@settings(deadline=None)
@given(member_lists(), st.integers(1, 7))
def test_a_slot_has_as_many_distinct_owners_as_there_are_members_up_to_n(members, replicas):
    ring = build_ring(members, replicas, 16)
    assert ring.replicas == replicas
    assert ring.owners_per_slot == min(replicas, len(members))
    for owners in map(ring.owners, SLOTS_SAMPLED):
        assert len(owners) == len(set(owners)) == ring.owners_per_slot


def test_an_empty_ring_owns_nothing():
    ring = build_ring((), 3, 1024)
    assert set(all_owners(ring)) == {()}
    assert ring.owners_per_slot == 0
    assert ring.shares() == {}
    assert ring.fill()


def test_a_ring_of_one_member_gives_it_every_slot():
    ring = build_ring(members_of("alone", weight=0.1), 3, 1)
    assert set(all_owners(ring)) == {("alone",)}
    assert ring.shares() == {"alone": (1.0, 1.0)}


# --- zones -----------------------------------------------------------------------------------------


@settings(deadline=None, max_examples=25)
@given(member_lists(), st.integers(1, 7))
def test_replicas_are_in_as_many_zones_as_there_are_up_to_n(members, replicas):
    zone_of = {member.id: member.zone for member in members}
    zones_wanted = min(replicas, len(set(zone_of.values())))
    ring = build_ring(members, replicas, 16)
    for owners in map(ring.owners, range(0, SLOTS, 31)):
        assert len({zone_of[owner] for owner in owners}) == zones_wanted
        # The first owners are the ones spread over the zones, so that a lower quorum is spread as well.
        assert len({zone_of[owner] for owner in owners[:zones_wanted]}) == zones_wanted


@settings(deadline=None, max_examples=12)
@given(member_lists())
def test_zones_do_not_change_the_primary(members):
    without = [replace(member, zone="") for member in members]
    assert primaries(build_ring(members, 3, 16)) == primaries(build_ring(without, 3, 16))


# --- moves of a change -------------------------------------------------------------------------------


@settings(deadline=None, max_examples=15)
@given(member_lists(min_size=2), st.integers(1, 5))
def test_a_join_gives_primaries_to_the_newcomer_and_moves_none_between_others(members, replicas):
    *old, newcomer = members
    before = primaries(build_ring(old, replicas, 16))
    after = primaries(build_ring(members, replicas, 16))
    assert all(new in (previous, newcomer.id) for previous, new in zip(before, after, strict=True))


@settings(deadline=None, max_examples=15)
@given(member_lists(min_size=2, zones=st.just("")), st.integers(1, 5))
def test_without_zones_a_join_only_inserts_the_newcomer_into_the_owners_of_a_slot(members, replicas):
    *old, newcomer = members
    before, after = build_ring(old, replicas, 16), build_ring(members, replicas, 16)
    for slot in range(0, SLOTS, 11):
        kept = tuple(owner for owner in after.owners(slot) if owner != newcomer.id)
        assert kept == before.owners(slot)[: len(kept)]
        assert len(kept) >= after.owners_per_slot - 1


@pytest.mark.nightly
@pytest.mark.parametrize(("members_count", "each_pp"), [(5, None), (10, 1.0), (20, 1.0)])
def test_a_join_moves_its_share_of_the_primaries_within_one_percentage_point(members_count, each_pp):
    """For the mean of ten sets of ids always, and for each of the ten sets from ten members on.

    With few members a share is large and its spread is, too: 0.7 percentage points (one sigma) at five members,
    0.35 at ten, 0.2 at twenty.
    """
    fair = 1 / (members_count + 1)
    moved_shares = []
    for of_set in range(10):
        members = numbered(members_count + 1, of_set)
        before, after = build_ring(members[:-1], 1, 1024), build_ring(members, 1, 1024)
        moved_shares.append(len(before.diff(after)) / SLOTS)
    assert abs(statistics.mean(moved_shares) - fair) <= 0.01
    if each_pp is not None:
        assert max(abs(moved - fair) for moved in moved_shares) <= each_pp / 100


# --- balance and weights -------------------------------------------------------------------------------


@pytest.mark.nightly
def test_primaries_are_balanced_at_ten_members_over_100_sets_of_ids():
    largest = sorted(
        10 * max(primary for primary, _ in build_ring(numbered(10, of_set), 3, 1024).shares().values())
        for of_set in range(100)
    )
    assert statistics.median(largest) <= 1.06
    assert largest[94] <= 1.09  # the 95th of 100


def test_primary_share_is_proportional_to_weight():
    """Within 6 % of the weight's share in the mean of ten sets of ids, where a member has 512 tokens or more.

    The lightest member, with 102 tokens, spreads by a tenth (one sigma) in a single set: 15 % in the mean.
    """
    given_weights = (0.1, 0.5, 1.0, 1.0, 1.0, 2.0, 3.0, 5.0, 10.0)
    sums = [0.0] * len(given_weights)
    for of_set in range(10):
        members = [RingMember(f"node-{of_set}-{number}", weight) for number, weight in enumerate(given_weights)]
        shares = build_ring(members, 3, 1024).shares()
        for number, member in enumerate(members):
            sums[number] += shares[member.id][0]
    for weight, total in zip(given_weights, sums, strict=True):
        fair = weight / sum(given_weights)
        assert total / 10 == pytest.approx(fair, rel=0.15 if weight < 0.5 else 0.06), weight


def test_shares_count_the_slots_of_the_table():
    ring = build_ring([RingMember("heavy", 3.0, "a"), *members_of("x", "y", zone="b"), RingMember("z")], 2, 64)
    owners = all_owners(ring)
    assert ring.shares() == {
        member.id: (
            sum(slot_owners[0] == member.id for slot_owners in owners) / SLOTS,
            sum(member.id in slot_owners for slot_owners in owners) / SLOTS,
        )
        for member in ring.members
    }
    assert list(ring.shares()) == ["heavy", "x", "y", "z"]


# --- colliding tokens ----------------------------------------------------------------------------------


def test_members_whose_tokens_all_collide_both_stay_and_are_ordered_by_id(nothing_built, monkeypatch):
    monkeypatch.setattr(
        ring_module, "_tokens", lambda _, start, stop: [number * 7**21 for number in range(start, stop)]
    )
    ring = build_ring(members_of("c", "a", "b"), 2, 16)
    assert set(all_owners(ring)) == {("a", "b")}
    assert build_ring(members_of("c", "b"), 3, 16).owners(9000) == ("b", "c")


@pytest.mark.parametrize("token", [0, (77 << 50) + (1 << 49), (16383 << 50) + (1 << 49), (1 << 64) - 1])
def test_members_that_share_their_only_token_all_own_every_slot(nothing_built, monkeypatch, token):
    monkeypatch.setattr(ring_module, "_tokens", lambda *_: [token])
    ring = build_ring([RingMember("b", 1.0, "x"), RingMember("a", 1.0, "x"), RingMember("c", 1.0, "y")], 3, 1)
    assert set(all_owners(ring)) == {("a", "c", "b")}


def test_a_token_on_the_midpoint_of_a_slot_belongs_to_that_slot(nothing_built, monkeypatch):
    midpoint = (77 << 50) + (1 << 49)
    tokens = {"early": midpoint - 1, "exact": midpoint, "late": midpoint + 1}
    monkeypatch.setattr(ring_module, "_tokens", lambda member_id, *_: [tokens[member_id]])
    ring = build_ring(members_of(*tokens), 3, 1)
    assert ring.owners(76) == ("early", "exact", "late")
    assert ring.owners(77) == ("exact", "late", "early")
    assert ring.owners(78) == ("early", "exact", "late")


# --- building in slices ----------------------------------------------------------------------------------

MIXED = [
    *(RingMember(f"node-{number}", 1.0 + number % 3, "abc"[number % 3]) for number in range(20)),
    RingMember("heaviest", 10.0),
    RingMember("lightest", 0.1),
]


@pytest.mark.parametrize("slots_max", [None, 1, 50, 64, 1000, SLOTS])
def test_a_table_filled_in_slices_equals_one_filled_by_questions(nothing_built, slots_max):
    asked = build_ring(MIXED, 3, 256)
    slots = list(range(SLOTS))
    random.Random(1).shuffle(slots)
    owners = {slot: asked.owners(slot) for slot in slots}
    shares = asked.shares()
    forget_everything_built()

    builder = RingBuilder(MIXED, 3, 256)
    while (sliced := builder.step()) is None:
        pass
    calls = 1
    while not sliced.fill(slots_max):
        calls += 1
    assert sliced._table is not asked._table
    assert calls == -(-SLOTS // (slots_max or sliced._slice_slots))
    assert None not in sliced._owners
    assert {slot: sliced.owners(slot) for slot in slots} == owners
    assert sliced.shares() == shares
    assert builder.step() is sliced


@pytest.mark.parametrize("virtual_nodes", [16, 256, 4096])
def test_no_step_makes_more_tokens_than_its_bound(nothing_built, monkeypatch, virtual_nodes):
    made = []
    original = ring_module._tokens

    def counted(member_id, start, stop):
        made[-1] += stop - start
        return original(member_id, start, stop)

    monkeypatch.setattr(ring_module, "_tokens", counted)
    builder = RingBuilder(MIXED, 3, virtual_nodes)
    while True:
        made.append(0)
        if builder.step() is not None:
            break
    if virtual_nodes <= 256:  # no run alone is longer
        assert max(made) <= ring_module.STEP_TOKENS_MAX
    assert max(made) <= ring_module.RUN_TOKENS_MAX
    assert sum(made) == sum(max(1, round(member.weight * virtual_nodes)) for member in MIXED)


@pytest.mark.parametrize(("count", "virtual_nodes", "weight"), [(3, 16, 0.1), (100, 1024, 1.0), (200, 4096, 1.0)])
def test_no_slice_of_filling_merges_more_than_its_bound(monkeypatch, count, virtual_nodes, weight):
    # The tokens of a segment are spread at random: twice the mean is beyond reach, and each run adds its next one.
    merged = []
    original = ring_module.merge

    def counted(runs, low, high):
        tokens = original(runs, low, high)
        merged.append(len(tokens) - len(runs))
        return tokens

    monkeypatch.setattr(ring_module, "merge", counted)
    ring = build_ring([replace(member, weight=weight) for member in numbered(count, 77)], 3, virtual_nodes)
    before = ring._table.unfilled
    ring.fill()
    assert before - ring._table.unfilled == ring._slice_slots
    assert 1 <= len(merged) <= ring_module.FILL_SEGMENTS_MAX
    assert max(merged) <= 2 * ring_module.SEGMENT_TOKENS_MAX


def test_the_caches_do_not_change_the_number_of_steps(nothing_built):
    def steps() -> tuple[int, int]:
        builder = RingBuilder(MIXED, 3, 256)
        built = 1
        while (ring := builder.step()) is None:
            built += 1
        filled = 1
        while not ring.fill():
            filled += 1
        return built, filled

    cold = steps()
    assert steps() == cold
    ring_module._tables.clear()
    ring_module._tables_recent.clear()
    assert steps() == cold


def test_asking_for_one_slot_fills_its_segment_only(nothing_built):
    ring = build_ring(MIXED, 3, 64)
    ring.owners(8000)
    assert SLOTS - ring._table.unfilled == 64


# --- sharing and bounds ----------------------------------------------------------------------------------


def test_rings_of_one_placement_share_one_table():
    first = build_ring(MIXED, 3, 64)
    assert build_ring(reversed(MIXED), 3, 64)._table is first._table
    assert build_ring(MIXED, 2, 64)._table is not first._table
    assert build_ring(MIXED, 3, 65)._table is not first._table
    moved = [replace(MIXED[0], zone="elsewhere"), *MIXED[1:]]
    assert build_ring(moved, 3, 64)._table is not first._table


def test_two_builders_at_work_on_one_placement_end_with_one_table(nothing_built):
    builders = [RingBuilder(MIXED, 3, 1024) for _ in range(2)]
    rings = [None, None]
    while None in rings:
        rings = [builder.step() for builder in builders]
    assert rings[0]._table is rings[1]._table


def test_tables_that_no_ring_uses_are_forgotten_beyond_a_bound(nothing_built):
    kept = build_ring(numbered(2), 3, 16)
    for of_set in range(1, 4 * ring_module.TABLES_CACHED_MAX):
        build_ring(numbered(2, of_set), 3, 16)
    assert len(ring_module._tables) == ring_module.TABLES_CACHED_MAX + 1
    assert build_ring(numbered(2), 3, 16)._table is kept._table


def test_a_table_in_use_again_and_again_counts_once_against_the_bound(nothing_built):
    build_ring(numbered(2, 1), 3, 16)
    for _ in range(2 * ring_module.TABLES_CACHED_MAX):
        build_ring(numbered(2, 2), 3, 16)
    assert len(ring_module._tables) == 2


def test_a_known_placement_is_built_without_making_tokens(nothing_built, monkeypatch):
    kept = build_ring(MIXED, 3, 64)
    ring_module._sorted_tokens.cache_clear()
    monkeypatch.setattr(ring_module, "_tokens", None)
    assert build_ring(MIXED, 3, 64)._table is kept._table


def test_runs_are_forgotten_beyond_a_bound():
    assert ring_module._sorted_tokens.cache_info().maxsize == ring_module.RUNS_CACHED_MAX
    for number in range(ring_module.RUNS_CACHED_MAX + 10):
        ring_module._sorted_tokens(f"passing-{number}", 0, 1)
    assert ring_module._sorted_tokens.cache_info().currsize == ring_module.RUNS_CACHED_MAX


def test_a_full_table_lets_go_of_the_tokens_it_was_made_of():
    ring = build_ring(numbered(3, 1), 3, 16)
    assert ring._table._runs
    ring.shares()
    assert not ring._table._runs


def test_a_ring_of_the_most_members_is_built_and_one_more_is_refused():
    most = numbered(MEMBERS_MAX, 5)
    ring = build_ring(most, 3, 16)
    assert len({owner for owners in all_owners(ring) for owner in owners}) == MEMBERS_MAX
    with pytest.raises(ConfigError, match="at most 200 members, not 201"):
        RingBuilder([*most, RingMember("one-more")], 3, 16)


@pytest.mark.parametrize("weight", [0.0, -1.0, 0.09, 10.1, float("inf"), float("nan")])
def test_a_weight_out_of_bounds_is_refused_by_name(weight):
    with pytest.raises(ConfigError, match="weight of node-b"):
        RingBuilder([RingMember("node-a"), RingMember("node-b", weight)], 3, 16)


@pytest.mark.parametrize("virtual_nodes", [0, -1, 4097])
def test_a_number_of_virtual_nodes_out_of_bounds_is_refused(virtual_nodes):
    with pytest.raises(ConfigError, match="virtual nodes"):
        RingBuilder([RingMember("node-a")], 3, virtual_nodes)


# --- diff ------------------------------------------------------------------------------------------------


@settings(deadline=None, max_examples=12)
@given(member_lists(min_size=0), member_lists(min_size=0), st.integers(1, 4), st.integers(1, 4))
def test_diff_is_every_slot_whose_owners_differ_and_no_other(members, others, replicas, other_replicas):
    ring, other = build_ring(members, replicas, 16), build_ring(others, other_replicas, 16)
    expected = tuple(slot for slot in range(SLOTS) if ring.owners(slot) != other.owners(slot))
    assert ring.diff(other) == other.diff(ring) == expected


@settings(deadline=None, max_examples=12)
@given(st.lists(st.integers(0, SLOTS), max_size=5))
def test_slices_of_a_diff_make_up_the_whole(borders):
    ring, other = build_ring(MIXED, 3, 16), build_ring(MIXED[1:], 3, 16)
    edges = [0, *sorted(borders), SLOTS]
    sliced = [ring.diff(other, start, stop) for start, stop in itertools.pairwise(edges)]
    whole = ring.diff(other)
    assert whole
    assert tuple(slot for part in sliced for slot in part) == whole


def test_a_slice_of_a_diff_fills_no_more_than_its_segments(nothing_built):
    ring, other = build_ring(MIXED, 3, 16), build_ring(MIXED[1:], 3, 16)
    ring.diff(other, 100, 200)
    assert SLOTS - ring._table.unfilled == SLOTS - other._table.unfilled == 192  # slots 64 to 255


def test_diff_with_a_ring_of_the_same_placement_is_empty():
    assert build_ring(MIXED, 3, 64).diff(build_ring(MIXED, 3, 64)) == ()


# --- rings that are derived from the previous one ---------------------------------------------------


def derived_from(previous: Ring, members) -> tuple[Ring, bool]:
    """Return the next ring, and whether it is derived."""
    ring_module._tables.clear()
    builder = RingBuilder(members, previous.replicas, previous.virtual_nodes)
    builder.reuse([previous])
    while (ring := builder.step()) is None:
        pass
    return ring, ring._table._derivation is not None


@pytest.fixture
def always_derived(nothing_built, monkeypatch):
    monkeypatch.setattr(ring_module, "LOOKUPS_PER_SLOT", 10**6)


@pytest.mark.nightly(but=["3"])
@pytest.mark.parametrize("replicas", [1, 2, 3])
def test_small_changes_of_members_and_zones_derive_the_plain_definition(always_derived, monkeypatch, replicas):
    """Each of three members is absent or in one of three zones, beside two that stay."""
    monkeypatch.setattr(ring_module, "FILL_LOOKUPS_MAX", 128)
    staying, slots = members_of("y", "z", zone="a"), [*range(20), *range(SLOTS - 20, SLOTS)]
    sets = [
        [*staying, *(RingMember(name, zone=zone) for name, zone in zip("pqr", zones, strict=True) if zone)]
        for zones in itertools.product(["", "a", "b", "c"], repeat=3)
    ]
    rings = [build_ring(members, replicas, 1024) for members in sets]
    expected = [owners_by_definition(members, replicas, 1024, slots) for members in sets]
    derived_count = 0
    for previous, (members, owners) in itertools.product(rings[::5], zip(sets, expected, strict=True)):
        ring, is_derived = derived_from(previous, members)
        derived_count += is_derived
        assert {slot: ring.owners(slot) for slot in slots} == owners
    assert derived_count > 300


@pytest.mark.parametrize(
    ("virtual_nodes", "weight", "zone_count"), [(1, 1.0, 1), (16, 0.1, 2), (64, 1.0, 5), (1024, 10.0, 1)]
)
def test_a_derived_table_equals_the_whole_one_slot_for_slot(always_derived, virtual_nodes, weight, zone_count):
    members = [replace(item, zone=str(at % zone_count)) for at, item in enumerate(numbered(14))]
    following = [*members[2:], replace(members[0], weight=weight, zone="1" if zone_count > 1 else "0")]
    whole = all_owners(build_ring(following, 3, virtual_nodes))
    ring, is_derived = derived_from(build_ring(members[:12], 3, virtual_nodes), following)
    assert is_derived
    assert all_owners(ring) == whole


@pytest.mark.smoke
@pytest.mark.parametrize("token", [0, 1 << 49, (1 << 64) - 1])
def test_a_newcomer_whose_token_is_that_of_all_others_is_derived_by_its_id(always_derived, monkeypatch, token):
    monkeypatch.setattr(ring_module, "_tokens", lambda *_: [token])
    ring, is_derived = derived_from(build_ring(members_of("a", "c", "d"), 2, 1), members_of("a", "b", "c", "d"))
    assert is_derived
    assert {ring.owners(slot) for slot in (0, 1, SLOTS - 1)} == {("a", "b")}


@pytest.mark.parametrize("count", [50, MEMBERS_MAX - 1])
@pytest.mark.parametrize("step", [1, -1])
def test_a_join_or_a_death_takes_a_quarter_of_the_slices_of_a_whole_table_at_most(count, step):
    previous = build_ring(numbered(count), 3, 1024)
    ring, is_derived = derived_from(previous, numbered(count + step))
    assert is_derived
    assert ring._slice_slots >= 4 * previous._slice_slots


def test_the_slots_of_a_member_are_those_that_it_owns():
    ring = build_ring(numbered(5), 3, 16)
    for node_id in ("node-0-1", "stranger"):
        assert [*ring.slots_of(node_id)] == [slot for slot in range(SLOTS) if node_id in ring.owners(slot)]
