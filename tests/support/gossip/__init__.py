"""Gossip without the rest of a node."""
