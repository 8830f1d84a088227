"""The asyncio shell that runs a node, the supervisor of several, and the checks before a start."""
