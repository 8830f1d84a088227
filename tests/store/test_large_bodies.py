"""Bodies against a dict, their snapshots and deltas, and their place in the store."""

import random
from bisect import bisect_left
from itertools import pairwise

import pytest
from msgspec.msgpack import encode

from tests.support.contexts import node_context
from zephyr.config import Settings
from zephyr.protocol.model import Instant
from zephyr.resources import slices
from zephyr.resources.slices import Meter, Sliced, at_once
from zephyr.ring.slots import key_slot
from zephyr.store.large import body as body_module
from zephyr.store.large import ordered, sharing
from zephyr.store.large.body import Snapshot, empty_body
from zephyr.store.large.deltas import LOG_MS
from zephyr.store.large.head import (
    NO_REVISION,
    applying,
    changes_in,
    delta_of,
    join_deltas,
    pack_cut,
    pack_delta,
    pack_pair,
)
from zephyr.store.large.revisions import IDLE_MS
from zephyr.store.record import HybridLogicalClock, ValueType, head_extensions, pack_record, record_is_valid
from zephyr.store.store import Store

NOW_MS, KEY = 1_700_000_000_000, b"key"
SLOT = key_slot(KEY)


@pytest.fixture(autouse=True)
def deep_trees(monkeypatch):
    monkeypatch.setattr(ordered, "LEAF_ENTRIES_MAX", 8)
    monkeypatch.setattr(ordered, "CHILDREN_MAX", 8)
    monkeypatch.setattr(body_module, "PAGE_LEAVES_MAX", 20)


def copied(body):
    snapshot, following = Snapshot(b"", is_ranked=body.is_ranked), None
    while following != 0:
        page, following = body.page(snapshot.start)
        assert snapshot.takes(page, following)
    return snapshot.body()


def assert_like(body, model, rng):
    assert (body.count, body.items(0, body.count)) == (len(model), model)
    member = b"m" * 20 + b"%d" % rng.randrange(1500)
    assert body.get(member) == model.get(member)
    sort_keys = sorted(value + member for member, value in model.items()) if body.is_ranked else []
    if sort_keys:
        start, probe = rng.randrange(len(model)), rng.choice([rng.choice(sort_keys), rng.randbytes(1), b"\xff" * 9])
        assert body.sort_keys(0, len(model)) == sort_keys
        assert body.sort_keys(start, start + 30) == sort_keys[start : start + 30]
        assert body.rank(probe) == bisect_left(sort_keys, probe)


