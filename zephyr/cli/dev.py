"""`zephyr dev`: the ordinary node with other defaults, which can be no member of any other cluster.

A developer's shell may hold the settings of a real node. So those that lead to other nodes or to their files are fixed:
their flags are refused, their variables are ignored, and no settings file is read.
"""

import gc
import os
import sys
from dataclasses import replace
from importlib import import_module
from typing import Any

import click

from zephyr.cli.lists import DEFERRED_WARNINGS
from zephyr.cli.setting_groups import SettingsCommand, settings_by_topic
from zephyr.cli.settings import node_settings, setting_options
from zephyr.config import CLUSTER_OF_DEV_NODE, LOOPBACK, Settings, environment_variable
from zephyr.system.cgroup import default_memory_bytes
from zephyr.text.address_settings import REDIS_PORT

CLUSTER = f"dev-alone-{os.urandom(6).hex()}"
"""Gossip and peers refuse a node of another cluster, and `--cluster` refuses this name. So no node can join."""
assert CLUSTER_OF_DEV_NODE.fullmatch(CLUSTER)
MEMORY_BYTES = 128 << 20
_DEFAULTS = {
    "id": "dev", "etcd": "none", "peer": f"{LOOPBACK}:0", "gossip": f"{LOOPBACK}:0", "replicas": "1",
    "redis": str(REDIS_PORT), "shutdown_delay": "0s", "log_level": "warning",
}  # fmt: skip
_FIXED = frozenset((
    "config", "id", "cluster", "peer", "gossip", "processes", "replicas", "read_quorum", "write_quorum", "state_dir",
    "restart_grace", *settings_by_topic()["Gossip"], *settings_by_topic()["etcd"],
))  # fmt: skip
_NOT_INHERITED = _FIXED | {"advertise"}
"""Mapped ports may need `--advertise`, but an inherited one would send clients to a real node."""
_AUTHORITIES_VARIABLE = "SSL_CERT_FILE"


def _refuse_flag(context: click.Context, option: click.Parameter, text: str | None) -> str | None:
    if context.get_parameter_source(str(option.name)) is click.core.ParameterSource.COMMANDLINE:
        context.fail(f"{option.opts[0]} needs `zephyr node`: this node always runs alone, and keeps no state.")
    return text


class DevCommand(SettingsCommand):
    """Adapts the options of `zephyr node`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        for option in self.params:
            assert isinstance(option, click.Option)
            if option.name in _DEFAULTS:
                option.default = _DEFAULTS[option.name]
                option.help = str(option.help).partition(" Default: ")[0]
            if option.name in _NOT_INHERITED:
                option.envvar = None
            if option.name in _FIXED:
                option.hidden, option.callback = True, _refuse_flag
            if option.name == "memory":
                option.default = lambda: str(min(MEMORY_BYTES, default_memory_bytes()))
                option.show_default = f"{MEMORY_BYTES >> 20}MiB, or less in a small container"


@click.command(cls=DevCommand)
@setting_options
@click.pass_context
def dev(context: click.Context, /, **_texts: str) -> int:
    """Run one node for development, with HTTP and Redis on loopback.

    It needs no etcd, never joins a cluster, and loses its data when it stops. It keeps one copy of each key, so ask for
    w=quorum rather than w=2. Port 0 picks any free port. Unlike `zephyr node`, it opens its ports only when ready.
    """
    return run_solitary(dev_settings(context))


def run_solitary(settings: Settings) -> int:
    """Run a node that founds its ring at once and listens only when it can serve. Return its exit code."""
    assert settings.is_solitary
    assert not any((settings.etcd, settings.join, settings.state_dir)), "the founding wait protects such a ring"
    gc.disable()  # As for `zephyr node`.
    _import_structlog_without_rich()
    _import_aiohttp_without_authorities()
    from zephyr.runtime.development import run_alone  # noqa: PLC0415  # slow: it imports the whole program

    return run_alone(settings)


def _import_structlog_without_rich() -> None:
    """Save a fifteenth of the start. structlog imports rich wherever it finds it, only to decorate tracebacks."""
    if "rich" not in sys.modules:
        sys.modules["rich"] = None  # type: ignore[assignment]  # This makes its import fail.
        try:
            import_module("structlog")
        finally:
            del sys.modules["rich"]


def _import_aiohttp_without_authorities() -> None:
    """Save a tenth of the start. aiohttp parses all of the system's root certificates when it is imported.

    Only its client needs them, which a node uses only for its peers. That client then trusts no server.
    """
    inherited = os.environ.get(_AUTHORITIES_VARIABLE)
    os.environ[_AUTHORITIES_VARIABLE] = os.devnull
    try:
        import_module("aiohttp")
    finally:
        if inherited is None:
            del os.environ[_AUTHORITIES_VARIABLE]
        else:
            os.environ[_AUTHORITIES_VARIABLE] = inherited


def dev_settings(context: click.Context) -> Settings:
    """Return the settings of this command, and log their warnings. Raises ConfigError."""
    if ignored := sorted(filter(os.environ.get, map(environment_variable, _NOT_INHERITED))):
        context.meta.setdefault(DEFERRED_WARNINGS, []).append(
            f"this node runs alone, so it ignores {', '.join(ignored)}"
        )
    return replace(node_settings(context), cluster=CLUSTER)
