"""Upgrades from earlier releases, and the old names that still work."""
