"""The HTTP API and the Redis protocol, as any client sees them: reads, writes, updates and messages."""
