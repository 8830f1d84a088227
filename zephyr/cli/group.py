"""The root command: how its help lists the commands, and what it suggests for another tool's commands and options."""

import click

NAMES_ELSEWHERE = {
    "set": "put", "keys": "scan", "ls": "scan", "list": "scan", "delete": "del", "rm": "del", "expire": "ttl",
    "flushdb": "flush", "flushall": "flush", "status": "health", "info": "health", "ping": "health",
    "nodes": "members", "start": "node", "serve": "node", "server": "node",
}  # fmt: skip
"""Maps the command names of redis-cli and other tools to ours."""
FORMAT_OPTIONS = ("--json", "--format", "--table", "--yaml", "--csv")
OPTIONS_ELSEWHERE = (
    (("--port", "-p"), ("--http", "--redis"), "Use --http PORT for HTTP, or --redis PORT for Redis clients."),
    (("--port", "-p"), ("--url",), "Use --url PORT, with the node's HTTP port."),
    (("--host", "--server", "--endpoint", "--endpoints", "--address"), ("--url",), "Use --url HOST:PORT."),
    (("--password", "--pass", "--auth", "-a"), ("--token",), "Use --token SECRET, or set ZEPHYR_TOKEN."),
    (FORMAT_OPTIONS, ("-o",), "Use -o json for JSON, or -o table."),
    (FORMAT_OPTIONS, (), "This command has only one format of output."),
)
"""Options of other tools, the options that a command must have, and the advice. The first row that matches counts."""
_GROUPS = {
    "Everyday commands": ("dev", "demo", "node", "get", "put", "del", "health", "top"),
    "Work with keys": ("incr", "ttl", "scan", "explain", "flush", "copy"),
    "Inspect the cluster": ("members", "ring", "views", "events", "certificate"),
    "Change the cluster": ("drain", "evict", "upgrade", "stop"),
    "Set up and test": ("config", "doctor", "token", "chaos"),
}
"""The commands as the help lists them."""
_SUMMARY_CHARACTERS_MAX = 200
SHARED_RULES = """\
Data goes to stdout, and logs, progress and errors go to stderr. A command tries the next URL if a node is unreachable,
but it does not repeat a write that has timed out. Tables on a terminal call a container by its name, whereas scripts
get its id, which no other container takes over.

The key a%20b could be literal or percent-encoded, so commands refuse such a key until you add --literal or --encoded.

\b
Exit codes:
    0  success
    1  an error, or an unmet condition
    2  no node was reachable
    3  no such key or member
    4  a timeout, or no quorum
    5  doctor, members, views or token list has found a problem
   64  invalid usage or settings
   70  the node has stopped because of a bug
   74  the node could not hand off or save all its data
  130  interrupted by Ctrl-C
"""


class RootCommand(click.Group):
    """The `zephyr` command."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command. Raises UsageError for another tool's name of one of our commands."""
        command = super().get_command(ctx, cmd_name)
        if command is None and cmd_name.lower() in NAMES_ELSEWHERE and not ctx.resilient_parsing:
            ctx.fail(f"No such command {cmd_name!r}. Did you mean {NAMES_ELSEWHERE[cmd_name.lower()]!r}?")
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        """List each command with its whole first sentence, which click would cut at the end of the line."""
        width = max(map(len, self.commands))
        for title, names in _GROUPS.items():
            rows = [
                (name.ljust(width), self.commands[name].get_short_help_str(_SUMMARY_CHARACTERS_MAX)) for name in names
            ]
            with formatter.section(title):
                formatter.write_dl(rows)
