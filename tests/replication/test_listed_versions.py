"""A version that a source has listed is not forgotten, whatever becomes of its record before the fetch."""

import pytest
from msgspec import ValidationError

from tests.support.replication.replicas import (
    RING_ONE,
    UNIX_MS,
    StoreNode,
    at,
    build,
    completed,
    found,
    record_at,
    sends,
    version_found,
)
from zephyr.protocol.events import PeerAnswered, SendPeer
from zephyr.protocol.limits import PULL_PAGE_BYTES_MAX, PULL_PAGE_KEYS_MAX
from zephyr.protocol.model import UNANSWERED, ReadRequest
from zephyr.protocol.operations.repair import Fetch, FetchPage
from zephyr.protocol.operations.single_keys import RepairRecord
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.peer import Status
from zephyr.redis.requests import update_for
from zephyr.replication.large.fetcher import DENIALS_MAX
from zephyr.replication.repair.transfer import Transfer
from zephyr.ring.slots import key_slot
from zephyr.store.large.head import without_change
from zephyr.store.record import pack_record, record_version

KEY, NEIGHBOUR = b"{slot}key", b"{slot}neighbour"
SLOT = key_slot(KEY)
OLD, BETWEEN, NEW = record_at(0, b"old"), record_at(1, b"between"), record_at(2, b"new")
EXPIRING = pack_record(record_version(NEW), b"new", expires_unix_ms=UNIX_MS + 5000)
TOMBSTONE = pack_record(record_version(NEW), b"", tombstone=True)


def is_outdated(store, record):
    return record_version(record) < record_version(store.stored(SLOT, KEY) or store.mark(SLOT, KEY))


def pass_a_day(store):
    while store.stored(SLOT, KEY):
        store.expire(UNIX_MS + 86_400_000, 100)


def evict(store):
    store.lend(store.bytes_max)
    store.lend(-store.bytes_max)


def replace_by(record):
    def replace(store):
        store.drop_slot(SLOT)
        store.apply(SLOT, KEY, record, UNIX_MS)

    return replace


FATES = {
    "expired": (EXPIRING, pass_a_day),
    "evicted": (NEW, evict),
    "tombstone dropped": (TOMBSTONE, pass_a_day),
    "forgotten": (NEW, lambda store: store.drop_slot(SLOT)),
    "older returned": (NEW, replace_by(BETWEEN)),
}
"""The listed record, and what the source's store does before the fetch."""
each_fate = pytest.mark.parametrize("fate", FATES)
each_path = pytest.mark.parametrize("is_needed", [True, False], ids=["rebalancing", "anti-entropy"])


class Listing:
    """A transfer whose source has listed some records, and has not yet been asked for them."""

    def __init__(self, listed, held, *, is_needed=True):
        self.receiver, self.source = StoreNode("n1"), StoreNode("n2")
        self.store, self.owned = self.receiver.store, {SLOT}
        for side, records in ((self.source, listed), (self.receiver, held)):
            for key, record in records.items():
                side.take(key, record)
        self.transfer = Transfer(self.receiver.transfers, self.owned.__contains__, is_needed=is_needed)
        self.transfer.slots[SLOT] = None
        assert not self.step()
        assert isinstance(self.transfer.request(b""), Fetch)

    def step(self, second=9):
        answer = self.source.serve(SendPeer("n2", 1, *call_of(self.transfer.request(b"")), 0))
        return self.transfer.take(PeerAnswered(1, *answer), at(second))

    def copy_from_another_source(self, record):
        self.source = StoreNode("n3")
        self.source.take(KEY, record)
        self.transfer.restart()
        assert self.step() or self.step()


@each_fate
@each_path
def test_a_listed_version_removes_the_older_value_and_still_admits_its_own_record(fate, is_needed):
    listed, change = FATES[fate]
    listing = Listing({KEY: listed}, {KEY: OLD}, is_needed=is_needed)
    change(listing.source.store)
    assert listing.step()
    assert listing.store.stored(SLOT, KEY) is None
    assert is_outdated(listing.store, BETWEEN)
    assert listing.store.refused == listing.receiver.transfers.left_out == 0, "the audit would suspect a loss"
    listing.copy_from_another_source(listed)
    assert listing.store.stored(SLOT, KEY) == listed


@each_fate
def test_a_listed_version_keeps_out_the_older_value_of_a_later_source(fate):
    listed, change = FATES[fate]
    listing = Listing({KEY: listed}, {NEIGHBOUR: record_at(0.5)})
    change(listing.source.store)
    assert listing.step()
    listing.copy_from_another_source(OLD)
    assert listing.store.stored(SLOT, KEY) is None


@pytest.mark.parametrize("record", [NEW, record_at(3)], ids=["the same", "a newer one"])
def test_a_write_that_arrives_during_the_fetch_stays(record):
    listing = Listing({KEY: NEW}, {KEY: OLD})
    evict(listing.source.store)
    listing.receiver.take(KEY, record)
    assert listing.step()
    assert listing.store.stored(SLOT, KEY) == record


@pytest.mark.parametrize("answer", [(UNANSWERED, ("lost",)), (Status.OVERLOADED, ()), (Status.OK, ((), 2))])
def test_a_failed_fetch_erases_nothing_and_forgets_nothing(answer):
    listing = Listing({KEY: NEW}, {KEY: OLD})
    with pytest.raises(ValidationError):
        listing.transfer.take(PeerAnswered(1, *answer), at(9))
    assert listing.store.stored(SLOT, KEY) == OLD
    evict(listing.source.store)
    assert listing.step()
    assert listing.store.stored(SLOT, KEY) is None


