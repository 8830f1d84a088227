"""How a Redis command runs, from its place in a pipeline or a transaction to its reply. Start with `pipeline`.

table      all commands, and how to add one
pipeline   takes the commands of a connection in order; `transactions` takes those of an EXEC
plan       decides for both how a command runs
fan_out    makes one command block for each key of a transaction, or of a command on several keys. `moved_keys` runs
           those that change the new key of a RENAME or a COPY
replies    encodes the replies in order; `command_stats` counts them

A *command block* is the commands on one key that apply atomically. The connection's `zephyr.api.resp.window` runs each
as soon as its key is free. A *barrier* is a command that runs alone: after all earlier commands of its connection, and
before all later ones.
"""
