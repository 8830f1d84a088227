"""The handlers of the commands that `zephyr.redis` does not define, because they are not about one key.

Start with `zephyr.api.resp.run.table`, which maps each command to its handler.
"""
