"""The addresses at which a node listens, and the addresses that it announces.

Other nodes must be able to reach the announced addresses. Each listener announces the first of these:

1. Its own address in `--advertise`, where a port is mapped. This address is not checked.
2. The host of `--advertise`, which must be an address of this machine.
3. The host at which it listens, unless that host stands for all addresses.
4. The address from which this machine reaches etcd or a seed; else that of the default route; else its only address.

A node refuses to start with settings that cannot work, and names the setting. It does so before it contacts any node.
"""

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
import sys
from collections.abc import Container, Iterable, Mapping, Sequence

from zephyr.config import ALL_ADDRESSES, Settings, flag, format_address, is_loopback, is_unspecified, parse_address
from zephyr.errors import ConfigError, PortTakenError
from zephyr.protocol.model import Address
from zephyr.system.dns import Resolver, is_literal, resolve_seeds
from zephyr.system.errors import error_name

LOOKUP_MAX_S = 1.0
"""Longest wait for the addresses of etcd's and the seeds' names. A start without DNS takes this much longer."""
OUTSIDE = ("192.0.2.1", "2001:db8::1")
"""Addresses reserved for documentation (RFC 5737, RFC 3849). The system routes them like any address outside."""
ANSWER_MAX_S = 0.2
"""Longest wait for a program on this machine to accept a connection, which shows that it has the port."""
_DIALLED = {"0.0.0.0": ("127.0.0.1",), ALL_ADDRESSES: ("127.0.0.1", "::1")}
"""Where to look for such a program before listening at all addresses."""
CHECK_PERIOD_S = 1.0
CHECKS_FAILED = 3
"""Failed checks in a row after which an address has left this machine. Fewer may be a link that flaps."""


# --- listening ----------------------------------------------------------------------------------------


