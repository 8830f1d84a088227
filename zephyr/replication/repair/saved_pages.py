"""Holds the pages of a state file until they are stored, and accounts for their memory.

The pages stay packed and outside the store until the node knows that the file is of its cluster.

The file of a full store needs more than the store has, because it contains the ghosts. It may therefore exceed the
store's limit, and take the room that the memory formula leaves for the gaps of the heap, which a new process does not
have yet. A file that is still too large is *trimmed* (`zephyr.replication.repair.saved_cutoff`).
"""

from typing import Final

from msgspec import ValidationError

from zephyr.protocol.limits import PAGE_KEYS_MAX
from zephyr.protocol.model import Version
from zephyr.protocol.pages import GHOST, SlotPart, pack_page, unpack_page
from zephyr.replication.repair.saved_cutoff import Cutoff
from zephyr.ring.slots import key_slot
from zephyr.store.large.body import Body
from zephyr.store.large.head import is_head, revision_of
from zephyr.store.pages import check_parts
from zephyr.store.record import VERSION_BYTES
from zephyr.store.state_file import entry_count
from zephyr.store.store import VALUE_SHARE_MAX, Store

PACKED_SHARE_MAX: Final = 31 / 32
"""Share of the store that the pages may take with all else that cannot be evicted."""
SPARE_SHARE: Final = 1 / 32
"""Trimming frees this share of the store more than a block needs, because a page that is dropped later goes whole."""
STORED_ENTRY_BYTES_MIN: Final = 128
"""No store has more than one entry or ghost for this many of its bytes. Packed, more small entries would fit, but they
would leave no memory for the first pages that are stored."""
SAMPLED_PAGES_MAX: Final = 32
"""Number of pages from which a new cutoff is estimated."""
_EMPTY_PAGE: Final = pack_page([])


class SavedPage:
    """A page of the file, or what is left of one."""

    def __init__(self, packed: bytes) -> None:
        self.packed = packed

    def parts(self) -> list[SlotPart]:
        """Return the parts; none if the page is malformed although its checksum fits."""
        try:
            parts = unpack_page(self.packed)
            check_parts(parts, key_slot)
        except ValidationError:
            return []
        return parts if sum([len(part.entries) for part in parts]) <= PAGE_KEYS_MAX else []


