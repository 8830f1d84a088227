"""Delta encoding for accepts: describes a round's new record by its difference from the record that the round has read.

It compares bytes, so it serves every type of value. A difference is a msgpack array of three fields:

    base       the version of the old record
    checksum   128 bits of mmh3 over the new record
    parts      what the new record consists of. Each is new bytes, or the start and the end of bytes of the old record.
               Those ranges ascend, so the result is never longer than the old record and the difference together
"""

from typing import Annotated, Final, TypeAlias

import mmh3
from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder, encode

from zephyr.store.record import VERSION_BYTES

RECORD_BYTES_MIN: Final = 2048
"""A shorter record is cheaper to send than to compare."""
ANCHOR_BYTES: Final = 48
SEARCHES_MAX: Final = 16
SHIFT_BYTES_MAX: Final = 64 << 10
"""Between two changes, a search for `ANCHOR_BYTES` finds the unchanged bytes, this far in each direction."""
STEP_BYTES_MAX: Final = 64 << 10
STEP_BYTES_MIN: Final = 16
PARTS_MAX: Final = 3 * (2 * SEARCHES_MAX + 1)

_Part: TypeAlias = bytes | tuple[int, int]
_DIFFERENCE: Final = Decoder(tuple[bytes, bytes, Annotated[list[bytes | tuple[int, int]], Meta(max_length=PARTS_MAX)]])


class _Comparison:
    """Collects the parts of a new record, from its start to its end."""

    def __init__(self, old: bytes, new: bytes) -> None:
        self.parts: list[_Part] = []
        self.new_bytes = 0
        self._old = memoryview(old)
        self._new = new
        self._searches = 0

    def describe(self, old_start: int, old_end: int, start: int, end: int) -> None:
        """Add the parts for a range of the new record, which has replaced a range of the old one."""
        most = min(old_end - old_start, end - start)
        head = self._equal_bytes(old_start, start, most, is_backwards=False)
        tail = self._equal_bytes(old_end, end, most - head, is_backwards=True)
        if head:
            self.parts.append((old_start, old_start + head))
        self._describe_middle(old_start + head, old_end - tail, start + head, end - tail)
        if tail:
            self.parts.append((old_end - tail, old_end))

    def _describe_middle(self, old_start: int, old_end: int, start: int, end: int) -> None:
        """Split both ranges where they have the same bytes. Without such a place, all bytes are new."""
        for quarters in (2, 1, 3):
            if min(old_end - old_start, end - start) < 4 * ANCHOR_BYTES or self._searches == SEARCHES_MAX:
                break
            self._searches += 1
            old_at = old_start + (old_end - old_start) * quarters // 4
            at = self._nearest(old_at, min(start + old_at - old_start, end), start, end)
            if at >= 0:
                self.describe(old_start, old_at, start, at)
                self.describe(old_at, old_end, at, end)
                return
        if end > start:
            self.parts.append(self._new[start:end])
            self.new_bytes += end - start

    def _nearest(self, old_at: int, near: int, start: int, end: int) -> int:
        """Return where the new record has some bytes of the old one, or -1. They may be in many places."""
        anchor = self._old[old_at : old_at + ANCHOR_BYTES]
        at = self._new.find(anchor, near, min(end, near + SHIFT_BYTES_MAX))
        if at >= 0:
            return at
        return self._new.rfind(anchor, max(start, near - SHIFT_BYTES_MAX), min(end, near + ANCHOR_BYTES))

    def _equal_bytes(self, old_at: int, at: int, most: int, *, is_backwards: bool) -> int:
        """Return for how many bytes the records are equal from these positions on. It may miss the last few."""
        count, step = 0, min(most, STEP_BYTES_MAX)
        while step >= STEP_BYTES_MIN:
            offset = -count - step if is_backwards else count
            if self._new.startswith(self._old[old_at + offset : old_at + offset + step], at + offset):
                count += step
                step = min(step, most - count)
            else:
                step //= 4
        return count


def difference_of(old: bytes, new: bytes) -> bytes:
    """Return the difference between two records, or empty bytes unless it saves at least half of the new one."""
    if len(old) < RECORD_BYTES_MIN or len(new) < RECORD_BYTES_MIN:
        return b""
    comparison = _Comparison(old, new)
    comparison.describe(0, len(old), 0, len(new))
    if 2 * comparison.new_bytes > len(new):
        return b""
    return encode((old[:VERSION_BYTES], mmh3.hash_bytes(new), comparison.parts))


def patched(old: bytes, difference: bytes) -> bytes:
    """Return the record that a difference describes. Empty unless `old` is its base, and the checksum matches."""
    try:
        base, checksum, parts = _DIFFERENCE.decode(difference)
    except DecodeError:
        return b""
    if old[:VERSION_BYTES] != base:
        return b""
    view, used = memoryview(old), 0
    pieces: list[bytes | memoryview] = []
    for part in parts:
        if isinstance(part, bytes):
            pieces.append(part)
        elif used <= part[0] < part[1]:
            used = part[1]
            pieces.append(view[part[0] : used])
        else:
            return b""
    record = b"".join(pieces)
    return record if mmh3.hash_bytes(record) == checksum else b""
