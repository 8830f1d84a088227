"""The pure core of one node, composed of membership, replication and the store."""

from zephyr.node.node import Node

__all__ = ["Node"]
