"""Nodes that stop, pause and start again, and what they keep of their state files."""
