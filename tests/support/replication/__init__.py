"""Replicas, coordinators and the transport between them, without the rest of a node."""
