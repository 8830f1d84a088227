"""The format of the state file, which a stopping node saves for a warm restart. The runtime does the I/O.

    8 bytes   `MAGIC`
    2 bytes   the format version
    blocks    a header, the states of the slots, any number of pages, snapshots and lists of slots, and an end mark

A block is a prefix of 17 bytes and a payload. All numbers are big-endian, but the bit set in a list of slots begins
with its lowest byte. The prefix is:

    1 byte    the kind. A reader skips kinds that it does not know
    4 bytes   the length of the payload
    4 bytes   the number of entries and ghosts in it
    4 bytes   CRC-32 of the payload
    4 bytes   CRC-32 of these 13 bytes, continued from the header's payload. So no block of another file passes

The header is a `Departure` in msgpack, and a page is one of `zephyr.protocol.pages`. Flush marks are not saved: pages
have no flushed entries, and the header's ring record has the marks.

The states have the watermarks of each slot (`zephyr.protocol.slot_states`). A file from before cluster version 11 has
none, so its node counts as having forgotten any deletion from before the save.

A snapshot is the body of a large collection (`zephyr.store.large`), in blocks that follow each other. Each has the
revision, whether the body is ranked, its start in four bytes, whether it is the last, and a page of the body. Only a
head with its body is saved. A head whose snapshot is lost gets its body from another owner.

A list of slots names the slots that the pages since the last list have in full, blank ones included: the number of the
first in two bytes, and then a bit for each slot from there on. Release 0.3 wrote none.

Pages are independent. A damaged payload costs its page, and a damaged prefix the rest of the file. That is safe,
because a slot that is not loaded in full counts as forgotten (`zephyr.replication.repair.restore`).
Snapshots count towards the size of their page, so a file that lacks its end has few bodies without a head.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple
from zlib import crc32

from msgspec import DecodeError
from msgspec.msgpack import decode, encode

from zephyr.config import SLOTS
from zephyr.protocol.events import Departure
from zephyr.protocol.limits import PAGE_BYTES_MAX, PAGE_KEYS_MAX, SHARED_BYTES_MAX
from zephyr.protocol.pages import SlotPart, pack_page
from zephyr.protocol.slot_states import STATE_BYTES_MAX
from zephyr.store.large.body import Body, Snapshot
from zephyr.store.large.head import is_head, revision_of
from zephyr.store.pages import slot_parts
from zephyr.store.store import Store

MAGIC: Final = b"ZEPHYRST"
FORMAT_VERSION: Final = 1
GHOST_ROW_BYTES: Final = 24
SLOTS_AT_ONCE: Final = 512
"""Limit of slots that the writer examines for one piece."""
PAGES_WANTED: Final = 64
SMALL_PAGE_BYTES: Final = 16 << 10
"""A small store is saved in about this many pages of at least this size, so that damage costs only a part of it."""
ENTRY_BYTES_MIN: Final = 256
"""Size for which a small entry counts in such a page."""

_START: Final = MAGIC + FORMAT_VERSION.to_bytes(2)
_PREFIX: Final = struct.Struct(">BIII")
_PREFIX_BYTES: Final = _PREFIX.size + 4
_HEADER: Final = 1
_PAGE: Final = 2
_END: Final = 3
_SNAPSHOT: Final = 4
_SLOTS: Final = 5
_STATES: Final = 6
_SLOTS_BYTES_MAX: Final = 2 + SLOTS // 8
_TRUNCATED: Final = "the file is truncated"
_SNAPSHOT_PREFIX: Final = struct.Struct(">16s?I?")


class StateWriter:
    """Turns some slots of a store into the bytes of a file."""

    def __init__(
        self,
        departure: Departure,
        store: Store,
        is_saved: Callable[[int], bool],
        slots: Iterable[int],
        more: Callable[[int], Iterable[SlotPart]] = lambda _slot: (),
        *,
        states: bytes = b"",
    ) -> None:
        """The file has each of the ascending `slots` in full if it `is_saved`, and in any case what `more` returns."""
        self.entries = 0
        """Number of values and tombstones in the pieces so far."""
        self._written_bytes = 0
        self._page_ends = [(0, 0)]
        """For each page: the size of the file up to its end, and `entries` there."""
        self._departure = departure
        self._store = store
        self._is_saved = is_saved
        self._slots = slots
        self._more = more
        self._states = states
        self._seed = 0
        self._parts: list[SlotPart] = []
        """The page that is being filled."""
        self._count = self._size_bytes = 0
        self._unlisted: list[int] = []
        """The slots that were saved in full since the last list."""
        page_bytes = max(SMALL_PAGE_BYTES, store.bytes_used // PAGES_WANTED)
        self._bytes_max = min(PAGE_BYTES_MAX, page_bytes)
        self._count_max = min(PAGE_KEYS_MAX, page_bytes // ENTRY_BYTES_MIN)

    def pieces(self) -> Iterator[bytes]:
        """Yield the file. Each piece takes a few ms at most, and may be empty."""
        for piece in self._pieces():
            self._written_bytes += len(piece)
            if self.entries > self._page_ends[-1][1]:
                self._page_ends.append((self._written_bytes, self.entries))
            yield piece

    def entries_within(self, size_bytes: int) -> int:
        """Return how many values and tombstones a file has that ends after so many bytes."""
        return max([entries for end, entries in self._page_ends if end <= size_bytes])

    def _pieces(self) -> Iterator[bytes]:
        header, store = encode(self._departure), self._store
        yield _START + self._block(_HEADER, header, 0)
        self._seed = crc32(header)
        yield self._block(_STATES, self._states, 0) if self._states else b""
        for number, slot in enumerate(self._slots):
            if number % SLOTS_AT_ONCE == 0:
                yield b""
            is_saved = self._is_saved(slot)
            if is_saved and not store.is_blank(slot):
                for part in slot_parts(store, slot):
                    yield from self._add(part)
            for other in self._more(slot):
                yield from self._add(other)
            if is_saved:
                self._unlisted.append(slot)
        yield self._page() + self._list() + self._block(_END, b"", 0)

    def _add(self, part: SlotPart) -> Iterator[bytes]:
        """Add a part to the page. Each head is a part of its own, which follows its body."""
        bodies = self._store.bodies
        if not bodies.holdings and not bodies.staged:
            return self._add_to_page(part, b"", None)
        return self._add_with_bodies(self._with_bodies(part))

    def _add_with_bodies(self, part: SlotPart) -> Iterator[bytes]:
        heads = [(at, key, record) for at, (key, record) in enumerate(part.entries.items()) if is_head(record)]
        found = [self._store.bodies.find(key, revision_of(head)) for _, key, head in heads]
        yield from self._add_to_page(part.only(part.entries.keys() - {key for _, key, _ in heads}), b"", None)
        for (at, key, head), body in zip(heads, found, strict=True):
            alone = SlotPart(part.slot, {key: head}, part.used_ms[at : at + 1])
            yield from self._add_to_page(alone, revision_of(head), body)

    def _add_to_page(self, part: SlotPart, revision: bytes, body: Body | None) -> Iterator[bytes]:
        count = entry_count(part)
        size_bytes = _size_bytes(part) + (0 if body is None else body.entries.size_bytes)
        if not count:
            yield b""
            return
        if self._parts and (self._count + count > self._count_max or self._size_bytes + size_bytes > self._bytes_max):
            is_between_slots = self._parts[-1].slot != part.slot
            yield self._page() + (self._list() if is_between_slots else b"")
        start = 0
        while body is not None:
            leaves, following = body.page(start)
            yield self._block(
                _SNAPSHOT, _SNAPSHOT_PREFIX.pack(revision, body.is_ranked, start, not following) + leaves, 0
            )
            body, start = body if following else None, following
        self._parts.append(part)
        self._count += count
        self._size_bytes += size_bytes

    def _with_bodies(self, part: SlotPart) -> SlotPart:
        """Replace each head that lacks its body by the last one that has had it, or leave it out.

        This node has not acknowledged such a head. Saved, it would outdate the copies in the files of other owners.
        """
        store, bodies = self._store, self._store.bodies
        lacking = [key for key in part.entries if key in bodies.lacking]
        for key in [key for key in lacking if store.stored(part.slot, key) == part.entries[key]]:
            head = bodies.lacking[key].last_head
            if head and bodies.find(key, revision_of(head)) is not None and store.after_flushes(key, head) == head:
                part.entries[key] = head
            else:
                part = part.only(part.entries.keys() - {key})
        return part

    def _page(self) -> bytes:
        """End the page, if one is begun."""
        parts, count = self._parts, self._count
        self._parts, self._count, self._size_bytes = [], 0, 0
        self.entries += sum([len(part.entries) for part in parts])
        return self._block(_PAGE, pack_page(parts), count) if parts else b""

    def _list(self) -> bytes:
        """Return a list of slots. Even an empty one matters, because a lost page invalidates only the next list."""
        slots, self._unlisted = self._unlisted, []
        first, bits = slots[0] if slots else 0, 0
        for slot in slots:
            bits |= 1 << slot - first
        return self._block(_SLOTS, first.to_bytes(2) + bits.to_bytes((bits.bit_length() + 7) // 8, "little"), 0)

    def _block(self, kind: int, payload: bytes, count: int) -> bytes:
        prefix = _PREFIX.pack(kind, len(payload), count, crc32(payload))
        return prefix + crc32(prefix, self._seed).to_bytes(4) + payload


def entry_count(part: SlotPart) -> int:
    """Return the number of entries and ghosts in a part."""
    return len(part.entries) + len(part.ghosts) // GHOST_ROW_BYTES


def _size_bytes(part: SlotPart) -> int:
    return sum(map(len, part.entries)) + sum(map(len, part.entries.values())) + len(part.ghosts)


class Loaded(NamedTuple):
    """The result of reading a state file."""

    departure: Departure | None
    """None if nothing of the file can be used."""
    entries: int
    """Number of values, tombstones and ghosts in the pages that were kept."""
    size_bytes: int
    problem: str
    """What was lost and why, for people. Empty if the whole file was loaded."""


class StateReader:
    """Finds the pages in the bytes of a file, and passes them on still packed. No input makes it raise."""

    def __init__(
        self,
        has_room: Callable[[int, int], bool],
        keep: Callable[[bytes, int], None],
        on_header: Callable[[Departure], None] = lambda _departure: None,
        keep_body: Callable[[bytes, Body], None] = lambda _revision, _body: None,
        count_trimmed: Callable[[], int] = lambda: 0,
    ) -> None:
        """`has_room` gets the size of a page in bytes, and `keep` the page. Both also get its number of entries.

        `count_trimmed` returns how many entries of the kept pages were dropped since, to make room for later ones.
        """
        self.is_over = False
        """Whether further bytes would be ignored."""
        self.whole_slots: set[int] = set()
        """The slots that were loaded in full."""
        self.states = b""
        self._has_gap = False
        """Whether a page was lost since the last list of slots."""
        self._has_room = has_room
        self._keep = keep
        self._on_header = on_header
        self._keep_body = keep_body
        self._count_trimmed = count_trimmed
        self._snapshot: Snapshot | None = None
        self._snapshot_bytes = 0
        self._buffer = bytearray()
        self._wanted = len(_START)
        self._take: Callable[[bytes], None] = self._take_start
        """Gets the next `_wanted` bytes."""
        self._skipped = 0
        """Number of bytes to pass over before them."""
        self._kind = self._count = self._checksum = self._seed = 0
        self.departure: Departure | None = None
        self._entries = self._size_bytes = self._damaged = self._left_out = 0
        self._end_problem = _TRUNCATED
        self._other_losses: dict[str, None] = {}
        """Descriptions of the losses that cannot be counted in entries."""

    def feed(self, data: bytes) -> None:
        """Read the next bytes. The reader buffers one block at most."""
        at = 0
        while not self.is_over:
            passed = min(self._skipped, len(data) - at)
            self._skipped -= passed
            at += passed
            piece = data[at : at + self._wanted - len(self._buffer)]
            at += len(piece)
            if self._skipped or len(self._buffer) + len(piece) < self._wanted:
                self._buffer += piece
                return
            if self._buffer:
                piece, self._buffer = b"".join([self._buffer, piece]), bytearray()
            self._take(piece)

    def finish(self) -> Loaded:
        """Stop reading, and report what was loaded and lost."""
        self.is_over, self._buffer = True, bytearray()
        problems = [self._end_problem] if self._end_problem else []
        if self._damaged:
            problems.append(f"{self._damaged} entries are in damaged pages")
        trimmed = self._count_trimmed()
        if self._left_out or trimmed:
            problems.append(f"{self._left_out + trimmed} entries do not fit into --memory")
        problems += self._other_losses
        return Loaded(self.departure, self._entries - trimmed, self._size_bytes, "; ".join(problems))

    def take_whole_slots(self) -> set[int]:
        """Return the slots that the file has in full, and forget them."""
        slots, self.whole_slots = self.whole_slots, set()
        return slots

    def _end(self, problem: str) -> None:
        self.is_over, self._end_problem = True, problem

    def _take_start(self, start: bytes) -> None:
        if not start.startswith(MAGIC):
            self._end("it is not a state file")
        elif start != _START:
            self._end(f"the file has format {int.from_bytes(start[len(MAGIC) :])}, which this release does not know")
        self._wanted, self._take = _PREFIX_BYTES, self._take_prefix

    def _take_prefix(self, prefix: bytes) -> None:
        self._kind, length, self._count, self._checksum = _PREFIX.unpack_from(prefix)
        is_header = self.departure is None
        is_valid = crc32(prefix[: _PREFIX.size], self._seed) == int.from_bytes(prefix[_PREFIX.size :])
        if not any(prefix):  # The space that a killed save had reserved.
            self._end(_TRUNCATED)
        elif not is_valid or is_header != (self._kind == _HEADER) or (is_header and length > SHARED_BYTES_MAX):
            self._end("the header is damaged" if is_header else "the rest of the file is damaged")
        elif self._kind == _END:
            self._end("")
        elif is_header or self._wants(length):
            self._wanted, self._take = length, self._take_payload
        else:
            self._snapshot, self._snapshot_bytes, self._skipped = None, 0, length
            self._left_out += self._count if self._kind == _PAGE else 0
            self._has_gap = self._has_gap or self._kind == _PAGE
            if self._kind == _SNAPSHOT:
                self._other_losses["large collections do not fit into --memory"] = None

    def _wants(self, length: int) -> bool:
        if self._kind == _SLOTS:
            return length <= _SLOTS_BYTES_MAX
        if self._kind == _STATES:
            return length <= SLOTS * STATE_BYTES_MAX
        return self._kind in (_PAGE, _SNAPSHOT) and self._has_room(length + self._snapshot_bytes, self._count)

    def _take_payload(self, payload: bytes) -> None:
        self._wanted, self._take = _PREFIX_BYTES, self._take_prefix
        is_valid = crc32(payload) == self._checksum
        if self._kind == _HEADER:
            self.departure, self._seed = _read_header(payload) if is_valid else None, self._checksum
            if self.departure is None:
                self._end("the header is damaged")
            else:
                self._on_header(self.departure)
        elif self._kind == _SNAPSHOT:
            self._take_snapshot(payload if is_valid else b"")
        elif self._kind == _SLOTS:
            self._take_slots(payload if is_valid else b"")
        elif self._kind == _STATES:
            self.states = payload if is_valid else b""
        elif is_valid:
            self._keep(payload, self._count)
            self._entries += self._count
            self._size_bytes += len(payload)
        else:
            self._damaged += self._count
            self._has_gap = True

    def _take_slots(self, block: bytes) -> None:
        if not block:
            self._other_losses["a list of slots is damaged"] = None
        elif not self._has_gap:
            first, bits = int.from_bytes(block[:2]), block[2:]
            slots = range(first, min(first + 8 * len(bits), SLOTS))
            self.whole_slots.update([slot for slot in slots if bits[slot - first >> 3] >> (slot - first & 7) & 1])
        self._has_gap = False

    def _take_snapshot(self, block: bytes) -> None:
        """Add a block to its snapshot. After a block that is damaged or left out, the rest of it is ignored."""
        snapshot, self._snapshot = self._snapshot, None
        size_bytes, self._snapshot_bytes = self._snapshot_bytes, 0
        if len(block) < _SNAPSHOT_PREFIX.size:
            self._other_losses["large collections are damaged"] = None
            return
        revision, is_ranked, start, is_last = _SNAPSHOT_PREFIX.unpack_from(block)
        if not start:
            snapshot, size_bytes = Snapshot(revision, is_ranked=is_ranked), 0
        if snapshot is None or (snapshot.revision, snapshot.start) != (revision, start):
            return
        if not snapshot.takes(block[_SNAPSHOT_PREFIX.size :], 0):
            return
        if is_last:
            self._keep_body(revision, snapshot.body())
            self._size_bytes += size_bytes + len(block)
        else:
            self._snapshot, self._snapshot_bytes = snapshot, size_bytes + len(block)


def _read_header(body: bytes) -> Departure | None:
    try:
        return decode(body, type=Departure)
    except DecodeError, ValueError, RecursionError:
        return None
