"""The cause of a miss, from the answers of a key's owners (docs/misses.md).

An ending is only one owner's word (`zephyr.store.removal_causes`). That owner may have missed a later write, which the others
have lost and forgotten. So a miss has a cause only if as many owners vouch for one as the read needs. Each acknowledged
write has reached one of those.
"""

from __future__ import annotations

from typing import Final

from zephyr.protocol.model import NodeId, Version
from zephyr.store.record import VERSION_BYTES

WRITE_BYTES: Final = 12
"""So much of a mark names the write. A ghost may be just below its version (`zephyr.store.ghosts.just_below`)."""


class OwnerCopy:
    """What a read knows of one owner, from its answer or because it has repaired it."""

    def __init__(self, version: Version, mark: bytes, counts: bool) -> None:  # noqa: FBT001
        """An ending may follow the `mark`."""
        self.version = version
        self.mark: Version = mark
        self.removal = b""
        self.counts = counts
        """Whether the owner counts towards the quorum."""
        if len(mark) > VERSION_BYTES:
            self.mark, self.removal = mark[:VERSION_BYTES], mark[VERSION_BYTES:]


def agreed_removal(copies: dict[NodeId, OwnerCopy], newest: Version, need: int) -> bytes:
    """Return the last ending of the `newest` mark or tombstone, or empty bytes if fewer than `need` owners have one.

    The last one decides, because a value that one owner has evicted lives on at the others.
    """
    last = b""
    for copy in copies.values():
        if len(copy.removal) > 0 and copy.counts:
            version = copy.version or copy.mark
            if version == newest or version[:WRITE_BYTES] == newest[:WRITE_BYTES]:
                last, need = max(last, copy.removal), need - 1
    return last if need <= 0 else b""
