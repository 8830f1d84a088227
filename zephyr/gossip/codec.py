"""Gossip messages as bytes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice
from typing import Any, TypeAlias

import msgpack

from zephyr.errors import WireError
from zephyr.protocol.gossip import (
    Ack,
    Alive,
    Dead,
    Exit,
    GossipMessage,
    GossipState,
    Left,
    Nack,
    Ping,
    PingRequest,
    Suspect,
    Sync,
    SyncEntry,
)
from zephyr.protocol.member import MEMBER_CHARACTERS_MAX, MEMBER_STATES, checked_member, is_id
from zephyr.protocol.model import RING_VERSION_BYTES, Member, NodeId

METADATA_BYTES_MAX = 512
"""Limit of an encoded member. Two of them still fit into one packet."""
_MEMBER_OVERHEAD_BYTES = 37
"""Size of a member without the characters of its names: headers and numbers."""
assert MEMBER_CHARACTERS_MAX + _MEMBER_OVERHEAD_BYTES <= METADATA_BYTES_MAX
SYNC_ENTRIES_MAX = 2048
"""Ten times the largest ring, because members that died or left are remembered, too."""
COUNT_MAX = (1 << 63) - 1
"""Limit of epochs, incarnations and sequences."""
RING_BYTES = RING_VERSION_BYTES + 1
"""The part of an ack about the sender's ring: its version, and whether the sender is still copying data."""
LAG_MS_MAX = 600_000
"""Limit of the lag in an ack. A longer lag is sent as this value, because ten minutes are as bad as any longer time."""

_SYNC = 11
"""Type number of a sync. It is the only message that is decoded in parts, and only in streams. Number 10 is unused."""
_MEMBER_FIELDS = 10
_MESSAGE_FIELDS_MAX = 5
"""Limit for all messages except a sync."""
SYNC_FIELDS_MAX = 2 + 3 * SYNC_ENTRIES_MAX
_STRING_BYTES_MAX = 512
"""Limit of a string. Addresses are the longest ones."""
_BINARY_BYTES_MAX = 1200
_REMEMBERED_MAX = 4096
"""Limit of members and ids whose validation is cached. It is twice the size of a sync, and takes under 6 MiB."""
pack: Callable[[Any], bytes] = msgpack.Packer().pack

# --- encode messages --------------------------------------------------------------------------------

_MEMBER_STATE_NUMBERS = {state: number for number, state in enumerate(MEMBER_STATES)}
_GOSSIP_STATES: tuple[GossipState, ...] = ("alive", "suspect", "dead", "left")
_GOSSIP_STATE_NUMBERS: dict[GossipState, int] = {state: number for number, state in enumerate(_GOSSIP_STATES)}


def encode_message(message: GossipMessage) -> bytes:
    """Return a message's bytes for a packet. A `Sync` may only be in a stream.

    Raises WireError("oversized") if a member is longer than `METADATA_BYTES_MAX`, or a sync has more than
    `SYNC_ENTRIES_MAX` entries.
    """
    return _ENCODERS[type(message)](message)


def _encode_member(member: Member) -> bytes:
    encoded = pack(
        (
            member.id,
            member.http,
            member.gossip,
            member.peer,
            member.epoch,
            float(member.weight),
            member.zone,
            _MEMBER_STATE_NUMBERS[member.state],
            *member.protocol,
        )
    )
    if len(encoded) > METADATA_BYTES_MAX:
        raise WireError("oversized", f"{len(encoded)} bytes of metadata of {member.id}, at most {METADATA_BYTES_MAX}")
    return encoded


def _encode_plainly(number: int, message: tuple[Any, ...]) -> bytes:
    return pack((number, *message))


def _encode_ack(message: Ack) -> bytes:
    assert len(message.ring_version) in (0, RING_VERSION_BYTES)
    ring = message.ring_version + bytes([message.is_copying]) if message.ring_version else None
    return pack((2, message.sequence, ring, min(message.lag_ms, LAG_MS_MAX)))


def _encode_ping_request(message: PingRequest) -> bytes:
    return pack((3, message.sequence, _encode_member(message.target)))


def _encode_alive(message: Alive) -> bytes:
    return pack((5, _encode_member(message.member), message.incarnation))


