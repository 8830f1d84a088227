"""Preflight checks for `zephyr doctor`: would a node with these settings work here, and if not, what to change.

Each check is a function that yields findings. It does what a node does at its start: binds the ports, chooses the
address to announce, tries etcd, and looks up the seeds. A check changes nothing permanently.
"""

import asyncio
import contextlib
import ctypes
import errno
import resource
import shutil
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import compress
from math import inf
from pathlib import Path
from typing import Any, Literal, NamedTuple

from zephyr.api.listener import LISTEN_BACKLOG
from zephyr.config import LISTENERS, Settings, flag, parse_address
from zephyr.diagnosis.survey import Survey
from zephyr.diagnosis.symptoms import unreached_members, unreached_words
from zephyr.documents.cluster import NodeEntry
from zephyr.documents.peers import passed_on
from zephyr.errors import ConfigError
from zephyr.etcd.reasons import next_step
from zephyr.etcd.trial import EtcdTrial, try_etcd
from zephyr.exposure import check_exposure, exposures
from zephyr.gossip.udp import RECEIVE_BUFFER_BYTES
from zephyr.installation import HAS_LUA, IS_COMPILED, LUA_ADVICE
from zephyr.membership.old_clusters import NEXT_STEP, too_old
from zephyr.protocol.model import Member
from zephyr.runtime.client_security import (
    chain_problem,
    expiry_text,
    is_expired,
    open_certificate,
    open_tokens,
)
from zephyr.runtime.cluster_keys import read_keyring
from zephyr.runtime.memory_guard import needed_bytes
from zephyr.runtime.old_members import running_old_members
from zephyr.runtime.tuning import FILES_BESIDE_CLIENTS
from zephyr.system.addresses import announce, open_socket, passed_over, preferred
from zephyr.system.cgroup import CONTAINER_SHARE, PROCESS_BYTES, process_limit_bytes
from zephyr.system.dns import Resolver, resolve_seeds
from zephyr.system.errors import error_name
from zephyr.system.state_folder import is_in_memory
from zephyr.telemetry.causes import CERTIFICATE_DAYS

CONNECT_MAX_S = 1.0
"""Longest wait for a connection to a seed."""
CLOCK_UNSYNCHRONISED = 5
"""Result of adjtimex(2) when the clock is not synchronised: TIME_ERROR."""
TIMEX_BYTES = 256
"""Size of the buffer for adjtimex(2), larger than the structure that it fills. Its first number, 0, changes nothing."""


class Finding(NamedTuple):
    """Result of one check, with advice where something is wrong."""

    check: str
    result: Literal["ok", "warning", "failed"]
    found: str
    advice: str = ""


async def _ports(settings: Settings, is_running: Callable[[], bool]) -> AsyncIterator[Finding]:

    for name in settings.listeners:
        address = getattr(settings, name)
        host, port = parse_address(address)
        kinds = (socket.SOCK_STREAM, socket.SOCK_DGRAM) if name == "gossip" else (socket.SOCK_STREAM,)
        try:
            for kind in kinds:
                open_socket(kind, preferred(await Resolver().addresses(host)), port).close()
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                advice = "set --host to an address of this machine, or use a port above 1023"
                yield Finding("ports", "failed", f"{flag(name)} {address}: {error.strerror or error}", advice)
            elif await asyncio.to_thread(is_running):
                yield Finding("ports", "ok", f"{flag(name)} {address} is used by the node that runs here")
            else:
                advice = f"`ss -lnptu 'sport = :{port}'` names the program; stop it, or set another {flag(name)}"
                yield Finding("ports", "failed", f"{flag(name)} {address} is taken by another program", advice)
        else:
            yield Finding("ports", "ok", f"{flag(name)} {address} is free")


def _unknown_health() -> Mapping[str, Any]:
    return {}


def _unreached(cluster: Mapping[str, Any]) -> str:
    """Return which members cannot connect to the node of this `/debug/cluster`. Empty unless they are most."""
    entries = passed_on(cluster.get("nodes"), list[NodeEntry])
    if not any(entry["id"] == cluster.get("node") and entry["views"] for entry in entries):
        return ""
    survey = Survey(cluster["node"], entries)
    others = unreached_members(survey).get(survey.node_id)
    return survey.names(others) + unreached_words(survey.name(survey.node_id)) if others else ""


