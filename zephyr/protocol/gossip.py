"""The messages of gossip: everything that one member can send to another.

A message is a plain tuple, because a large cluster builds and reads thousands of messages in a second.
`zephyr.gossip.codec` converts messages to bytes, and `zephyr.gossip.swim` acts on them.

Two numbers order the statements about a member:

- The boot epoch orders the *lives* of one id. A life is one run of a process with this id.
- The incarnation orders the statements about one life. Only that life itself raises it (SWIM, Das et al. 2002, section
  4.2).
"""

from __future__ import annotations

from typing import Literal, NamedTuple, TypeAlias

from zephyr.protocol.model import Member, NodeId

GossipState: TypeAlias = Literal["alive", "suspect", "dead", "left"]
"""State of a member as gossip sees it. *Left* is the member's own last statement; *dead* is a conclusion of the
others."""


class Ping(NamedTuple):
    """A question whether the target runs. The target sends an `Ack` to the address that the packet came from."""

    sequence: int
    target: NodeId
    """Id of the target. A node with another id does not answer, because an address may have changed hands."""


class Ack(NamedTuple):
    """The answer to a `Ping`. A helper also sends it to the asker when the target has answered the helper."""

    sequence: int
    ring_version: bytes
    """Version of the sender's ring (`zephyr.ring.record`), or empty."""
    lag_ms: int
    """Recent lag of the sender's event loop. The network did not cause this part of the round trip."""
    is_copying: bool = False
    """Whether the sender still has to copy data of its slots from other owners. Sent only together with a ring."""


class PingRequest(NamedTuple):
    """A request to ping the target. The helper passes the target's `Ack` on, or sends a `Nack` in time."""

    sequence: int
    target: Member


class Nack(NamedTuple):
    """A helper's report that the target did not answer in time. It also shows the asker that its own network works."""

    sequence: int


class Alive(NamedTuple):
    """A member's statement about itself: it is alive, with these data."""

    member: Member
    incarnation: int


class Suspect(NamedTuple):
    """The accuser got no answer from that life of the member."""

    id: NodeId
    epoch: int
    incarnation: int
    accuser: NodeId


class Exit(NamedTuple):
    """The observer's connection to that life of the member ended, and the next connection was refused."""

    id: NodeId
    epoch: int
    observer: NodeId


class Dead(NamedTuple):
    """That life of the member did not refute a suspicion in time."""

    id: NodeId
    epoch: int
    incarnation: int
    accuser: NodeId


class Left(NamedTuple):
    """That life of the member said that it leaves."""

    id: NodeId
    epoch: int
    incarnation: int


class SyncEntry(NamedTuple):
    """All that the sender knows of one member."""

    member: Member
    incarnation: int
    state: GossipState


class Sync(NamedTuple):
    """All that the sender knows of all members, itself included. A push-pull exchanges two of these."""

    entries: tuple[SyncEntry, ...]
    is_join: bool
    """Whether the sender knows no other member yet."""


GossipMessage: TypeAlias = Ping | Ack | PingRequest | Nack | Alive | Suspect | Exit | Dead | Left | Sync


class Packet(NamedTuple):
    """The content of one authentic, well-formed packet of this cluster."""

    sender: NodeId
    epoch: int
    """Boot epoch of the sender."""
    messages: tuple[GossipMessage, ...]
    size_bytes: int = 0
    """Size of the whole packet as it arrived."""
