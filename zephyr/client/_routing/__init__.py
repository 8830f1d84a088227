"""Chooses the node for a request, and notices nodes that do not answer. Start with `router`."""