async def _address(
    settings: Settings, health: Callable[[], Mapping[str, Any]] = _unknown_health
) -> AsyncIterator[Finding]:
    try:
        announced = await announce(settings, {name: getattr(settings, name) for name in LISTENERS})
    except ConfigError as error:
        yield Finding("address", "failed", str(error), "see the table of addresses in docs/cli.md")
        return
    found = f"other nodes get the address {announced['peer']}, and clients {announced['http']}"
    advice = "set --advertise to the address at which the other nodes reach this machine"
    report = await asyncio.to_thread(health)  # Only other nodes can tell whether this one is reachable.
    if unreached := _unreached(report):
        yield Finding("address", "failed", f"{unreached}, {announced['peer']}", f"{advice}, or open that port")
    elif others := await passed_over(settings, announced["peer"]):
        warning = f"that is only the default route's, and this machine also has {', '.join(others)}"
        yield Finding("address", "warning", f"{found}; {warning}", advice)
    else:
        yield Finding("address", "ok", found)


def _clock(_settings: Settings) -> Iterator[Finding]:
    if not sys.platform.startswith("linux"):
        return
    state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(TIMEX_BYTES))
    if state == CLOCK_UNSYNCHRONISED:
        advice = "start a time service, such as chrony: a node whose clock is 250 ms off refuses writes"
        yield Finding("clock", "warning", "no time service keeps this machine's clock right", advice)
    elif state >= 0:
        yield Finding("clock", "ok", "a time service keeps this machine's clock right")


async def _etcd(settings: Settings, is_running: Callable[[], bool]) -> AsyncIterator[Finding]:
    clusters: dict[int, str] = {}
    registered: list[Member] = []
    for endpoint in settings.etcd:
        trial = await try_etcd(settings, endpoint)
        yield _of_etcd_trial(endpoint, trial)
        registered = registered or list(trial.members)
        if trial.cluster_id:
            clusters.setdefault(trial.cluster_id, endpoint)
    if len(clusters) > 1:
        found = f"{' and '.join(clusters.values())} belong to different etcd clusters"
        yield Finding("etcd", "failed", found, next_step(found))
    async for finding in _upgrade(settings, registered):
        yield finding
    registered_at = next((member.gossip for member in registered if member.id == settings.id), "")
    if registered_at and not await _is_own(settings, registered_at) and not await asyncio.to_thread(is_running):
        advice = "if that node still runs, give this one another --id; if this one replaces it, keep the id"
        yield Finding("id", "warning", f"{settings.id} is already registered in etcd, at {registered_at}", advice)


async def _is_own(settings: Settings, gossip: str) -> bool:
    """Return whether this node would announce that gossip address."""
    try:
        return (await announce(settings, {name: getattr(settings, name) for name in LISTENERS}))["gossip"] == gossip
    except ConfigError:  # The check of the address reports it.
        return False


def _of_etcd_trial(endpoint: str, trial: EtcdTrial) -> Finding:
    found = trial.failure or f"{endpoint} grants a lease, in {trial.grant_s * 1000:.0f} ms"
    left_s = inf
    if trial.expires is not None:
        left_s = (trial.expires - datetime.now(UTC)).total_seconds()
        found += f"; its certificate {'is valid until' if left_s > 0 else 'expired on'} {trial.expires:%F %H:%M} UTC"
    if trial.failure:
        return Finding("etcd", "failed", found, next_step(trial.failure, has_worked=False))
    if left_s < CERTIFICATE_DAYS * 86400:
        return Finding("etcd", "warning", found, "renew it: after that date, no node can connect to etcd again")
    return Finding("etcd", "ok", found)


async def _seeds(settings: Settings) -> AsyncIterator[Finding]:

    for seed in settings.join:
        resolved = await resolve_seeds([seed], Resolver())
        for failure in resolved.failures:
            yield Finding("seeds", "failed", failure, "correct --join, or check the name servers in /etc/resolv.conf")
        if not resolved.addresses:
            continue
        answering = await asyncio.gather(*map(_accepts, resolved.addresses))
        found = f"{sum(answering)} of {len(answering)} addresses of {seed} accept a connection"
        if any(answering):
            yield Finding("seeds", "ok", found)
        else:
            advice = (
                "expected for the first node of a cluster; else open the gossip port for TCP and UDP between all nodes"
            )
            yield Finding("seeds", "warning", found, advice)


