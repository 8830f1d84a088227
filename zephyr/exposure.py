"""Decides who may reach a node without a secret. Nothing is open to other machines unless a setting says so."""

from typing import Final

from zephyr.config import Settings, flag, is_loopback
from zephyr.errors import ConfigError
from zephyr.text.address_settings import DOTLESS_NAMES, REDIS_LISTENERS

LOCAL_HOSTS: Final = ("localhost", "host.docker.internal", "host.containers.internal", DOTLESS_NAMES)
"""The names by which this machine, its containers and its proxies reach a node. No public DNS can rebind a name under
.internal, or one without a dot, such as a service of Compose or the upstream that nginx names as the host."""
_CLIENT_PORTS: Final = ("http", *REDIS_LISTENERS)
_INTERNODE_PORTS: Final = ("peer", "gossip")


def _exposed(settings: Settings, listeners: tuple[str, ...]) -> list[str]:
    """Return those of these listeners that other machines can reach."""
    return [] if is_loopback(settings.published_at) else [name for name in listeners if settings.is_reachable(name)]


def default_hosts(settings: Settings) -> tuple[str, ...]:
    """Return the default of `--allowed-hosts`. Without tokens, only that keeps a web page from reaching loopback."""
    return ("*",) if settings.tokens or _exposed(settings, ("http",)) else LOCAL_HOSTS


def plaintext_refusal_reason(settings: Settings) -> str:
    """Return why the internode ports must not accept plaintext. Empty if they may."""
    if settings.tokens and settings.is_reachable(*_INTERNODE_PORTS):
        return "would let anyone bypass --tokens at the peer port"
    is_forbidden = _exposed(settings, _INTERNODE_PORTS) and settings.open == "off"
    return "lets other machines act as members; remove it, or set --open on a trusted network" if is_forbidden else ""


def check_exposure(settings: Settings) -> None:
    """Raise ConfigError if a port would be open, and no setting allows that."""
    if settings.tokens and settings.is_reachable(*_INTERNODE_PORTS) and not settings.gossip_keyring:
        raise ConfigError("--tokens: anyone could bypass them at the peer port; lock it with --gossip-keyring")
    clients = [] if settings.tokens else _exposed(settings, ("http",) if settings.redis_open == "on" else _CLIENT_PORTS)
    nodes = [] if settings.gossip_keyring else _exposed(settings, _INTERNODE_PORTS)
    if settings.open == "on" or not (clients or nodes):
        return
    secrets = " and ".join(name for name, ports in (("--tokens", clients), ("--gossip-keyring", nodes)) if ports)
    if settings.published_at:
        raise ConfigError(
            f"--published-at: other machines can reach the ports at {settings.published_at}; set {secrets}, or --open "
            "on a trusted network. With the Compose file, add locked.yml, or set OPEN=on"
        )
    first = [*clients, *nodes][0]
    way = "--redis-open or --open" if first in REDIS_LISTENERS and not nodes else "--open (ZEPHYR_OPEN=on)"
    problem = f"{flag(first)}: other machines can reach {getattr(settings, first)}"
    raise ConfigError(f"{problem}; set {secrets}, or {way} on a trusted network")


def exposures(settings: Settings, peer_plaintext: str) -> list[str]:
    """Describe each unprotected access. `peer_plaintext` is why the cluster ports accept plaintext, if they do."""
    found = []
    if _exposed(settings, _CLIENT_PORTS):
        if not settings.tokens:
            found.append("anyone who reaches a client port can read and change all data: there is no --tokens")
        elif not settings.tls_cert:
            found.append("tokens and values cross the network in clear text: there is no --tls-cert")
    if peer_plaintext and _exposed(settings, _INTERNODE_PORTS):
        found.append(f"anyone who reaches the cluster ports can act as a member: {peer_plaintext}")
    return found
