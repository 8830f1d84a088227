"""The messages of gossip: everything that one member can send to another.

A message is a plain tuple, because a large cluster builds and reads thousands of messages in a second.
`zephyr.gossip.codec` converts messages to bytes, and `zephyr.gossip.swim` acts on them.

The declarations are the wire format. To extend it, append a field with a default, or add a row to `MESSAGE_TYPES`.
From cluster version 2 on, older nodes skip both.

Two numbers order the statements about a member:

- The boot epoch orders the *lives* of one id. A life is one run of a process with this id.
- The incarnation orders the statements about one life. Only that life itself raises it (SWIM, Das et al. 2002, section
  4.2).
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

from zephyr.protocol.identity import ClusterId
from zephyr.protocol.model import Member, NodeId

COUNT_MAX: Final = (1 << 63) - 1
LAG_MS_MAX: Final = 600_000
"""A longer lag is sent as this value, because ten minutes are as bad as any longer time."""
PAYLOAD_BYTES_MAX: Final = 64

Count: TypeAlias = Annotated[int, COUNT_MAX]
LagMs: TypeAlias = Annotated[int, LAG_MS_MAX]
Payload: TypeAlias = Annotated[bytes, PAYLOAD_BYTES_MAX]
GossipState: TypeAlias = Literal["alive", "suspect", "dead", "left"]
"""State of a member as gossip sees it. *Left* is the member's own last statement; *dead* is a conclusion of the
others."""


class Ping(NamedTuple):
    """A question whether the target runs. The target sends an `Ack` to the address that the packet came from."""

    sequence: Count
    target: NodeId
    """Id of the target. A node with another id does not answer, because an address may have changed hands."""


class Ack(NamedTuple):
    """The answer to a `Ping`. A helper also sends it to the asker when the target has answered the helper."""

    sequence: Count
    payload: Payload
    """What the sender's membership reports about itself. Gossip does not interpret it."""
    lag_ms: LagMs
    """Recent lag of the sender's event loop. The network did not cause this part of the round trip."""


class PingRequest(NamedTuple):
    """A request to ping the target. The helper passes the target's `Ack` on, or sends a `Nack` in time."""

    sequence: Count
    target: Member


class Nack(NamedTuple):
    """A helper's report that the target did not answer in time. It also shows the asker that its own network works."""

    sequence: Count


class Alive(NamedTuple):
    """A member's statement about itself: it is alive, with these data."""

    member: Member
    incarnation: Count


class Suspect(NamedTuple):
    """The accuser got no answer from that life of the member."""

    id: NodeId
    epoch: Count
    incarnation: Count
    accuser: NodeId


class Exit(NamedTuple):
    """The observer's connection to that life of the member ended, and the next connection was refused."""

    id: NodeId
    epoch: Count
    observer: NodeId


class Dead(NamedTuple):
    """That life of the member did not refute a suspicion in time."""

    id: NodeId
    epoch: Count
    incarnation: Count
    accuser: NodeId


class Left(NamedTuple):
    """That life of the member said that it leaves."""

    id: NodeId
    epoch: Count
    incarnation: Count


class SyncEntry(NamedTuple):
    """All that the sender knows of one member."""

    member: Member
    incarnation: Count
    state: GossipState


class Sync(NamedTuple):
    """All that the sender knows of all members, itself included. A push-pull exchanges two of these."""

    entries: tuple[SyncEntry, ...]
    is_join: bool
    """Whether the sender knows no other member yet."""
    by_join: bool = False
    """Whether this push-pull is with a seed of `--join`. Only such an exchange can merge clusters."""


GossipMessage: TypeAlias = Ping | Ack | PingRequest | Nack | Alive | Suspect | Exit | Dead | Left | Sync

MESSAGE_TYPES: Final[dict[int, tuple[type, str]]] = {
    1: (Ping, "ping"),
    2: (Ack, "ack"),
    3: (PingRequest, "ping-request"),
    4: (Nack, "nack"),
    5: (Alive, "alive"),
    6: (Suspect, "suspect"),
    7: (Exit, "exit"),
    8: (Dead, "dead"),
    9: (Left, "left"),
    11: (Sync, "sync"),
}
"""Number on the wire -> (message, its name in metrics). Number 10 is retired."""


class Packet(NamedTuple):
    """The content of one authentic, well-formed packet of this cluster."""

    sender: NodeId
    epoch: Count
    """Boot epoch of the sender."""
    messages: tuple[GossipMessage, ...]
    size_bytes: int = 0
    """Size of the whole packet as it arrived."""
    cluster_ids: tuple[ClusterId, ...] = ()
    is_encrypted: bool = False
    """Whether the sender has proved that it has a key."""
