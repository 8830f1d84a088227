"""What an owner says of its copies of slots, in pages, in replies to checks and scans, and in its state file.

Most slots of a node are in the same state, so each state is packed once, with its slots. msgspec reads the annotations
below, so this module is never compiled.
"""

from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import DecodeError, Meta, Struct, ValidationError
from msgspec.msgpack import Decoder, encode
from msgspec.structs import astuple

from zephyr.config import MEMBERS_MAX, SLOTS

UNTRUSTED: Final = 0
"""The copy may lack writes that its owner's place has acknowledged. Its values are only candidates."""
RESUMED: Final = 1
"""The copy is from a current state file, and has passed no check since. It counts, but never decides alone."""
IN_SYNC: Final = 2
"""The copy has passed a check, or is from the current state file of a recorded full stop."""

STATE_BYTES_MAX: Final = 90
"""Limit of the packed size of a slot that shares its state with no other."""

_Version = Annotated[bytes, Meta(min_length=16, max_length=16)]


class SlotState(Struct, frozen=True, array_like=True, gc=False, cache_hash=True):
    """The sync state and the watermarks (`zephyr.store.watermarks`) of one owner's copy of a slot."""

    sync_state: Annotated[int, Meta(ge=UNTRUSTED, le=IN_SYNC)]
    replica_count: Annotated[int, Meta(ge=0, le=MEMBERS_MAX)]
    """The number of owners among which the writes of the slot may lie (`zephyr.replication.loss.completeness`)."""
    forgotten: _Version
    verified: _Version
    closed: _Version
    since: Annotated[bytes, Meta(max_length=16)] = b""
    """When the owner's process began to take the slot's writes, if the copy has passed no check. Otherwise left out."""


_Slots = Annotated[list[Annotated[int, Meta(ge=0, lt=SLOTS)]], Meta(max_length=SLOTS)]
_DECODER: Final = Decoder(Annotated[list[tuple[SlotState, _Slots]], Meta(max_length=SLOTS)])


def pack_states(states: Iterable[tuple[SlotState, list[int]]]) -> bytes:
    """Return the bytes of some states, each with its slots; no bytes for none."""
    rows = [(state if state.since else astuple(state)[:-1], slots) for state, slots in states]
    return encode(rows) if rows else b""


def unpack_states(packed: bytes) -> dict[int, SlotState]:
    """Return the state of each slot. Raises ValidationError."""
    try:
        rows: list[tuple[SlotState, list[int]]] = _DECODER.decode(packed) if packed else []
    except (DecodeError, RecursionError) as error:
        raise ValidationError(f"states of slots: {error}") from None
    states: dict[int, SlotState] = {}
    for state, slots in rows:
        states.update(dict.fromkeys(slots, state))
    return states
