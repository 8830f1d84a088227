"""`/cluster/routing` and `/cluster/slots`: what a client needs to choose the node for a read."""

from typing import TypedDict

from zephyr.documents.fields import Id


class Routing(TypedDict):
    """A node's default quorums, and the size and the name of its ring."""

    node: Id
    replicas: int
    read_quorum: int
    write_quorum: int
    member_count: int
    ring: str
    """It changes whenever the owners of a slot may have changed."""


class SlotMap(TypedDict):
    """The owners of all slots."""

    ring: str
    members: list[Id]
    owners: list[list[int]]
    """A list for the first owners, one for the second owners, and so on. Each has an index of `members` per slot."""