async def _upgrade(settings: Settings, registered: list[Member]) -> AsyncIterator[Finding]:
    try:
        keyring = read_keyring(settings)
        own = (await announce(settings, {name: getattr(settings, name) for name in LISTENERS}))["gossip"]
    except ConfigError:  # Other checks report it.
        return
    found = await running_old_members(settings, keyring, [own, *[member.gossip for member in registered]])
    # The first release answers no inquiry. Its lease outlasts a crash, so it counts only if its port is open.
    mute = [member for member in registered if member.version_max == 1 and member.id != settings.id]
    is_open = await asyncio.gather(*[_accepts(member.gossip) for member in mute])
    found.update(member.id for member in compress(mute, is_open))
    if found:
        yield Finding("upgrade", "failed", too_old(found), NEXT_STEP)


async def _accepts(address: str) -> bool:
    host, port = parse_address(address)
    try:
        async with asyncio.timeout(CONNECT_MAX_S):
            _, writer = await asyncio.open_connection(host, port)
    except OSError, TimeoutError:
        return False
    writer.close()
    return True


def _keyring(settings: Settings) -> Iterator[Finding]:
    try:
        keyring = read_keyring(settings)
        if keyring and keyring.accepts_plaintext:
            advice = "remove the line `plaintext` once all nodes have a key on their first line"
            yield Finding("keyring", "warning", f"{settings.gossip_keyring} still allows plaintext", advice)
        elif keyring:
            yield Finding("keyring", "ok", f"{settings.gossip_keyring} holds valid keys")
    except ConfigError as error:
        advice = "copy the cluster's key file here; for a new cluster, create one with `openssl rand -base64 32`"
        yield Finding("keyring", "failed", str(error), advice)


def _tokens(settings: Settings) -> Iterator[Finding]:
    try:
        if file := open_tokens(settings):
            yield Finding("tokens", "ok", f"{settings.tokens} is valid; tokens in it: {len(file.value)}")
    except ConfigError as error:
        yield Finding("tokens", "failed", str(error), "each line is NAME ROLE SECRET, as `zephyr token new` prints it")


def _tls(settings: Settings) -> Iterator[Finding]:
    try:
        files = open_certificate(settings)
    except ConfigError as error:
        yield Finding("tls", "failed", str(error), "use PEM files, with this node's certificate first in the chain")
        return
    if files is None:
        return
    if is_expired(files.value):
        yield Finding("tls", "failed", f"{settings.tls_cert} expired on {expiry_text(files.value)}", "renew it")
    elif problem := chain_problem(files.value):
        yield Finding("tls", "warning", problem, "renew it, or remove it from the file if no client needs it")
    elif settings.tls_mode == "optional":
        yield Finding("tls", "warning", "clients may still use plaintext", "drop --tls-mode once all of them use TLS")
    else:
        yield Finding("tls", "ok", f"{settings.tls_cert} is valid until {expiry_text(files.value, of_chain=True)}")


def _exposure(settings: Settings) -> Iterator[Finding]:
    try:
        check_exposure(settings)
    except ConfigError as error:
        yield Finding("security", "failed", str(error), "the node would not start: see docs/security.md")
        return
    for exposure in exposures(settings, "" if settings.gossip_keyring else "there is no --gossip-keyring"):
        yield Finding("security", "warning", exposure, "set it, unless the network is trusted: see docs/security.md")


def _files(settings: Settings) -> Iterator[Finding]:

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = settings.connections_max + FILES_BESIDE_CLIENTS
    if hard != resource.RLIM_INFINITY and hard < needed:
        advice = f"raise it (`ulimit -Hn {needed}`, LimitNOFILE=, Compose's ulimits), or lower --connections-max"
        yield Finding("files", "warning", f"this process may open {hard} files, but it needs {needed}", advice)
    else:
        yield Finding("files", "ok", f"this process may open the {needed} files that it needs")


def _buffers(_settings: Settings) -> Iterator[Finding]:

    for name, wanted, why in (
        ("net.core.rmem_max", RECEIVE_BUFFER_BYTES, "gossip packets can get lost while a large cluster is busy"),
        ("net.core.somaxconn", LISTEN_BACKLOG, "connections are refused when many clients connect at once"),
    ):
        with contextlib.suppress(OSError, ValueError):  # A container may not show the file.
            value = int(Path("/proc/sys", name.replace(".", "/")).read_text())
            if value < wanted:
                yield Finding("kernel", "warning", f"{name} is {value}: {why}", f"`sysctl -w {name}={wanted}`")
            else:
                yield Finding("kernel", "ok", f"{name} is {value}")


