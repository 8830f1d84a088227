"""A pre-fork supervisor that runs several members on one machine: `zephyr node --processes N`.

A Python process uses only one core. This module therefore starts N processes. Each one is a full member with its own
name and ports.

Clients see one address. All members listen at the port of `--http`, and the kernel distributes the connections
(`SO_REUSEPORT`). Each member also has an HTTP port of its own, for the other members and for the admin endpoints at
`/debug`. `--redis` works alike, and its own ports are for Sentinel's clients. Nobody shares the other Redis ports.

The members form one zone, unless `--zone` names a larger one. A machine that dies therefore loses only one copy of a
key, if there are at least as many machines as copies.
"""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from dataclasses import replace
from typing import NoReturn

import structlog

from zephyr.config import (
    LOOPBACK,
    Settings,
    flag,
    format_address,
    is_unspecified,
    parse_address,
    parse_setting,
    validated,
)
from zephyr.errors import EXIT_CONFIG, EXIT_DATA_LOST, EXIT_FAULT, ConfigError
from zephyr.system import signals
from zephyr.system.addresses import check_listener
from zephyr.system.children import die_with_parent
from zephyr.telemetry.log import configure_logging, log_file

RESTART_PAUSE_S = 1.0
"""Pause before a member that exited with an error is restarted. It keeps its name, and so its place in the ring."""
PORT_MAX = 65535
SHARED = ("http", "redis")
"""The listeners for clients."""
SIGNALS = signals.SIGNALS
"""Signals that this process forwards to every member."""


def members_of(settings: Settings) -> list[Settings]:
    """Return the settings of each member of this machine.

    Raises ConfigError if the members cannot share the settings.
    """
    count = settings.processes
    if settings.mapped:
        raise ConfigError("--processes: --advertise maps ports, and each process has ports of its own")
    hosts, firsts = {}, {}
    for name in settings.listeners:
        hosts[name], firsts[name] = parse_address(getattr(settings, name))
        if not firsts[name]:
            raise ConfigError(f"--processes: {flag(name)} needs a fixed port, not port 0")
    shared = {name: firsts[name] for name in SHARED if name in firsts}
    firsts |= {name: port + 1 for name, port in shared.items()}
    taken = {*shared.values(), *(first + number for first in firsts.values() for number in range(count))}
    if len(taken) < len(firsts) * count + len(shared) or max(taken) > PORT_MAX:
        unshared = " and ".join(flag(name) for name in firsts if name not in shared)
        raise ConfigError(
            f"--processes: {count} processes need {count} ports in a row from {unshared} on, and "
            f"{count + 1} from --{' and --'.join(shared)} on"
        )
    seed = LOOPBACK if is_unspecified(hosts["gossip"]) else hosts["gossip"]
    members = []
    for number in range(count):
        own = {name: format_address(hosts[name], first + number) for name, first in firsts.items()}
        member = replace(
            settings,
            id=parse_setting("id", f"{settings.id}-{number + 1}"),
            machine=settings.id,
            machine_processes=count,
            zone=settings.zone or settings.id,
            memory=settings.memory // count,
            join=(*settings.join, format_address(seed, firsts["gossip"])),
            processes=1,
            http=own["http"],
            peer=own["peer"],
            gossip=own["gossip"],
            redis=own.get("redis", ""),
            redis_cluster_port=own.get("redis_cluster_port", ""),
            redis_sentinel_port=own.get("redis_sentinel_port", ""),
        )
        members.append(validated(member))
    return members


class Supervisor:
    """Forks one child process for each member, forwards signals, and restarts the members that crash."""

    def __init__(self, settings: Settings, run: Callable[[Settings], int]) -> None:
        """Prepare the members. Raises ConfigError.

        `run` runs one member until it stops, and returns its exit code.
        """
        self._members = members_of(settings)
        # This check reports a port in use. Without it, another cluster of the same user would silently share the port.
        for name in SHARED:
            if name in settings.listeners:
                check_listener(settings, name)
        self._settings = settings
        self._run = run
        self._running: dict[int, Settings] = {}
        self._is_stopping = False

    def run(self) -> int:
        """Run until all members have exited. Return the first exit code that is not 0, or 0.

        SIGTERM, SIGINT and SIGHUP are forwarded to every member. A member that fails unasked is restarted. If its
        settings do not work at its first start, all members exit instead. Later, the cause is something like a broken
        file of secrets, and the other members keep their data.
        """
        configure_logging(self._settings, self._settings.id)
        with signals.handled_by(self._pass_on):
            for member in self._members:
                self._start(member)
            return self._supervise()

    def _supervise(self) -> int:
        exit_code, restarted = 0, set[str]()
        while self._running:
            pid, status = os.wait()
            member, code = self._running.pop(pid, None), os.waitstatus_to_exitcode(status)
            if member is None:  # Process 1 of a container inherits all orphans.
                continue
            if code == EXIT_CONFIG and member.id not in restarted:
                self._pass_on(signal.SIGTERM)
            elif code not in (0, EXIT_DATA_LOST) and not self._is_stopping:
                structlog.get_logger().error("member-exited", member=member.id, code=code, detail="restarting it")
                restarted.add(member.id)
                time.sleep(RESTART_PAUSE_S)
                self._start(member)
                continue
            exit_code = exit_code or max(code, 0)  # Below 0: a signal killed it.
        return exit_code

    def _pass_on(self, number: int) -> None:
        self._is_stopping = self._is_stopping or number != signal.SIGHUP
        for pid in self._running:
            with contextlib.suppress(ProcessLookupError):  # The signal came just after `os.wait` had reaped it.
                os.kill(pid, number)

    def _start(self, member: Settings) -> None:
        # A signal that arrived during the fork would not reach the new process.
        with signals.deferred():
            if not self._is_stopping:
                supervisor, pid = os.getpid(), os.fork()
                if pid == 0:
                    self._run_child(member, supervisor)
                self._running[pid] = member

    def _run_child(self, member: Settings, supervisor: int) -> NoReturn:
        """Run a member in this new process.

        The process has its own session. Otherwise Ctrl-C would reach it twice: from the terminal and from its parent.
        """
        code = EXIT_FAULT
        try:
            os.setsid()
            die_with_parent()
            if os.getppid() == supervisor:  # Otherwise the parent died too early for `die_with_parent`.
                signals.begin_start()
                code = self._run(member)
        except Exception as error:  # noqa: BLE001  # `os._exit` would hide it
            structlog.get_logger().critical("fault", member=member.id, exc_info=error)
        finally:
            log_file.drain()
            os._exit(code)
