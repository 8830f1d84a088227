"""Golden bytes of the state file. A file that a release saved must load in every later one."""

from pathlib import Path

from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from zephyr.config import SLOTS, Settings
from zephyr.protocol.events import Departure
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.pages import SlotPart, unpack_page
from zephyr.protocol.slot_states import IN_SYNC, SlotState, pack_states, unpack_states
from zephyr.replication.loss.completeness import COMPLETE, pack_completeness
from zephyr.resources.ledger import MemoryLedger
from zephyr.resources.scheduler import Scheduler
from zephyr.ring.slots import key_slot
from zephyr.store.ghosts import hash_key
from zephyr.store.record import HybridLogicalClock, ValueType, pack_record, type_extension, version_after
from zephyr.store.state_file import StateReader, StateWriter
from zephyr.store.store import Store

NOW_MS = 1_700_000_004_000
CLOCK = HybridLogicalClock("n2")
DEPARTURE = Departure("n1", "07ca176317c314fe", "5f0e3a1c9b7d2468", b'{"number": 7}', NOW_MS)
EXPIRED = pack_record(CLOCK.stamp(1_700_000_000_000), b"expired", NOW_MS - 1)
ENTRIES = {
    b"used": pack_record(CLOCK.stamp(1_700_000_000_000), b"value", 1_800_000_000_000, b"text/plain"),
    b"deleted": pack_record(CLOCK.stamp(1_700_000_000_000), b"", tombstone=True),
    DatabaseKey(15, b"hash"): pack_record(
        CLOCK.stamp(1_700_000_000_000), b"\x80", extensions=type_extension(ValueType.HASH)
    ),
}
PARTS = [
    SlotPart(key_slot(b"ghost"), {}, [], hash_key(b"ghost").to_bytes(8) + EXPIRED[:16]),
    *[SlotPart(key_slot(key), {key: record}, [NOW_MS] if key == b"used" else []) for key, record in ENTRIES.items()],
]
GOLDEN = Path(__file__).with_name("state_format_1.hex")


def test_format_1_is_read():
    pages = []
    reader = StateReader(lambda *_: True, lambda page, _count: pages.append(page))
    reader.feed(bytes.fromhex(GOLDEN.read_text()))
    loaded = reader.finish()
    assert (loaded.departure, loaded.entries, loaded.problem) == (DEPARTURE, 4, "")
    assert [unpack_page(page) for page in pages] == [sorted(PARTS, key=lambda part: part.slot)]


def written(states=b""):
    ledger = MemoryLedger(Settings())
    store = Store(
        memory_bytes_max=1 << 20, tombstone_bytes_max=1 << 16, tombstone_grace_ms=60_000, ghosts_max=10,
        eviction="slru", slot_of=key_slot, ledger=ledger, scheduler=Scheduler(ledger),
    )  # fmt: skip
    for key, record in {**ENTRIES, b"ghost": EXPIRED}.items():
        store.apply(key_slot(key), key, record, NOW_MS - 2000)
    store.get(key_slot(b"used"), b"used", NOW_MS)
    store.expire(NOW_MS + 30_000, 10)
    return b"".join(StateWriter(DEPARTURE, store, lambda _slot: True, range(SLOTS), states=states).pieces())


def test_this_release_adds_only_a_block_that_earlier_ones_skip():
    golden, file = bytes.fromhex(GOLDEN.read_text()), written()
    at, block_bytes = len(golden) - 17, 17 + 2 + SLOTS // 8
    assert file[:at] + file[at + block_bytes :] == golden
    assert (file[at], file[at + 17 : at + block_bytes]) == (5, b"\0\0" + b"\xff" * (SLOTS // 8))


def test_the_header_of_cluster_version_10_adds_two_fields():
    reader = StateReader(lambda *_: True, lambda *_: None)
    reader.feed(bytes.fromhex(GOLDEN.with_name("state_header_version_10.hex").read_text()))
    header = replace(DEPARTURE, completeness=bytes([pack_completeness(COMPLETE, 3)]), gone=("n3",))
    assert (reader.finish().departure, reader.finish().problem) == (header, "")
    assert decode(encode(header)) == {**decode(encode(DEPARTURE)), "proofs": b"\x1d", "gone": ["n3"]}


def test_cluster_version_11_adds_a_block_with_the_states_of_the_slots():
    state = SlotState(IN_SYNC, 3, *[version_after(NOW_MS - age_ms) for age_ms in (3000, 2000, 1000)])
    block = bytes.fromhex(GOLDEN.with_name("state_block_version_11.hex").read_text())
    file = written(pack_states([(state, [7, SLOTS - 1])]))
    assert (block[0], file.count(block), file.replace(block, b"")) == (6, 1, written())
    reader = StateReader(lambda *_: True, lambda *_: None)
    reader.feed(file)
    assert (reader.finish().problem, unpack_states(reader.states)) == ("", {7: state, SLOTS - 1: state})
