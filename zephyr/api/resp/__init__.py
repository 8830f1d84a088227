"""The Redis protocol (RESP), on the same listener and command layer as HTTP.

    connection   passes data to the `parser`
    pipeline     takes the commands in order, by the `table`, and passes their replies to `encoding`
    window       decides which commands on keys wait for which

`zephyr.redis` defines what a command does to one key. The other commands are here: `handshake`, `info`, `many_keys`,
`mass_deletion`, `transactions`, `databases`, `scripts`, `cluster`, `clients`, `monitor` and `objects`.
"""
