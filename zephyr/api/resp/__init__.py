"""The Redis protocol (RESP), on the same listener and command layer as HTTP.

    connection   reads within the node's budgets, through the `parser`
    pipeline     runs the commands in order, by the `table`, and passes their replies to `encoding`

`zephyr.redis` defines what a command does to one key. The other commands are here: `handshake`, `info`, `many_keys`,
`mass_deletion`, `transactions`, `databases`, `scripts` and `cluster`.
"""