@pytest.mark.parametrize("is_ranked", [False, True])
def test_a_body_grows_and_shrinks_like_a_dict_and_its_past_stays_as_it_was(is_ranked):
    rng, body, model, past = random.Random(1), empty_body(is_ranked=is_ranked), {}, []
    for turn in range(150):
        removing = (0.1, 0.5, 0.99)[turn // 25 % 3]
        changes = {
            b"m" * 20 + b"%d" % rng.randrange(1500): (
                None if rng.random() < removing else bytes([rng.randrange(9)]) * rng.choice([8] * 99 + [5000])
            )
            for _ in range(rng.choice([1, 5, 600]))
        }
        body = body.changed(changes)
        model = {member: value for member, value in {**model, **changes}.items() if value is not None}
        assert_like(body, model, rng)
        if turn % 15 == 0 and model:
            past.append((body, model))
            body = copied(body)
    for earlier, its_model in past:
        assert_like(earlier, its_model, rng)
    assert body.changed(dict.fromkeys(model)).entries.size_bytes == ordered.EMPTY.size_bytes


def test_a_body_that_loses_most_members_one_by_one_gives_its_memory_back():
    members = [b"%d" % number for number in range(2000)]
    body = empty_body(is_ranked=False).changed(dict.fromkeys(members, b""))
    for member in members[100:]:
        body = body.changed({member: None})
    fresh = empty_body(is_ranked=False).changed(dict.fromkeys(members[:100], b""))
    assert body.entries.size_bytes < 2.5 * fresh.entries.size_bytes


def test_members_with_one_hash_share_a_page_of_a_scan(monkeypatch):
    monkeypatch.setattr(body_module, "mmh3_32_digest", lambda member: member[-1:] * 4)
    members = {bytes([first, last]): b"" for first in range(3) for last in (0, 7, 255)}
    body, cursor, pages = empty_body(is_ranked=True).changed(members), 0, []
    while cursor or not pages:
        cursor, page = body.scan(cursor, 1, 1000)
        pages.append({member[-1] for member in page} if len(page) == 3 else None)
    assert pages == [{0}, {7}, {255}]
    assert body.scan(1 << 63, 10, 1000) == (0, {})


@pytest.mark.parametrize(
    "leaves",
    [[], [b"?"], [encode([[], []])], [encode([[b"a"], []])], [encode([[b"b", b"a"], [b"", b""]])],
     [encode([[b"a"], [b""]])] * 2, [1]],
)  # fmt: skip
def test_a_malformed_page_is_refused(leaves):
    assert not Snapshot(b"", is_ranked=False).takes(encode(leaves), 0)


def test_deltas_join_and_a_malformed_one_is_refused():
    body = empty_body(is_ranked=False)
    first = pack_delta(NO_REVISION, b"1" * 16, {b"a": b"1", b"b": b""}, body)
    joined = join_deltas([first, pack_delta(b"1" * 16, b"2" * 16, {b"a": None}, body)])
    assert changes_in(joined) == {b"a": None, b"b": b""}
    for damaged in (first[1:], b"\xc0" + first[3:], b"\x01" + first, b"\xff" * 43):
        with pytest.raises(ValueError):  # noqa: PT011
            changes_in(damaged)
    assert not record_is_valid(pack_record(b"1" * 16, first[-42:], extensions=head_extensions(ValueType.HASH)))


def in_slices(delta, body):
    """Return the body after a delta, and the work of each slice."""
    meter, ends = Meter(), [0]
    sliced = Sliced(applying(delta, body, meter))
    while not sliced.advance():
        ends.append(meter.work)
    return sliced.result(), [end - start for start, end in pairwise([*ends, meter.work])]


@pytest.mark.parametrize("is_ranked", [False, True])
def test_a_delta_of_changes_and_cuts_gives_the_same_body_in_slices_of_bounded_work(monkeypatch, is_ranked):
    monkeypatch.setattr(slices, "SLICE_WORK", 100_000)
    monkeypatch.setattr(ordered, "PASS_KEYS_MAX", 20)
    monkeypatch.setattr(ordered, "RUN_KEYS_MAX", 100)
    rng, body, model = random.Random(2), empty_body(is_ranked=is_ranked), {}
    for _ in range(12):
        pairs = []
        for _ in range(3):
            for _ in range(rng.choice([1, 400])):
                member = b"m" * rng.choice([20] * 99 + [5000]) + b"%d" % rng.randrange(1500)
                model[member] = None if rng.random() < 0.2 else bytes([rng.randrange(9)]) * 8
                pairs.append(pack_pair(member, model[member]))
            order = sorted((value, member) for member, value in model.items() if value is not None)
            if is_ranked and order:
                start = rng.randrange(len(order))
                stop = min(len(order), start + rng.choice([1, 9, 300, 2000]))
                pairs.append(pack_cut(start, stop))
                del order[start:stop]
            model = {member: value for value, member in order}
        body, works = in_slices(delta_of(NO_REVISION, b"1" * 16, pairs, body), body)
        assert_like(body, model, rng)
        assert_like(copied(body) if model else body, model, rng)
        assert max(works) < 4 * slices.SLICE_WORK
        assert len(works) > len(pairs) // 100


@pytest.mark.parametrize(
    ("is_ranked", "pair"),
    [(False, pack_cut(0, 1)), (True, pack_cut(1, 1)), (True, pack_cut(0, 3)), (True, pack_cut(0, 1)[:-1]),
     (True, b"\xc0\xc0"), (True, b"\xc0\xc4\x01a"), (True, b"\xc6\xff\xff\xff\xff"), (True, b""),
     (True, pack_pair(b"a", None) * 2)],
)  # fmt: skip
def test_a_malformed_pair_or_a_cut_outside_the_body_is_refused(is_ranked, pair):
    body = empty_body(is_ranked=is_ranked).changed({b"a": bytes(8), b"b": bytes(8)})
    with pytest.raises(ValueError):  # noqa: PT011
        at_once(applying(delta_of(NO_REVISION, b"1" * 16, [pair], body), body, Meter()))


class Writer:
    """Makes the heads of one collection."""

    def __init__(self):
        self.clock, self.revision, self.body = HybridLogicalClock("n1"), NO_REVISION, empty_body(is_ranked=False)

    def head(self, changes):
        base, self.revision, self.body = self.revision, self.clock.stamp_update(NOW_MS), self.body.changed(changes)
        delta = pack_delta(base, self.revision, changes, self.body)
        return pack_record(self.revision, delta, extensions=head_extensions(ValueType.HASH))


def make_store(size_bytes, node=None):
    limits = {"tombstone_bytes_max": 10_000, "tombstone_grace_ms": 1000, "ghosts_max": 100}
    node = node or node_context(Settings())
    return Store(
        memory_bytes_max=size_bytes,
        eviction="slru",
        slot_of=key_slot,
        ledger=node.ledger,
        scheduler=node.scheduler,
        **limits,
    )


def test_the_log_and_past_revisions_stay_within_their_share_and_end():
    node = node_context(Settings())
    store, writer = make_store(1 << 20, node), Writer()
    for number in range(500):
        store.apply(SLOT, KEY, writer.head({b"%d" % number: bytes(100)}), NOW_MS)
        node.scheduler.end_turn(Instant(0, NOW_MS))
        assert 0 < store.bodies.kept_bytes == store.bytes_used - store.values.bytes_used <= store.bytes_max / 32
    holding = store.bodies.holdings[KEY]
    assert holding.body.count == 500
    assert len(holding.revisions(100)) < len(holding.log) < 50
    store.expire(NOW_MS + LOG_MS + 1, 100)
    assert (store.bodies.kept_bytes, holding.revisions(2), holding.log) == (0, [writer.revision], {})
    store.check_invariants()


def test_a_full_store_makes_room_for_a_body_in_slices_before_it_arrives():
    store, writer = make_store(2 << 20), Writer()
    for number in range(20_000):
        key = b"%d" % number
        store.apply(key_slot(key), key, pack_record(writer.clock.stamp(NOW_MS), b"v"), NOW_MS)
    writer.head({b"%d" % number: bytes(4000) for number in range(200)})
    before = store.evictions
    assert store.apply(SLOT, KEY, writer.head({b"a": b""}), NOW_MS).applied
    assert KEY in store.bodies.lacking
    assert store.evictions - before <= 401
    store.check_invariants()
    while store.memory.evict_slice():
        pass
    assert store.bytes_used <= store.bytes_max


def alive_bytes(trees):
    """Return the length of all leaves that some trees keep alive."""
    return sum({id(leaf): len(leaf) for tree in trees for leaf, _ in tree.leaves(0)}.values())


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(6))
def test_earlier_revisions_are_charged_for_the_leaves_that_they_keep_alive(seed):
    """Some members are far above the average, and one in a while above the whole share of past revisions."""
    node = node_context(Settings())
    store, writer, rng, revisions = make_store(4 << 20, node), Writer(), random.Random(seed), []
    store.apply(SLOT, KEY, writer.head({b"%d" % number: b"" for number in range(1000)}), NOW_MS)
    for turn in range(150):
        value = rng.choice([None, b"small", bytes(20_000), bytes(20_000), bytes(100_000)])
        store.apply(SLOT, KEY, writer.head({b"%d" % rng.randrange(5): value}), NOW_MS + turn)
        node.scheduler.end_turn(Instant(0, NOW_MS))
        revisions.append(writer.revision)
        if seed % 2 and rng.random() < 0.05:
            store.bodies.pin(writer.revision)
        trees = [found.entries for revision in revisions if (found := store.bodies.find(KEY, revision))]
        log_bytes = sum(map(len, store.bodies.holdings[KEY].log.values()))
        kept_bytes = alive_bytes(trees) - alive_bytes(trees[-1:]) + log_bytes
        assert kept_bytes <= store.bodies.kept_bytes <= kept_bytes + 5000 * len(trees) + 250_000
        assert seed % 2 or store.bodies.kept_bytes <= store.bytes_max / 32
        store.check_invariants()


