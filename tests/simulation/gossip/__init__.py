"""Failure detection by gossip, and what it costs."""
