"""The Redis protocol (RESP), on the same listener and command layer as HTTP. Each row uses only those below it.

server, connection   the ports, and one client's way from bytes to replies
run/                 the table of commands, and how they run in pipelines and transactions
commands/            the handlers of those that `zephyr.redis` does not define
session              what a handler gets, with the other modules of this folder
cluster/, wire/      what Sentinel and cluster clients are told; parsing and encoding
"""
