"""The handlers of the commands that `zephyr.redis` does not define, because they are not about one key."""
