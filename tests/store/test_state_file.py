"""A state file gives back what was saved. Damage and lack of memory cost entries, and never change one."""

import struct
from zlib import crc32

import pytest

from tests.support.store.state_pieces import CLOCK, DEPARTURE, NOW_MS, filled, pieces_of
from zephyr.config import SLOTS
from zephyr.protocol.events import Departure
from zephyr.protocol.keys import DatabaseKey
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from zephyr.protocol.model import FlushMark
from zephyr.protocol.pages import unpack_page
from zephyr.ring.slots import key_slot
from zephyr.store.state_file import ENTRY_BYTES_MIN, MAGIC, SMALL_PAGE_BYTES, StateReader

SMALL_PAGE_KEYS = SMALL_PAGE_BYTES // ENTRY_BYTES_MIN
HEAD_BYTES = 17


def page_bytes(piece):
    return int.from_bytes(piece[1:5])


def read(file, piece_bytes=1 << 20, room_bytes=1 << 30):
    pages = []
    reader = StateReader(
        lambda size_bytes, _count: sum(map(len, pages)) + size_bytes <= room_bytes, lambda page, _: pages.append(page)
    )
    for at in range(0, len(file), piece_bytes):
        reader.feed(file[at : at + piece_bytes])
    found = {key: record for page in pages for part in unpack_page(page) for key, record in part.entries.items()}
    return reader.finish(), found


@pytest.fixture(scope="module")
def three_pages():
    store, records = filled({b"key-%d" % number: b"v" for number in range(2 * SMALL_PAGE_KEYS + 1)})
    header, *pages, last = pieces_of(store)
    assert len(pages) == 2
    return header, [*pages, last[:-HEAD_BYTES]], last[-HEAD_BYTES:], records


@pytest.mark.parametrize("piece_bytes", [1, 17, 1 << 20])
def test_values_and_tombstones_of_all_databases_come_back_from_pieces_of_any_size(piece_bytes):
    store, records = filled({b"a": b"1", b"gone": None, DatabaseKey(3, b"a"): b"2"})
    loaded, found = read(b"".join(pieces_of(store)), piece_bytes)
    assert (loaded.departure, loaded.entries, loaded.problem, found) == (DEPARTURE, 3, "", records)


def test_pieces_are_bounded_also_in_one_hash_tag_and_with_large_values():
    values = {b"{tag}%d" % number: b"v" for number in range(3000)}
    store, records = filled(values | {b"large-%d" % number: bytes(150_000) for number in range(8)})
    pieces = pieces_of(store)
    assert max(map(len, pieces)) < PAGE_BYTES_MAX + 16 * PAGE_KEYS_MAX
    assert read(b"".join(pieces))[1] == records


def test_flushed_entries_are_not_saved():
    store, records = filled({b"a/1": b"1", b"b/1": b"2"})
    store.flush((FlushMark(b"a/", CLOCK.stamp(NOW_MS), NOW_MS + 60_000),))
    assert read(b"".join(pieces_of(store)))[1] == {b"b/1": records[b"b/1"]}


def test_each_cut_and_each_changed_byte_is_noticed_and_changes_no_entry():
    store, records = filled({b"a": b"1", b"gone": None})
    file = b"".join(pieces_of(store))
    for at in range(len(file)):
        for spoiled in file[:at], file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]:
            loaded, found = read(spoiled)
            assert loaded.problem
            assert found in ({}, records)
            assert loaded.departure in (None, DEPARTURE)


def test_a_damaged_page_costs_only_its_own_entries(three_pages):
    header, (first, second, third), end, records = three_pages
    loaded, found = read(header + first + second[:30] + b"?" + second[31:] + third + end)
    assert loaded.problem == f"{len(records) - len(found)} entries are in damaged pages"
    assert found == read(header + first + third + end)[1]
    assert len(found) > SMALL_PAGE_KEYS // 2


def test_a_torn_file_keeps_its_whole_pages(three_pages):
    header, (first, second, _), end, _ = three_pages
    loaded, found = read(header + first + second[:100])
    assert (loaded.problem, found) == ("the file is truncated", read(header + first + end)[1])


def test_pages_without_room_are_passed_over(three_pages):
    header, pages, end, records = three_pages
    loaded, found = read(b"".join([header, *pages, end]), 1000, room_bytes=page_bytes(pages[0]) + page_bytes(pages[2]))
    assert loaded.problem == f"{len(records) - len(found)} entries do not fit into --memory"
    assert found == read(header + pages[0] + pages[2] + end)[1]


def test_a_page_of_another_file_is_refused(three_pages):
    _, pages, _, _ = three_pages
    header, end = pieces_of(filled({})[0], Departure("n1", "07ca176317c314fe", "later", b"{}", NOW_MS))
    loaded, found = read(header + pages[0] + end)
    assert (loaded.problem, found) == ("the rest of the file is damaged", {})


def test_a_block_of_a_later_release_is_skipped(three_pages):
    header, pages, end, records = three_pages
    head = struct.pack(">BIII", 200, 5, 1, crc32(b"later"))
    block = head + crc32(head, crc32(header[len(MAGIC) + 2 + 17 :])).to_bytes(4) + b"later"
    loaded, found = read(b"".join([header, block, *pages, end]))
    assert (loaded.problem, found) == ("", records)


@pytest.mark.parametrize(
    ("start", "problem"),
    [(b"REDIS0011\xfa", "it is not a state file"), (MAGIC + b"\0\2", "the file has format 2, which this release")],
)
def test_other_files_are_named(start, problem):
    loaded, _ = read(start + bytes(100))
    assert loaded.departure is None
    assert loaded.problem.startswith(problem)


def test_a_slot_counts_as_whole_only_if_all_its_entries_were_read():
    store, records = filled({key: b"v" for number in range(150) for key in (b"%d" % number, b"{tag}%d" % number)} | {
        b"{tag}large-%d" % number: bytes(150_000) for number in range(6)
    })  # fmt: skip
    pieces = pieces_of(store)
    spoiled = [[*pieces[:at], piece[:30] + b"?" + piece[31:], *pieces[at + 1 :]] for at, piece in enumerate(pieces)]
    counts = []
    for file in [pieces, *spoiled, *[pieces[:at] for at in range(len(pieces))]]:
        pages = []
        reader = StateReader(lambda *_: True, lambda page, _count: pages.append(page))  # noqa: B023
        reader.feed(b"".join(file))
        found = {key for page in pages for part in unpack_page(page) for key in part.entries}
        assert reader.whole_slots.isdisjoint(map(key_slot, records.keys() - found))
        counts.append(len(reader.whole_slots))
    assert counts[0] == SLOTS
    assert min(counts[2 : len(pieces) + 1]) > SLOTS // 3
