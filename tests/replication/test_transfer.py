"""Transfers between two owners of a slot send only the records that the receiver lacks."""

import pytest
from msgspec import ValidationError

from tests.support.replication.replicas import UNIX_MS, StoreNode, at
from zephyr.protocol.events import PeerAnswered, SendPeer
from zephyr.protocol.limits import PULL_PAGE_KEYS_MAX
from zephyr.protocol.operations.repair import PullRanges, RangePage
from zephyr.protocol.operations.table import call_of
from zephyr.protocol.pages import pack_page, unpack_page
from zephyr.protocol.peer import Operation, Status
from zephyr.replication.repair.transfer import Transfer
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import hash_key, just_below
from zephyr.store.record import record_is_tombstone, record_version

KEYS = [b"{one slot}%d" % number for number in range(50)]
SLOT = key_slot(KEYS[0])


def fetch(receiver: StoreNode, source: StoreNode, *slots: int, is_needed: bool = True) -> list[tuple[Operation, int]]:
    """Fetch slots, and return each question with the bytes of keys and records that came."""
    transfer = Transfer(receiver.transfers, lambda _slot: True, is_needed=is_needed)
    transfer.slots.update(dict.fromkeys(slots))
    pages = []
    while transfer.slots:
        operation, arguments = call_of(transfer.request(b""))
        status, payload = source.serve(SendPeer(source.id, 1, operation, arguments, 0))
        if operation == Operation.FETCH:
            pairs = payload[0]
        else:
            pairs = [pair for part in unpack_page(payload[0]) for pair in part.entries.items()]
        pages.append((operation, sum(len(key) + len(found) for key, found in pairs)))
        if transfer.take(PeerAnswered(1, status, payload), at(9)):
            transfer.complete()
        assert len(pages) < 10_000
    return pages


def pair(value: bytes = b"v" * 1000) -> tuple[StoreNode, StoreNode]:
    """Two owners with the same records."""
    one, other = StoreNode("n1"), StoreNode("n2")
    for key in KEYS:
        other.take(key, one.put(key, value))
    return one, other


def test_an_empty_receiver_gets_the_records_at_once():
    source, _ = pair()
    receiver = StoreNode("n3")
    pages = fetch(receiver, source, SLOT)
    assert {operation for operation, _ in pages} == {Operation.PULL_RANGES}
    assert receiver.store.digest(SLOT) == source.store.digest(SLOT)


def test_of_two_that_differ_in_a_few_keys_only_those_records_travel():
    source, receiver = pair()
    newer = [source.put(key, b"w" * 1000, second=5) for key in KEYS[:3]]
    pages = fetch(receiver, source, SLOT)
    records = sum(size for operation, size in pages if operation == Operation.FETCH)
    assert records == sum(map(len, newer)) + sum(map(len, KEYS[:3]))
    assert sum(size for _, size in pages) <= 2 * records
    assert receiver.store.digest(SLOT) == source.store.digest(SLOT)


def test_a_deletion_travels_to_one_that_missed_it():
    source, receiver = pair()
    source.put(KEYS[0], None, second=5)
    fetch(receiver, source, SLOT, is_needed=False)
    assert receiver.value(KEYS[0]) is None
    assert record_is_tombstone(receiver.store.stored(SLOT, KEYS[0]))


def test_a_newer_value_of_the_receiver_stays():
    source, receiver = pair()
    receiver.put(KEYS[0], b"newer", second=5)
    assert [operation for operation, _ in fetch(receiver, source, SLOT)] == [Operation.PULL_RANGES]
    assert receiver.value(KEYS[0]) == b"newer"


def test_a_full_receiver_takes_newer_versions_of_what_it_has_and_nothing_else():
    source, receiver = pair(), StoreNode("n3", memory=30_000)
    source = source[0]
    for key in KEYS[:25]:
        receiver.take(key, source.store.stored(SLOT, key))
    assert receiver.store.is_nearly_full
    source.put(KEYS[0], b"w" * 1000, second=5)
    pages = fetch(receiver, source, SLOT)
    assert sum(size for operation, size in pages if operation == Operation.FETCH) < 1100
    assert receiver.value(KEYS[0]) == b"w" * 1000
    assert (receiver.store.items, receiver.store.evictions) == (25, 0)
    for key in KEYS[25:]:  # Otherwise, a read here would confirm an older value of another owner.
        version = record_version(source.store.stored(SLOT, key))
        assert receiver.store.current(SLOT, key, UNIX_MS) == (None, just_below(version))


@pytest.mark.parametrize("is_needed", [True, False])
def test_an_evicted_value_comes_back_only_to_a_new_owner(is_needed):
    source, receiver = pair()
    record = source.store.stored(SLOT, KEYS[0])
    receiver.store.drop_slot(SLOT)
    receiver.store._ghosts.add(SLOT, hash_key(KEYS[0]), record[:16])
    fetch(receiver, source, SLOT, is_needed=is_needed)
    assert (receiver.value(KEYS[0]) is not None) is is_needed
    assert receiver.value(KEYS[1]) is not None


@pytest.mark.parametrize(
    "arguments", [(), (bytes(20), b""), ("ranges", b"", True, False), (bytes(20), 1, True, False)], ids=repr
)
def test_a_question_of_another_form_is_refused(arguments):
    with pytest.raises(ValidationError):
        StoreNode("n1").rebalancing.serve_ranges(PullRanges.decode(arguments), at(1))


@pytest.mark.parametrize("keys", [(), (b"",), ("key",), (b"k",) * (PULL_PAGE_KEYS_MAX + 1)])
def test_keys_of_another_form_are_refused(keys):
    with pytest.raises(ValidationError):
        StoreNode("n1").serve(SendPeer("n1", 1, Operation.FETCH, keys, 0))


def test_an_answer_of_another_form_raises_an_error():
    transfer = Transfer(StoreNode("n1").transfers, lambda _slot: True, is_needed=True)
    transfer.slots[SLOT] = None
    transfer.request(b"")
    page = RangePage(pack_page([]), 1, bytes(16)).encode()
    too_many_levels = (*page, b"", False, b"\5\5")
    bad = [(), page[:2], (((b"key", b"short"),), *page[1:]), (page[0], 2, page[2]), (*page, 1), too_many_levels]
    for payload in bad:
        with pytest.raises(ValidationError):
            transfer.take(PeerAnswered(1, Status.OK, payload), at(2))
    assert transfer.take(PeerAnswered(1, Status.OK, page), at(2))


def test_a_record_that_can_never_fit_removes_the_older_one():
    source, receiver = StoreNode("n1"), StoreNode("n2", memory=1 << 20)
    receiver.take(KEYS[0], source.put(KEYS[0], b"old"))
    source.put(KEYS[0], bytes(1 << 20), second=1)
    fetch(receiver, source, SLOT)
    assert receiver.value(KEYS[0]) is None