def _memory(settings: Settings) -> Iterator[Finding]:
    limit, needed = process_limit_bytes(), PROCESS_BYTES + settings.memory / CONTAINER_SHARE
    found = f"--memory {settings.memory >> 20}MiB needs {needed / (1 << 20):.0f} MiB of the available {limit >> 20} MiB"
    if needed > limit * 1.01:  # The default of --memory needs exactly this share, except for rounding.
        fitting = max(0, int((limit - PROCESS_BYTES) * CONTAINER_SHARE)) >> 20
        advice = f"lower --memory to {fitting}MiB or raise the limit; otherwise the system will kill the node"
        yield Finding("memory", "failed", found, advice)
    elif needed_bytes(settings) > limit * 1.01:
        advice = f"raise the limit to {(needed_bytes(settings) >> 20) + 1} MiB, or lower --value-max"
        yield Finding("memory", "warning", f"{found}, and more for several values of --value-max at once", advice)
    else:
        yield Finding("memory", "ok", found)


def _state_folder(settings: Settings) -> Iterator[Finding]:
    if not settings.state_dir:
        return
    folder = Path(settings.state_dir).absolute()
    try:
        existing = next(place for place in (folder, *folder.parents) if place.exists())  # The node makes the rest.
        tempfile.TemporaryFile(dir=existing).close()
        saved = folder.glob(f"{settings.id}*@{settings.cluster}.state")  # A starting node frees their space.
        room_bytes = shutil.disk_usage(existing).free + sum(path.stat().st_size for path in saved)
    except OSError as error:
        advice = "create the folder, and give it to the node's user; else the node loads and saves nothing"
        yield Finding("state", "failed", f"--state-dir {folder}: {error_name(error)}", advice)
        return
    found = f"--state-dir {folder} has room for {room_bytes >> 20} MiB"
    if is_in_memory(existing):
        advice = "use a disk: this file counts towards the memory limit, and does not survive a reboot"
        yield Finding("state", "warning", f"--state-dir {folder} is in memory", advice)
    elif room_bytes < settings.memory:
        advice = f"free {settings.memory >> 20} MiB, as much as --memory; else a full node saves only a part"
        yield Finding("state", "warning", found, advice)
    else:
        yield Finding("state", "ok", found)


def _processor(_settings: Settings) -> Iterator[Finding]:
    with contextlib.suppress(OSError, ValueError):  # Only a container with a limit has this file.
        quota, period = Path("/sys/fs/cgroup/cpu.max").read_text().split()
        cores = int(quota) / int(period)
        if cores < 1:
            advice = "give it at least one core: with less, the node pauses again and again, and other nodes suspect it"
            yield Finding("processor", "warning", f"this container may use {cores:g} of a core", advice)
        else:
            yield Finding("processor", "ok", f"this container may use {cores:g} cores")


def _installation(settings: Settings) -> Iterator[Finding]:
    if IS_COMPILED:
        yield Finding("build", "ok", "this installation is compiled")
    else:
        advice = (
            "install a C compiler and Python's headers (Debian: gcc libc6-dev python3-dev), then install again with "
            "ZEPHYRCACHE_COMPILED=1; or build the container image with that variable"
        )
        yield Finding("build", "warning", "this installation is interpreted: a request takes twice the CPU", advice)
    if settings.redis and settings.redis_scripts == "on" and not HAS_LUA:
        yield Finding("scripts", "warning", "this installation has no Lua, so it runs no scripts", LUA_ADVICE)


async def examine(
    settings: Settings, is_running: Callable[[], bool], health: Callable[[], Mapping[str, Any]] = _unknown_health
) -> list[Finding]:
    """Run all checks in turn: first those of the network, then those of the machine.

    `is_running` tells whether a node with these settings runs here. Its ports are then not a fault. `health` returns
    that node's `/debug/cluster`, or nothing.
    """
    found = [finding async for finding in _ports(settings, is_running)]
    may_run = all(finding.result == "ok" for finding in found)
    found += [finding async for finding in _address(settings, health if may_run else _unknown_health)]
    found += [finding async for finding in _etcd(settings, is_running)]
    found += [finding async for finding in _seeds(settings)]
    found += [*_keyring(settings), *_tokens(settings), *_tls(settings), *_exposure(settings)]
    machine: tuple[Callable[[Settings], Iterator[Finding]], ...] = (_clock, _files, _buffers, _memory, _processor)
    return found + [finding for check in (*machine, _state_folder, _installation) for finding in check(settings)]