@pytest.mark.parametrize("is_ranked", [False, True])
def test_a_snapshot_that_takes_the_deltas_between_its_pages_ends_as_the_latest_revision(is_ranked):
    """Its sources have the same entries in different leaves."""
    rng = random.Random(3)

    def changes(count):
        return {b"%d" % rng.randrange(900): rng.choice([None, rng.randbytes(8), bytes(8)]) for _ in range(count)}

    for _ in range(8):
        body, following = empty_body(is_ranked=is_ranked).changed(changes(600)), None
        snapshot = Snapshot(b"", is_ranked=is_ranked)
        while following != 0:
            change = changes(rng.choice([1, 80]))
            pairs, changed = [pack_pair(*pair) for pair in change.items()], body.changed(change)
            if is_ranked:
                start = rng.choice([0, rng.randrange(changed.count), changed.count - 1])
                stop = min(changed.count, start + rng.choice([1, 30]))
                pairs.append(pack_cut(start, stop, changed.span(start, stop)))
            delta = delta_of(NO_REVISION, b"1" * 16, pairs, body)
            body = at_once(applying(delta, body, Meter()))
            snapshot.move(b"", at_once(applying(delta, snapshot.body(), Meter(), is_prefix=True)))
            source = rng.choice([body, empty_body(is_ranked=is_ranked).changed(body.items(0, body.count))])
            page, following = source.page(snapshot.start)
            assert snapshot.takes(page, following)
        assert snapshot.body().entries.between(0, 9999) == body.entries.between(0, 9999)
        assert_like(snapshot.body(), body.items(0, body.count), rng)


