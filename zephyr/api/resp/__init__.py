"""The Redis protocol (RESP), on the same listener and command layer as HTTP.

Start with `connection`. To add a command, see `run.table`. Each row uses only those below it:

    server, connection   the ports, and one client's path from bytes to replies
    run/                 the table of commands, and how they run in pipelines and transactions
    commands/            the handlers of the commands that `zephyr.redis` does not define
    session              the state that a handler gets. Its parts are among the other modules of this folder
    cluster/, wire/      the emulation of Sentinel and Redis Cluster; parsing and encoding
"""
