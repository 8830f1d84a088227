"""Determines the cause of a miss from the replies of a key's owners (docs/runbook.md#why-did-i-get-a-miss).

Each owner reports the removal that it knows: a cause and a time (`zephyr.store.removal_causes`). But that owner may
have missed a later write, which the other owners have lost and forgotten. So a miss has a cause only if a read quorum
reports a removal. Each acknowledged write has reached an owner in that quorum.
"""

from typing import Final

from zephyr.protocol.model import NodeId, Version
from zephyr.store.record import VERSION_BYTES, VERSION_ZERO

WRITE_BYTES: Final = 12
"""This prefix of a version floor identifies the write. A ghost may be just below the version of its write
(`zephyr.store.ghosts.just_below`)."""


class OwnerCopy:
    """What a read knows of one owner's copy, from the owner's reply or from a read repair."""

    def __init__(self, version: Version, mark: bytes, counts: bool) -> None:  # noqa: FBT001
        """`mark` is that of `zephyr.protocol.operations.FoundRecord`."""
        self.version = version
        self.counts = counts
        """Whether the owner counts towards the quorum."""
        self.mark: Version = mark
        """The version floor."""
        self.removal = b""
        self.verified: Version = b""
        self.forgotten: Version = b""
        """The watermark that matters: the first for an owner with a value, and the second for one without."""
        size = len(mark)
        if size >= 2 * VERSION_BYTES:
            size -= VERSION_BYTES
            self.mark, self.removal, self.forgotten = mark[:VERSION_BYTES], mark[VERSION_BYTES:size], mark[size:]
        elif size > VERSION_BYTES:
            self.mark, self.removal = mark[:VERSION_BYTES], mark[VERSION_BYTES:]
        elif len(version) > 0:
            self.mark, self.verified = VERSION_ZERO, mark


def agreed_removal(copies: dict[NodeId, OwnerCopy], newest: Version, need: int) -> bytes:
    """Return the latest removal of version `newest`, or empty bytes if fewer than `need` owners report one.

    The latest removal decides, because a value that one owner has evicted survives at the other owners.
    """
    last = b""
    for copy in copies.values():
        if len(copy.removal) > 0 and copy.counts:
            version = copy.version or copy.mark
            if version == newest or version[:WRITE_BYTES] == newest[:WRITE_BYTES]:
                last, need = max(last, copy.removal), need - 1
    return last if need <= 0 else b""
