"""Scans, counts and the key browser."""
