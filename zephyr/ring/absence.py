"""An absence: the part of the ring record that names the members that keep their places while they restart."""

from __future__ import annotations

from hashlib import blake2b
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from zephyr.config import MEMBERS_MAX
from zephyr.protocol.member import EPOCH_MAX, Id, Zone
from zephyr.protocol.model import Member, NodeId

UNRECORDED: Final = "unrecorded"
"""Stands for the identity of a stop that no record shows."""
_GRACE_MAX_S: Final = 30 * 86400


class MemberGeneration(Struct, frozen=True):
    """One process of a member."""

    id: Id
    epoch: Annotated[int, Meta(ge=0, le=EPOCH_MAX)]


class Absence(Struct, frozen=True, omit_defaults=True):
    """The processes that stop and save. A member is back when another process of its id runs.

    A full stop lists every member of the ring. For one that goes on running, it names an earlier process.
    """

    lives: Annotated[tuple[MemberGeneration, ...], Meta(min_length=1, max_length=MEMBERS_MAX)]
    """Sorted by id."""
    grace: Annotated[float, Meta(ge=0, le=_GRACE_MAX_S)]
    """Seconds for which the others wait."""
    machine: Zone = ""
    """The one machine that these members run on. Empty in a full stop, which has all members of the ring."""
    hold: bool = False
    """Whether the processes wait for a signal after they have saved."""

    @property
    def is_full_stop(self) -> bool:
        """Whether all members stop."""
        return not self.machine

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of the members, sorted."""
        return tuple(life.id for life in self.lives)

    @property
    def stop(self) -> str:
        """The identity of this stop. Rival records that stop the same processes agree on it."""
        return blake2b(msgspec.json.encode(self.lives), digest_size=8).hexdigest()

    def epoch_of(self, node_id: NodeId) -> int | None:
        """Return the epoch of the process that stands for a member, if it is listed."""
        return next((life.epoch for life in self.lives if life.id == node_id), None)

    def stops(self, member: Member) -> bool:
        """Return whether this very process is one of those that stop."""
        return MemberGeneration(member.id, member.epoch) in self.lives
