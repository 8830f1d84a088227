"""Stores, their records and their state files."""
