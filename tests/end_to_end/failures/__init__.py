"""Nodes that crash, are killed or hang, and what their clients notice."""
