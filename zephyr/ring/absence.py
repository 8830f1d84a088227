"""An absence: the part of the ring record that names the members that keep their places while they restart."""

from hashlib import blake2b
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from zephyr.config import MEMBERS_MAX
from zephyr.protocol.member import EPOCH_MAX, Id, Zone
from zephyr.protocol.model import Member, NodeId

UNRECORDED: Final = "unrecorded"
"""The placeholder identity of a stop that no ring record shows."""
_GRACE_MAX_S: Final = 30 * 86400


class MemberGeneration(Struct, frozen=True):
    """Identifies one run of a member's process."""

    id: Id
    epoch: Annotated[int, Meta(ge=0, le=EPOCH_MAX)]


class Absence(Struct, frozen=True, omit_defaults=True):
    """The processes that stop and save. A member is back when another process of its id runs.

    A full stop lists every member of the ring. For a member that goes on running, it names an earlier process.
    """

    lives: Annotated[tuple[MemberGeneration, ...], Meta(min_length=1, max_length=MEMBERS_MAX)]
    """Sorted by id."""
    grace: Annotated[float, Meta(ge=0, le=_GRACE_MAX_S)]
    """Seconds for which the remaining members wait."""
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
        return tuple(generation.id for generation in self.lives)

    @property
    def stop(self) -> str:
        """The identity of this stop. Concurrent records that stop the same processes agree on it."""
        return blake2b(msgspec.json.encode(self.lives), digest_size=8).hexdigest()

    def epoch_of(self, node_id: NodeId) -> int | None:
        """Return the epoch that the absence lists for a member, or None."""
        return next((generation.epoch for generation in self.lives if generation.id == node_id), None)

    def stops(self, member: Member) -> bool:
        """Return whether the absence names this generation of the member."""
        return MemberGeneration(member.id, member.epoch) in self.lives
