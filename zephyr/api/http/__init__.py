"""The HTTP API for keys."""