class SavedPages:
    """Holds the pages and bodies of a state file, within the store's memory limit."""

    def __init__(self, store: Store) -> None:
        self.due: list[SavedPage] = []
        """The last one is stored first, so that the allocator can return its memory."""
        self._store = store
        self._memory = store.memory
        self._bodies: dict[bytes, int] = {}
        """Revision -> memory of the bodies that wait for their heads."""
        self._headless: list[bytes] = []
        """The revisions of the bodies whose page has yet to be read."""
        self._loaded_count = 0
        self.left_out = 0
        """Number of the entries and ghosts that trimming has dropped."""
        self._newest_left_out: dict[int, Version] = {}
        self._cutoff: Cutoff | None = None
        self._untrimmed: list[SavedPage] = []
        """The pages that were loaded before the cutoff last rose."""

    # --- loading --------------------------------------------------------------------------------------

    def make_room(self, size_bytes: int, count: int) -> bool:
        """Return whether a block fits into memory, after trimming the earlier pages as far as it needs.

        As a last resort, a page, which has a `count`, displaces the bodies of its heads.
        """
        limit_bytes = self._memory.limit_bytes
        if not self._may_hold(size_bytes, count) and size_bytes <= limit_bytes * VALUE_SHARE_MAX:
            wanted_bytes = size_bytes + int(limit_bytes * SPARE_SHARE)
            while not self._may_hold(wanted_bytes, count) and (self._untrimmed or self._raise_cutoff()):
                self._trim(self._untrimmed.pop())
        while count and self._headless and not self.fits(size_bytes):
            state = self._headless.pop()
            self._memory.count_restored(-self._bodies.pop(state))
            self._store.bodies.withdraw_saved(state)
        return self.fits(size_bytes)

    def _may_hold(self, size_bytes: int, count: int) -> bool:
        count_max = self._memory.limit_bytes // STORED_ENTRY_BYTES_MIN
        return self._loaded_count - self.left_out + count <= count_max and self.fits(size_bytes)

    def fits(self, size_bytes: int) -> bool:
        """Return whether this many more bytes fit into memory."""
        store, memory = self._store, self._memory
        fixed_bytes = memory.restored_bytes - memory.file_excess_bytes + store.tombstone_bytes + store.hint_bytes
        return fixed_bytes + size_bytes <= memory.limit_bytes * PACKED_SHARE_MAX

    def keep(self, packed: bytes, count: int) -> None:
        """Hold a page of the file."""
        page = SavedPage(packed)
        self.due.append(page)
        self._loaded_count += count
        self._headless.clear()
        self._memory.count_restored(len(packed))
        self._trim(page)

    def _raise_cutoff(self) -> bool:
        """Choose more entries to leave out, and return whether there were any."""
        pages = [page for page in self.due if page.packed != _EMPTY_PAGE]
        sample = pages[:: len(pages) // SAMPLED_PAGES_MAX + 1]
        self._cutoff = cutoff = self._cutoff or Cutoff(self._store.values.protection)
        if cutoff.rise([part for page in sample for part in page.parts()]):
            self._untrimmed = pages
        return len(self._untrimmed) > 0

    def _trim(self, page: SavedPage) -> None:
        """Drop a page's entries and ghosts up to the cutoff, with their bodies."""
        if self._cutoff is None:
            return
        parts = page.parts()
        kept = self._cutoff.above_cutoff(parts)
        count = sum(map(entry_count, parts)) - sum(map(entry_count, kept))
        if count:
            for state in self.release_bodies(parts, kept):
                self._store.bodies.withdraw_saved(state)
            size_bytes, page.packed = len(page.packed), pack_page(kept)
            self._memory.count_restored(len(page.packed) - size_bytes)
            self.left_out += count
            for slot, version in _versions(parts) - _versions(kept):
                self._newest_left_out[slot] = max(version, self._newest_left_out.get(slot, b""))

    def keep_body(self, state: bytes, body: Body) -> None:
        """Hold the body of a large collection. Only a head can make it a key's value."""
        if state not in self._bodies:
            self._bodies[state] = body.entries.size_bytes
            self._store.bodies.stage_saved(state, body)
            self._headless.append(state)
            self._memory.count_restored(body.entries.size_bytes)

    # --- storing --------------------------------------------------------------------------------------

    def end_loading(self) -> None:
        """Let go of the pages that were listed for trimming."""
        self._untrimmed = []

    def take_left_out(self) -> dict[int, Version]:
        """Return for each slot the highest version that trimming has dropped, and forget them."""
        newest, self._newest_left_out = self._newest_left_out, {}
        return newest

    def take_next(self) -> list[SlotPart]:
        """Let go of the next page, and return its parts."""
        page = self.due.pop()
        self._memory.count_restored(-len(page.packed))
        return page.parts()

    def release_bodies(self, parts: list[SlotPart], kept: list[SlotPart]) -> list[bytes]:
        """Stop counting the bodies of a page, whose heads need the memory. Return their revisions for `withdraw`."""
        if not self._bodies:
            return []
        staying = set(_revisions(kept))
        states = [state for state in _revisions(parts) if state not in staying]
        self._memory.count_restored(-sum([self._bodies.pop(state, 0) for state in states]))
        return states

    def withdraw(self, states: list[bytes]) -> None:
        """Give up bodies, unless the store has taken their heads."""
        bodies = self._store.bodies
        for state in states:
            if (body := bodies.withdraw_saved(state)) is not None:
                bodies.unfreed.add(body.entries, body.entries.size_bytes)

    def drop_all(self) -> None:
        """Drop all that is left of the file."""
        self.end_loading()
        self.withdraw(list(self._bodies))
        self._bodies.clear()
        self.due, self._newest_left_out = [], {}
        self._memory.count_restored(-self._memory.restored_bytes)


def _versions(parts: list[SlotPart]) -> set[tuple[int, Version]]:
    """Return the slot and the version of each entry and ghost."""
    found = {(part.slot, record[:VERSION_BYTES]) for part in parts for record in part.entries.values()}
    return found | {(part.slot, version) for part in parts for _, version in GHOST.iter_unpack(part.ghosts)}


def _revisions(parts: list[SlotPart]) -> list[bytes]:
    return [revision_of(record) for part in parts for record in part.entries.values() if is_head(record)]
