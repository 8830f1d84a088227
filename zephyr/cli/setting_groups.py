"""The groups in which the help and the manual list the settings."""

from itertools import pairwise

import click

from zephyr.config import SPECS

EVERYDAY = ("id", "host", "http", "redis", "advertise", "etcd", "join", "memory", "processes", "state_dir")
"""The settings that the help shows first, instead of under their topics."""
_TOPICS = {
    "id": "Name and addresses",
    "join": "Gossip",
    "etcd": "etcd",
    "replicas": "Replication",
    "memory": "Memory and retention",
    "virtual_nodes": "Ring placement",
    "lease_ttl": "Membership changes",
    "value_max": "Clients",
    "tokens": "Access control and TLS",
    "shutdown_delay": "Shutdown and restart",
    "redis": "Redis clients",
    "log_format": "Logging",
    "redis_hello_version": "Near caches",
    "slowlog_threshold": "Slow log and tracing",
}
"""The title of each topic, by the first setting in it. The order is that of the fields."""
NODE_RULES = """\
A size such as 512m, 1G or 1GiB is binary, and only 1GB is decimal. A duration is a number of seconds, or has units, as
in 500ms, 1h30m or 2 days. If you repeat a flag, the last one wins, so separate several addresses with commas. An
unknown key in the settings file is an error, and an unknown ZEPHYR_ variable gets a warning.

A node listens at --host, and advertises an address at which the other nodes connect to it. If it listens on all
addresses, it advertises the one from which it reaches etcd or a seed. If that address disappears and the machine has
another, the node exits, so that its supervisor restarts it with the new one.

\b
Addresses:
  one node for each machine   --host 0.0.0.0, or --host :: for dual stack
  several networks            --host 10.0.0.1, or --host 0.0.0.0 --advertise 10.0.0.1
  a separate client network   --host 10.0.0.1 --http 0.0.0.0:8080
  NAT or mapped ports         --advertise http=HOST:PORT,peer=HOST:PORT,gossip=HOST:PORT

With mapped ports, Sentinel and cluster clients also need redis=, redis-sentinel-port= and redis-cluster-port= there.

A node that starts while DNS is down knows only its hosts file. A running one uses the last answers that it got.
"""


def settings_by_topic() -> dict[str, list[str]]:
    """Return the names of all settings, by the title of their topic."""
    names = list(SPECS)
    starts = [*map(names.index, _TOPICS), len(names)]
    return {_TOPICS[names[start]]: names[start:end] for start, end in pairwise(starts)}


class SettingsCommand(click.Command):
    """A command that has an option for each setting."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the everyday settings and the command's own options, and then the other settings by topic."""
        rows = {str(option.name): row for option in self.get_params(ctx) if (row := option.get_help_record(ctx))}
        own = [name for name in rows if name not in SPECS]
        for title, names in {"Everyday options": [*EVERYDAY, *own], **settings_by_topic()}.items():
            if shown := [rows.pop(name) for name in names if name in rows]:
                with formatter.section(title):
                    formatter.write_dl(shown)
