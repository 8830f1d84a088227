"""The keys and values of a cluster in etcd.

This module decides where each key is, and which bytes are a valid registration. It keeps no state, and does not talk to
etcd.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import asdict

from zephyr.config import CLUSTER_DEFAULT
from zephyr.protocol.member import Count, MemberFields
from zephyr.protocol.model import Member, NodeId

VALUE_BYTES_MAX = 4096
"""Limit of a registration's length. A longer value is invalid."""


class Keyspace:
    """The keys of one cluster in etcd.

    The cluster `dev` has the prefix `/zephyrcache/`, every other cluster has `/zephyrcache/<cluster>/`. Members and
    ring are in one range of keys, so one read returns them at the same revision. For the cluster `dev`, that range can
    contain keys of other clusters, if their names sort in between. `kind` recognises them.
    """

    def __init__(self, cluster: str) -> None:
        prefix = "/zephyrcache/" if cluster == CLUSTER_DEFAULT else f"/zephyrcache/{cluster}/"
        self.prefix = prefix.encode()
        self.ring = self.prefix + b"ring"
        """Key of the ring's record (`zephyr.ring.record`)."""
        self.range_start = self.prefix + b"members/"
        self.range_end = self.ring + b"\x00"

    def member(self, node_id: NodeId) -> bytes:
        """Return the key of a registration."""
        return self.prefix + b"members/" + node_id.encode()

    def kind(self, key: bytes) -> tuple[str, str]:
        """Return ("members", id), ("ring", ""), or ("", "") for a key of another cluster."""
        if key == self.ring:
            return "ring", ""
        kind, slash, name = key[len(self.prefix) :].partition(b"/")
        if slash and kind == b"members" and b"/" not in name:
            return "members", name.decode("utf-8", "replace")
        return "", ""


class _Registration(MemberFields, frozen=True, kw_only=True):
    """The JSON value of a registration. Fields of newer programs are skipped."""

    replicas: Count
    virtual_nodes: Count


_read = msgspec.json.Decoder(_Registration).decode


def encode_registration(member: Member, shape: tuple[int, int]) -> bytes:
    """Encode a member as the JSON value of its registration.

    `shape` contains its settings for replicas and virtual nodes.
    """
    return msgspec.json.encode({**asdict(member), "replicas": shape[0], "virtual_nodes": shape[1]})


def decode_registration(node_id: str, value: bytes) -> tuple[Member, tuple[int, int]]:
    """Decode a registration as (member, its settings for replicas and virtual nodes).

    Raises ValueError, with the reason, unless the value is a valid registration of this id.
    """
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError("longer than a registration may be")
    try:
        found = _read(value)
    except RecursionError:
        raise ValueError("JSON of too many levels") from None
    if found.id != node_id:
        raise ValueError(f"its id is {found.id!r}, its key says {node_id!r}")
    return found.member(), (found.replicas, found.virtual_nodes)