def _encode_sync(message: Sync) -> bytes:
    if len(message.entries) > SYNC_ENTRIES_MAX:
        raise WireError("oversized", f"a sync of {len(message.entries)} entries, at most {SYNC_ENTRIES_MAX}")
    fields: list[Any] = [_SYNC, message.is_join]
    for member, incarnation, state in message.entries:
        fields += (_encode_member(member), incarnation, _GOSSIP_STATE_NUMBERS[state])
    return pack(fields)


_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    Ping: partial(_encode_plainly, 1),
    Ack: _encode_ack,
    PingRequest: _encode_ping_request,
    Nack: partial(_encode_plainly, 4),
    Alive: _encode_alive,
    Suspect: partial(_encode_plainly, 6),
    Exit: partial(_encode_plainly, 7),
    Dead: partial(_encode_plainly, 8),
    Left: partial(_encode_plainly, 9),
    Sync: _encode_sync,
}

# --- decode messages --------------------------------------------------------------------------------
# Decoders raise ValueError with the reason, and `decode_message` turns it into a WireError.


SCALAR_BOUNDS: dict[str, Any] = {
    "raw": False,
    "use_list": False,
    "max_map_len": 0,
    "max_str_len": _STRING_BYTES_MAX,
    "max_bin_len": _BINARY_BYTES_MAX,
    # Extensions and maps may still be empty. The checks below refuse all of them.
    "max_ext_len": 0,
}
_unpack_member: Callable[[bytes], Any] = partial(msgpack.unpackb, max_array_len=_MEMBER_FIELDS, **SCALAR_BOUNDS)
UNPACK_ERRORS = (ValueError, TypeError, msgpack.UnpackException)

# Values that were validated once. Validation depends only on the bytes, so all envelopes of a process share these
# caches.
_members: dict[bytes, Member] = {}
_ids: dict[str, NodeId] = {}


def _member(encoded: Any) -> Member:
    if type(encoded) is not bytes:
        raise ValueError("a member that is not binary")
    return _members.get(encoded) or _read_member(encoded)


def _read_member(encoded: bytes) -> Member:
    if len(encoded) > METADATA_BYTES_MAX:
        raise WireError("oversized", f"{len(encoded)} bytes of metadata, at most {METADATA_BYTES_MAX}")
    try:
        fields = _unpack_member(encoded)
    except UNPACK_ERRORS as error:
        raise ValueError(f"msgpack of a member: {error}") from None
    if type(fields) is not tuple or len(fields) != _MEMBER_FIELDS:
        raise ValueError("a member is an array of 10 elements")
    *names, state, protocol_min, protocol_max = fields
    if type(state) is not int or not 0 <= state < len(MEMBER_STATES):
        raise ValueError("state of a member")
    member = checked_member((*names, MEMBER_STATES[state], (protocol_min, protocol_max)))
    if len(_members) >= _REMEMBERED_MAX:
        _members.clear()
    _members[encoded] = member
    return member


def decode_id(value: Any) -> NodeId:
    if type(value) is not str:
        raise ValueError("an id that is no text")
    return _ids.get(value) or _read_id(value)


def _read_id(value: str) -> NodeId:
    if not is_id(value):
        raise ValueError("id")
    if len(_ids) >= _REMEMBERED_MAX:
        _ids.clear()
    _ids[value] = value
    return value


def decode_count(value: Any) -> int:
    if type(value) is not int or not 0 <= value <= COUNT_MAX:
        raise ValueError("a count out of range")
    return value


def _decode_ping(fields: tuple[Any, ...]) -> Ping:
    _, sequence, target = fields
    return Ping(decode_count(sequence), decode_id(target))


def _decode_ack(fields: tuple[Any, ...]) -> Ack:
    _, sequence, ring, lag_ms = fields
    if ring is None:
        ring = b""
    elif type(ring) is not bytes or len(ring) != RING_BYTES or ring[-1] > 1:
        raise ValueError("ring of an ack")
    if type(lag_ms) is not int or not 0 <= lag_ms <= LAG_MS_MAX:
        raise ValueError("lag of an ack")
    return Ack(decode_count(sequence), ring[:RING_VERSION_BYTES], lag_ms, ring[RING_VERSION_BYTES:] == b"\x01")


def _decode_ping_request(fields: tuple[Any, ...]) -> PingRequest:
    _, sequence, target = fields
    return PingRequest(decode_count(sequence), _member(target))


