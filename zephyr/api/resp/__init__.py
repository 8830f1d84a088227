"""The Redis protocol (RESP), on the same listener and command layer as HTTP.

    connection   passes data to the parser in `wire/`, and its commands to the pipeline in `run/`
    table        lists all commands, each as a `spec`
    session      is what a command's handler gets

`zephyr.redis` defines what a command does to one key. The handlers of the others are in `commands/` and `cluster/`.
"""
