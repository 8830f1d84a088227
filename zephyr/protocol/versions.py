"""Cluster versions: which formats the nodes of a cluster may send to each other.

Release 0.1 has version 1, release 0.2 brings version 2, and so on. `zephyr.protocol.features` lists what each adds.

The ring record holds the cluster's version. Each member announces the highest version that it knows, reads all formats
up to that one, and sends those of the cluster's version (`zephyr.protocol.identity`).
"""

from typing import Final

from zephyr.config import KEY_BYTES_MAX, SHORT_KEY_BYTES_MAX
from zephyr.protocol import features
from zephyr.protocol.keys import is_atomic
from zephyr.protocol.model import Member

UPGRADE_ADVICE: Final = "run zephyr upgrade finish"


class ClusterVersion:
    """The version of this node's cluster. It rises with an upgrade, and falls if the node joins an older cluster."""

    def __init__(self, number: int) -> None:
        self.number = number

    def has(self, feature: int) -> bool:
        """Return whether the version has one of `zephyr.protocol.features`."""
        return self.number >= feature

    def change_to(self, number: int) -> None:
        """Use another version. Only the control plane decides that."""
        self.number = number


def key_bytes_max(cluster_version: int) -> int:
    """Return the length of the longest key that a cluster of this version stores."""
    return KEY_BYTES_MAX if cluster_version >= features.LONG_KEYS else SHORT_KEY_BYTES_MAX


def database_version(database: int) -> int:
    """Return the first cluster version that has a database."""
    return features.ATOMIC_DATABASES if is_atomic(database) else features.DATABASES if database else 1


def flush_version(database: int, prefix: bytes) -> int:
    """Return the first cluster version that has such a flush mark."""
    return max(database_version(database), features.DATABASE_PREFIXES if database and prefix else 1)


def release_of(member: Member) -> str:
    """Return the release that a member runs; empty if it is not known yet. Release 0.1.0 announces none."""
    return member.extension("release") or ("0.1.0" if member.version_max < features.GROWING_MESSAGES else "")


def needs_version(version: int, feature: str) -> str:
    """Return the error for a feature that the cluster's version lacks."""
    return f"{feature} needs cluster version {version}: {UPGRADE_ADVICE}"


def too_long_detail(key_bytes: int) -> str:
    """Return why the cluster cannot store a key of this length."""
    if key_bytes > KEY_BYTES_MAX:
        return f"the key has {key_bytes} bytes, the limit is {KEY_BYTES_MAX}"
    return needs_version(features.LONG_KEYS, f"a key above {SHORT_KEY_BYTES_MAX} bytes")
