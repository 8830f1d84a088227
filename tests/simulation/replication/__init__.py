"""Reads, writes and flushes, and the repair that keeps their copies equal."""
