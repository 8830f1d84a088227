"""Nodes at their limits: full memory, overload, slow clients, and the largest keys and values."""
