"""Compression of string values with Zstandard (RFC 8878). It is behind the accessors of records and entries.

A value is compressed once, where its record is made, and all copies have those bytes. So nodes need not agree on a
release of the library, or on `--compression`. A frame states the length of its content, and ends with a checksum of it.
"""

from __future__ import annotations

from typing import Any, Final

import zstandard

VALUE_BYTES_MIN: Final = 512
"""A shorter value would save less than its entry's overhead, for most of the time that a longer one takes."""
VALUE_BYTES_MAX: Final = 1 << 20
"""A longer value would hold up the event loop for more than a few ms. This also bounds what any frame expands to."""
SAVED_PARTS_MIN: Final = 4
"""A frame must be shorter than its value by this part, because each read pays for it. Random base64 just is not."""
COMPRESS_WORK: Final = 8
EXPAND_WORK: Final = 3
"""For each byte of a value, in the unit of `zephyr.resources.slices`."""
FRAME_HEADER_BYTES_MAX: Final = 18
_LEVEL: Final = 1
_ALL_BYTES: Final = bytes(range(256))
_SAMPLE_BYTES: Final = 64
_RANDOM_DISTINCT_MIN: Final = 50
"""A sample of random bytes has 57 different ones on average, one of base64 has 41, and one of text fewer."""


class DamagedValueError(ValueError):
    """A frame does not expand to the value that its record describes."""

    def __init__(self) -> None:
        super().__init__("the stored value is damaged; write or delete the key")


class _Contexts:
    """Making them takes longer than a small value does."""

    def __init__(self) -> None:
        self.compress: Any = zstandard.ZstdCompressor(level=_LEVEL, write_checksum=True).compress
        self.expand: Any = zstandard.ZstdDecompressor().decompress


_idle: Final[list[_Contexts]] = []
"""They keep nothing from one value to the next. But nodes in several threads must not use the same ones at once."""


def _borrow() -> _Contexts:
    try:
        return _idle.pop()
    except IndexError:
        return _Contexts()


def compress(value: bytes) -> bytes | None:
    """Return the frame of a value, or None if it should stay as it is."""
    size_bytes = len(value)
    if not VALUE_BYTES_MIN <= size_bytes <= VALUE_BYTES_MAX or _looks_random(value):
        return None
    contexts = _borrow()
    frame: bytes = contexts.compress(value)
    _idle.append(contexts)
    return frame if len(frame) <= size_bytes - size_bytes // SAVED_PARTS_MIN else None


def _looks_random(value: bytes) -> bool:
    """Recognise images, ciphertext and what a client has compressed, for far less than an attempt would cost."""
    return 256 - len(_ALL_BYTES.translate(None, value[:: len(value) // _SAMPLE_BYTES])) >= _RANDOM_DISTINCT_MIN


def states_size(frame: bytes, size_bytes: int) -> bool:
    """Return whether the header of a frame states this length, and that is allowed."""
    try:
        return 0 < size_bytes <= VALUE_BYTES_MAX and bool(zstandard.frame_content_size(frame) == size_bytes)
    except zstandard.ZstdError:
        return False


def expand(frame: bytes, size_bytes: int) -> bytes:
    """Return the value in a frame. It takes no more memory than `size_bytes`. Raises `DamagedValueError`."""
    if not states_size(frame, size_bytes):
        raise DamagedValueError
    contexts = _borrow()
    try:
        value: bytes = contexts.expand(frame, allow_extra_data=False)
    except zstandard.ZstdError:
        raise DamagedValueError from None  # The contexts are left in the middle of a frame.
    _idle.append(contexts)
    return value
