"""Cluster versions: which formats the nodes of a cluster may send to each other.

    version   release   adds
    1         0.1
    2         0.2       the cluster id, and messages that can grow
    3         0.3       messages, the origin of updated records, and questions about earlier writes
    4         0.4       cuts in the steps of large sorted sets, and the command LEND for RENAME and COPY

The ring record holds the cluster's version. Each member announces the highest version that it knows, reads all formats
up to that one, and sends those of the cluster's version (`zephyr.protocol.identity`).
"""

from typing import Final

from zephyr.protocol.model import Member

UPGRADE_ADVICE: Final = "run zephyr upgrade finish"


def release_of(member: Member) -> str:
    """Return the release that a member runs; empty if it is not known yet. Release 0.1.0 announces none."""
    return member.extension("release") or ("0.1.0" if member.version_max == 1 else "")


def needs_version(version: int, feature: str) -> str:
    """Return the error for a feature that the cluster's version lacks."""
    return f"{feature} needs cluster version {version}: {UPGRADE_ADVICE}"
