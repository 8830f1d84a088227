"""Nodes that stop, pause and start again, with and without state folders."""
