"""What Redis commands and Lua scripts do to one key, and the requests that carry them to its owners."""
