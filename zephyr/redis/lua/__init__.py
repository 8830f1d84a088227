"""Lua scripting (EVAL). Start with `scripts`.

scripts          runs a script atomically on one key
kinds            decides whether a script runs atomically, or command by command
interpreter      the Lua runtime and its limits
values           conversions between Lua values and replies
advice           error texts for the Lua features that only Redis has
lock_libraries   special cases for Redisson and python-redis-lock
"""