def _decode_nack(fields: tuple[Any, ...]) -> Nack:
    _, sequence = fields
    return Nack(decode_count(sequence))


def _decode_alive(fields: tuple[Any, ...]) -> Alive:
    _, member, incarnation = fields
    return Alive(_member(member), decode_count(incarnation))


def _decode_suspect(fields: tuple[Any, ...]) -> Suspect:
    _, node_id, epoch, incarnation, accuser = fields
    return Suspect(decode_id(node_id), decode_count(epoch), decode_count(incarnation), decode_id(accuser))


def _decode_exit(fields: tuple[Any, ...]) -> Exit:
    _, node_id, epoch, observer = fields
    return Exit(decode_id(node_id), decode_count(epoch), decode_id(observer))


def _decode_dead(fields: tuple[Any, ...]) -> Dead:
    _, node_id, epoch, incarnation, accuser = fields
    return Dead(decode_id(node_id), decode_count(epoch), decode_count(incarnation), decode_id(accuser))


def _decode_left(fields: tuple[Any, ...]) -> Left:
    _, node_id, epoch, incarnation = fields
    return Left(decode_id(node_id), decode_count(epoch), decode_count(incarnation))


def _read_sync(unpacker: Any, size: int) -> Sync:
    """Read the fields after the type, entry by entry, so that invalid entries do not fill the memory first."""
    (is_join,) = taken(unpacker, 1)
    if type(is_join) is not bool or size % 3 != 2:
        raise ValueError("shape of a sync")
    return Sync(tuple([_decode_entry(*taken(unpacker, 3)) for _ in range(size // 3)]), is_join)


def _decode_entry(member: Any, incarnation: Any, state: Any) -> SyncEntry:
    if type(state) is not int or not 0 <= state < len(_GOSSIP_STATES):
        raise ValueError("state of a sync's entry")
    return SyncEntry(_member(member), decode_count(incarnation), _GOSSIP_STATES[state])


_Decoders: TypeAlias = Mapping[int, Callable[[tuple[Any, ...]], GossipMessage]]

_DECODERS: _Decoders = {
    1: _decode_ping,
    2: _decode_ack,
    3: _decode_ping_request,
    4: _decode_nack,
    5: _decode_alive,
    6: _decode_suspect,
    7: _decode_exit,
    8: _decode_dead,
    9: _decode_left,
}


def decode_message(fields: Any) -> GossipMessage:
    """Validate one message. Raises WireError."""
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise WireError("malformed", "a message is an array that begins with its type")
    decode = _DECODERS.get(fields[0])
    if decode is None:
        raise WireError("malformed", f"no message here has type {fields[0]}")
    try:
        return decode(fields)
    except ValueError as error:
        raise WireError("malformed", f"message of type {fields[0]}: {error}") from None


def read_message(unpacker: Any, size: int) -> GossipMessage:
    """Read one message of a stream with `size` fields. Raises WireError, or the unpacker's own errors."""
    head = taken(unpacker, min(size, 1))
    if type(head[0] if head else None) is int and head[0] == _SYNC:
        return _read_sync(unpacker, size)
    if size > _MESSAGE_FIELDS_MAX:
        raise WireError("malformed", f"a message of {size} fields")
    return decode_message(head + taken(unpacker, size - len(head)))


def taken(unpacker: Any, count: int) -> tuple[Any, ...]:
    """Read the next values. Raises ValueError, or msgpack's own errors."""
    values = tuple(islice(unpacker, count))
    if len(values) != count:
        raise ValueError("incomplete")
    return values


# --- names ------------------------------------------------------------------------------------------

MESSAGE_NAMES: dict[type, str] = {
    Ping: "ping", Ack: "ack", PingRequest: "ping-request", Nack: "nack", Alive: "alive", Suspect: "suspect",
    Exit: "exit", Dead: "dead", Left: "left", Sync: "sync",
}  # fmt: skip
"""Names of the messages in metrics, in the order of their type numbers."""
_NAMES = dict(zip((*_DECODERS, _SYNC), MESSAGE_NAMES.values(), strict=True))


def message_name(message: bytes) -> str:
    """Return the name of an encoded message in metrics."""
    # The type number is the first element. Only a long sync has an array header of three bytes.
    return "sync" if message[0] == 0xDC else _NAMES[message[1]]