def open_socket(kind: socket.SocketKind, host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Bind a socket to an IP address. `::` receives IPv4 as well. Raises OSError.

    `is_shared`: other processes of this user may listen there too, and the kernel spreads the connections.
    """
    if is_unspecified(host) and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"
    if sys.platform != "linux" and kind == socket.SOCK_STREAM and port and not is_shared:
        # With SO_REUSEADDR, macOS refuses only the very same address. A socket at 127.0.0.1 would silently take the
        # connections of a program that listens at all addresses.
        _bound(kind, host, port, is_shared=False).close()  # First, so that no other machine's address is dialled.
        if any(_is_answered(own, port) for own in _DIALLED.get(host, (host,))):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    return _bound(kind, host, port, is_shared=is_shared)


def _is_answered(host: str, port: int) -> bool:
    try:
        with socket.create_connection((host, port), ANSWER_MAX_S) as probe:
            return bool(probe.getsockname() != probe.getpeername())  # At a free port, a socket may reach itself.
    except OSError:
        return False


def _bound(kind: socket.SocketKind, host: str, port: int, *, is_shared: bool) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, kind)
    try:
        sock.setblocking(False)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        if kind == socket.SOCK_STREAM:
            # This ignores connections in TIME_WAIT. UDP goes without, because two programs could then share a port.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_shared:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.bind((host, port))
    except OSError:
        sock.close()
        raise
    return sock


async def open_listener(settings: Settings, name: str, *, is_shared: bool = False) -> socket.socket:
    """Bind the TCP socket of a listener, without listening yet. Raises ConfigError with one line."""
    host, port = parse_address(getattr(settings, name))
    try:
        return open_socket(socket.SOCK_STREAM, preferred(await Resolver().addresses(host)), port, is_shared=is_shared)
    except OSError as error:
        raise refusal(settings, name, error) from None


def listen(bound: socket.socket, backlog: int, setting: str) -> None:
    """Listen at a bound socket. Raises ConfigError with one line, which names the setting.

    Linux lets several sockets bind one port until one of them listens, so only this call really takes the port.
    """
    try:
        bound.listen(backlog)
    except OSError as error:
        raise _refusal(setting, setting, format_address(*bound.getsockname()[:2]), error) from None


def check_listener(settings: Settings, name: str) -> None:
    """Raise ConfigError if a listener cannot bind its address. This blocks, and is for a process that will fork.

    It avoids `Resolver`: pycares frees its channels in a thread that it starts only once, and a fork has no threads.
    """
    host, port = parse_address(getattr(settings, name))
    try:
        hosts = [str(found[4][0]) for found in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
    except OSError, UnicodeError:
        raise refusal(settings, name, OSError(None, f"no address of {host}")) from None
    try:
        open_socket(socket.SOCK_STREAM, preferred(hosts), port).close()
    except OSError as error:
        raise refusal(settings, name, error) from None


def preferred(hosts: Sequence[str]) -> str:
    """Choose among the IP addresses of a name. IPv4 wins, because nodes on one machine announce 127.0.0.1."""
    return next((host for host in hosts if ":" not in host), hosts[0])


def refusal(settings: Settings, name: str, error: OSError) -> ConfigError:
    """Return the error that explains why a listener cannot bind its address."""
    return _refusal(name, _setting_of_host(settings, name), getattr(settings, name), error)


def _refusal(name: str, of_host: str, address: Address, error: OSError) -> ConfigError:
    if error.errno == errno.EADDRINUSE:
        return PortTakenError(f"{flag(name)}: {address} is taken by another program")
    return ConfigError(f"{flag(of_host)}: cannot listen at {address}: {error_name(error)}")


def _setting_of_host(settings: Settings, name: str) -> str:
    """Return the setting that decides a listener's host."""
    return "host" if parse_address(getattr(settings, name))[0] == settings.host else name


# --- announcing ---------------------------------------------------------------------------------------


async def announce(
    settings: Settings, bound: Mapping[str, Address], optional: Container[str] = ()
) -> dict[str, Address]:
    """Return the address that each listener announces, by the listener's name.

    `bound` has the addresses at which they listen. Raises ConfigError with one line if other machines could not reach
    one of them. If that one is `optional`, it is left out instead.
    """
    announced = dict(settings.mapped)
    advertised = "" if announced else settings.advertise
    hosts = await _hosts_here(advertised, bound) if advertised else []
    cluster = await _cluster_hosts(settings)
    unmapped = [name for name in bound if name not in announced]
    needed = {
        name: _announced(name, bound[name], advertised, hosts, cluster) for name in unmapped if name not in optional
    }
    _check_loopback(settings, needed, cluster)
    for name in filter(optional.__contains__, unmapped):
        with contextlib.suppress(ConfigError):
            address = _announced(name, bound[name], advertised, hosts, cluster)
            _check_loopback(settings, {name: address}, cluster)
            announced[name] = address
    return announced | needed


def _announced(name: str, bound: Address, advertised: str, hosts: Iterable[str], cluster: Iterable[str]) -> Address:
    """Return the address of a listener that is not mapped. `hosts` are those of `advertised`. Raises ConfigError."""
    listening, port = parse_address(bound)
    if advertised and not any(_receives(listening, host) for host in hosts):
        raise ConfigError(
            f"{flag(name)}: a node that listens at {bound} cannot be reached at {advertised}; "
            "listen at that address, or at all addresses"
        )
    host = advertised or listening
    if is_unspecified(host):
        host = _leading_host(cluster, listening) or _only_host()
    if not host:
        raise ConfigError(f"--advertise: no route leads from {listening} to other machines; set an address")
    return format_address(host, port)


async def _hosts_here(advertised: str, bound: Mapping[str, Address]) -> list[str]:
    """Return the IP addresses of the advertised host that this machine has. Raises ConfigError."""
    try:
        hosts = [host for host in await Resolver().addresses(advertised) if is_here(host)]
    except OSError as error:
        raise ConfigError(f"--advertise: {error_name(error)}") from None
    if not hosts:
        ports = _as_mapped({name: format_address(advertised, parse_address(at)[1]) for name, at in bound.items()})
        raise ConfigError(
            f"--advertise: {advertised} is not an address of this machine; if it forwards its ports here, set {ports}"
        )
    return hosts


def _check_loopback(settings: Settings, announced: Mapping[str, Address], cluster: Iterable[str]) -> None:
    """Refuse a loopback address where etcd or a seed is on another machine. Raises ConfigError."""
    inside = {name: address for name, address in announced.items() if is_loopback(parse_address(address)[0])}
    outside = next((host for host in cluster if not is_here(host)), None)
    if inside and outside:
        name, address = next(iter(inside.items()))
        setting = "advertise" if settings.advertise else _setting_of_host(settings, name)
        raise ConfigError(
            f"{flag(setting)}: other machines, such as {outside}, cannot reach {address}; "
            f"listen at 0.0.0.0, or, if no other machine needs to, set {_as_mapped(inside)}"
        )


def _as_mapped(addresses: Mapping[str, Address]) -> str:
    """Write the `--advertise` setting that announces these addresses without a check."""
    return "--advertise " + ",".join(f"{flag(name)[2:]}={address}" for name, address in addresses.items())


async def _cluster_hosts(settings: Settings) -> list[str]:
    """Return the IP addresses of etcd and the seeds whose names resolve within `LOOKUP_MAX_S`."""
    resolver = Resolver()  # All lookups share it, because closing it ends those that are late.
    lookups = [asyncio.ensure_future(resolve_seeds([seed], resolver)) for seed in (*settings.etcd, *settings.join)]
    if lookups:
        await asyncio.wait(lookups, timeout=LOOKUP_MAX_S)
    await resolver.close()
    return [parse_address(address)[0] for found in await asyncio.gather(*lookups) for address in found.addresses]


def _leading_host(cluster: Iterable[str], listening: str) -> str:
    """Return the address from which this machine reaches the cluster, or else the outside. Empty without a route."""
    for target in (*cluster, *OUTSIDE):
        host = _source_host(target)
        if host and _receives(listening, host):
            return host
    return ""


def _only_host() -> str:
    """Return the IPv4 address of a machine with one network and no route to others. Empty for any other machine."""
    hosts = _network_hosts()
    return hosts.pop() if len(hosts) == 1 else ""


def _network_hosts() -> set[str]:
    """Return this machine's IPv4 address in each of its networks."""
    if not hasattr(socket, "SO_BINDTODEVICE"):  # Only Linux has it.
        return set()
    return {_source_host(OUTSIDE[0], interface) for _, interface in socket.if_nameindex()} - {""}


async def passed_over(settings: Settings, announced: Address) -> list[str]:
    """Return this machine's other addresses, if the announced one was chosen only by the default route."""
    listening = parse_address(settings.peer)[0]
    is_set = "peer" in settings.mapped or (settings.advertise and not settings.mapped) or not is_unspecified(listening)
    if is_set or any(map(_source_host, await _cluster_hosts(settings))):
        return []
    return sorted(_network_hosts() - {parse_address(announced)[0]})


def _source_host(target: str, interface: str = "") -> str:
    """Return this machine's source address for packets to `target`. Empty without a route."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            if interface:  # Bound to an interface, Linux treats every address as one of its network.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            probe.connect((target, 9))  # Connecting a UDP socket sends no packet.
            host = str(probe.getsockname()[0])
    except OSError:
        return ""
    address = ipaddress.ip_address(host)
    return "" if address.is_loopback or address.is_link_local or address.is_unspecified else host


def _receives(listening: str, host: str) -> bool:
    """Tell whether packets to `host`, an address of this machine, arrive at a listener."""
    return listening in (host, ALL_ADDRESSES) or (is_unspecified(listening) and ":" not in host)


def is_here(host: str) -> bool:
    """Tell whether an IP address is one of this machine."""
    try:
        open_socket(socket.SOCK_DGRAM, host, 0).close()
    except OSError as error:  # Other errors, such as too many open files, do not depend on the address.
        return error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
    return True


async def moved(settings: Settings, announced: Mapping[str, Address]) -> str:
    """Wait until this machine has lost an announced address and has another one. Return a sentence that says so."""
    hosts = {parse_address(address)[0] for name, address in announced.items() if name not in settings.mapped}
    hosts = {host for host in hosts if is_literal(host) and not is_loopback(host)}
    failed = 0
    while True:
        await asyncio.sleep(CHECK_PERIOD_S)
        lost = next((host for host in hosts if not is_here(host)), "")
        failed = failed + 1 if lost else 0
        if failed < CHECKS_FAILED:
            continue
        host = _leading_host(await _cluster_hosts(settings), ALL_ADDRESSES)
        if host and not is_here(lost):  # The address may have returned during the lookup.
            return f"this machine no longer has the announced address {lost}, but {host}"