def test_a_key_that_waits_for_the_next_page_is_not_omitted():
    large = record_at(2, bytes(PULL_PAGE_BYTES_MAX))
    listing = Listing({NEIGHBOUR: large, KEY: large}, {NEIGHBOUR: OLD, KEY: OLD})
    assert not listing.step()
    assert listing.store.stored(SLOT, KEY) == OLD
    assert listing.step()
    assert (listing.store.stored(SLOT, KEY), listing.store.ghosts) == (large, 0)


def test_a_reply_cannot_omit_more_keys_than_were_asked_for():
    keys = [b"{slot}%d" % number for number in range(PULL_PAGE_KEYS_MAX + 1)]
    listing = Listing(dict.fromkeys(keys, NEW), dict.fromkeys(keys, OLD))
    with pytest.raises(ValidationError):
        listing.transfer.take(PeerAnswered(1, Status.OK, FetchPage((), len(keys)).encode()), at(9))


def test_a_node_that_has_lost_the_slot_changes_nothing_in_it():
    listing = Listing({KEY: NEW}, {KEY: OLD})
    evict(listing.source.store)
    listing.owned.clear()
    assert listing.step()
    assert listing.store.stored(SLOT, KEY) == OLD


@each_path
def test_a_record_that_is_too_far_ahead_leaves_only_the_listed_version(is_needed):
    listing = Listing({KEY: NEW}, {KEY: OLD}, is_needed=is_needed)
    listing.source.take(KEY, record_at(3600))
    assert listing.step()
    assert is_outdated(listing.store, BETWEEN)
    assert not is_outdated(listing.store, NEW)


def test_a_write_that_a_promise_keeps_out_does_not_remove_the_base_of_that_round():
    listing = Listing({KEY: record_at(8.9)}, {KEY: OLD}, is_needed=False)
    listing.receiver.transfers.history.promises.add(KEY, listing.receiver.clock.stamp_update(at(9).unix_ms))
    assert listing.step()
    assert listing.store.stored(SLOT, KEY) == OLD


# --- reads, which ask one owner only for its version --------------------------------------------------


def read_that_fetches():
    """Return a coordinator with the old value, and its call for the record of a peer that has named the new one."""
    coordinator = build("n1", "n2", "n3")
    coordinator.store.apply(SLOT, KEY, OLD, UNIX_MS)
    [question] = sends(coordinator.begin(ReadRequest(KEY), at(9)).effects)
    [fetch] = sends(coordinator.replied(question.call_id, Status.OK, version_found(NEW), at(9)))
    return coordinator, fetch


@each_fate
def test_a_read_returns_nothing_older_than_a_version_that_it_has_seen(fate):
    (listed, change), peer = FATES[fate], StoreNode("n2")
    peer.take(KEY, listed)
    coordinator, fetch = read_that_fetches()
    change(peer.store)
    record, mark = peer.store.current(SLOT, KEY, at(9).unix_ms)
    outcome = completed(coordinator.replied(fetch.call_id, Status.OK, found(record, mark=mark), at(9)))
    assert (outcome.failure, outcome.record) == (None, None)
    assert is_outdated(coordinator.store, BETWEEN)


@pytest.mark.parametrize("answer", [(UNANSWERED, ("lost",)), (Status.OK, found(None, is_in_sync=False))])
def test_a_read_keeps_the_value_of_a_quorum_if_the_owner_of_a_newer_one_dies(answer):
    coordinator, fetch = read_that_fetches()
    [question] = sends(coordinator.replied(fetch.call_id, *answer, at(9)))
    assert completed(coordinator.replied(question.call_id, Status.OK, found(OLD), at(9))).record == OLD


@pytest.mark.parametrize("written_s", [2, 8.9], ids=["an old write", "a recent write"])
def test_an_owner_that_is_too_small_for_its_read_repair_keeps_the_version(written_s):
    large = record_at(written_s, bytes(40_000))
    coordinator = build("n1", "n2", memory=64 << 10)
    coordinator.store.apply(SLOT, KEY, OLD, UNIX_MS)
    [question] = sends(coordinator.begin(ReadRequest(KEY), at(9)).effects)
    [fetch] = sends(coordinator.replied(question.call_id, Status.OK, version_found(large), at(9)))
    assert completed(coordinator.replied(fetch.call_id, Status.OK, found(large), at(9))).record == large
    assert is_outdated(coordinator.store, BETWEEN)


# --- hints and large collections, whose versions come with their records ------------------------------


@pytest.mark.parametrize(
    "hint", [EXPIRING, TOMBSTONE, record_at(2, bytes(40_000))], ids=["expired", "deleted", "too large"]
)
def test_a_delivered_hint_leaves_its_version_without_a_value(hint):
    target = build("n1", "n2", memory=64 << 10)
    target.store.apply(SLOT, KEY, OLD, UNIX_MS)
    target.replica.serve_repair(RepairRecord(KEY, hint, is_hint=True), RING_ONE, at(9))
    pass_a_day(target.store)
    assert is_outdated(target.store, BETWEEN)


@pytest.mark.smoke
def test_a_head_whose_body_is_gone_before_its_fetch_leaves_its_version():
    source, owner = (build(*ids) for ids in (["n1"], ["n1", "n2"]))
    members = [b"%0100d" % number for number in range(1000)]
    source.begin(update_for(KEY, [[b"sadd", KEY, *members]], 1 << 20), at(2))
    owner.store.apply(SLOT, KEY, OLD, UNIX_MS)
    owner.replica.repair(KEY, without_change(source.store.stored(SLOT, KEY)), at(9))
    for now in map(at, range(9, 9 + 3 * DENIALS_MAX)):
        owner.body_fetcher.poll(now)
        for call in sends(owner.end_turn(now)):
            owner.replied(call.call_id, Status.NO_BODY, (), now)
    assert owner.body_fetcher.lost == 1
    assert is_outdated(owner.store, BETWEEN)
