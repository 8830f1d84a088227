"""The Redis protocol and its commands, and redis-server to compare them with."""