@pytest.mark.smoke
def test_pinned_revisions_give_way_to_values_when_they_are_idle_but_a_lent_one_not_before():
    store, writer = make_store(1 << 20), Writer()
    for keep in store.bodies.pin, store.bodies.lend:
        store.apply(SLOT, KEY, writer.head({b"%d" % number: bytes(1000) for number in range(200)}), NOW_MS)
        keep(writer.revision)
    pinned, lent = store.bodies.holdings[KEY].revisions(2)[::-1]
    store.apply(SLOT, KEY, pack_record(writer.clock.stamp(NOW_MS), b"", tombstone=True), NOW_MS)
    store.expire(NOW_MS, 1)
    assert store.bodies.kept_bytes > 400_000

    def fill(names, now_ms):
        store.expire(now_ms, 1)
        for key in map(b"%d".__mod__, names):
            store.apply(key_slot(key), key, pack_record(writer.clock.stamp(now_ms), bytes(10_000)), now_ms)
        store.check_invariants()
        return [store.bodies.find(KEY, revision) is not None for revision in (pinned, lent)]

    assert fill(range(70), NOW_MS) == [False, True]
    assert store.evictions == 0
    assert fill(range(70, 85), NOW_MS) == [False, True]
    assert fill(range(85, 95), NOW_MS + IDLE_MS + 1) == [False, False]


def test_a_large_body_is_freed_in_slices(monkeypatch):
    monkeypatch.setattr(sharing, "FREED_AT_ONCE_BYTES_MAX", 10_000)
    monkeypatch.setattr(sharing, "FREED_NODES_MAX", 10)
    store, writer = make_store(4 << 20), Writer()
    store.apply(SLOT, KEY, writer.head({b"%d" % number: b"" for number in range(2000)}), NOW_MS)
    store.lose(SLOT, KEY)
    counts = []
    while store.bodies.has_work():
        counts.append(sum(node.count for node in store.bodies.unfreed.nodes))
        store.bodies.work_slice()
    assert counts[0] == 2000
    assert max(map(int.__sub__, counts, [*counts[1:], 0], strict=False)) <= 10 * 8 * 8


def test_maps_that_differ_in_very_many_places_are_charged_without_a_look_at_their_leaves(monkeypatch):
    before = empty_body(is_ranked=False).changed({b"%d" % number: b"" for number in range(4000)})
    after = before.changed({b"%d" % number: b"new" for number in range(60)})
    exact_bytes = sharing.unshared_bytes(before.entries, after.entries)
    monkeypatch.setattr(sharing, "COMPARED_NODES_MAX", 30)
    assert exact_bytes < sharing.unshared_bytes(before.entries, after.entries) < before.entries.size_bytes
