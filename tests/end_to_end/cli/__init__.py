"""The `zephyr` command, and the local clusters that it starts."""
