"""Clusters of real processes that detect failures: ZephyrCache, kinship and serf, behind one small interface.

A `System` has the command that starts a node, and the meaning of its output lines. The rest is the same for all. Each
process has a thread that stamps its lines with the monotonic clock when they arrive. A cluster runs on loopback. For
silent failures, each node runs in its own network namespace. Packets are dropped there without a reset or an error, as
by a cut cable.

This module ends only what it has started: processes by their handles, and namespaces by the names that it gave them.
"""

import configparser
import contextlib
import functools
import http.client
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Self, TypeAlias

from bench.harness.registry import NotMeasurableError
from bench.programs import PROGRAMS
from zephyr.chaos.drivers import DriverError
from zephyr.chaos.drivers.namespaces import NODES_MAX, Network, can_make_networks
from zephyr.text.address_settings import DEFAULT_PORTS

State: TypeAlias = Literal["alive", "suspect", "dead", "left"]

CONVERGE_MAX_S = 30.0
"""Longest wait until all nodes know each other. serf retries a join once a second, and ten processes start on two
cores."""
INSTALL_MAX_S = 300.0
COMMAND_MAX_S = 20.0
LOG_LINES_MAX = 2000
"""Limit of the output lines that are kept of a process, to explain why it did not start."""
PORTS = range(20_000, 32_000)
"""Ports below the range that the kernel gives to connections."""
PORTS_TRIES = 1000
LOOK_S = 0.005
"""Time between two checks of a wait. The stamps are taken when lines arrive, so this does not reduce precision."""
VIEWS_PERIOD_S = 0.02
VIEWS_TIMEOUT_S = 1.0
OUR_CLUSTER = f"bench-{os.getpid()}"
"""Name of ZephyrCache's cluster. It keeps clusters on this machine apart."""
ROOT = Path(__file__).parents[2]
"""Not resolved: on the compiled wheel, this is a folder with links that leave out the source."""
BASELINES = ROOT / ".venv-bench"
"""Virtual environment of the baselines that are Python packages. It keeps their dependencies apart from ours."""


@dataclass(frozen=True, slots=True)
class Place:
    """Addresses of one node, and its namespace."""

    name: str
    host: str
    gossip_port: int
    peer_port: int
    control_port: int
    launcher: tuple[str, ...] = ()
    """The words that enter its namespace. Without them, it runs in that of the benchmark."""

    @property
    def gossip(self) -> str:
        """Address of the node's gossip."""
        return f"{self.host}:{self.gossip_port}"


@dataclass(frozen=True, slots=True)
class Change:
    """A new state that one node reported of another one, and the time of the report."""

    at_s: float
    observer: str
    subject: str
    state: State
    source: str = "output"


class System(ABC):
    """One failure detector with one of its profiles."""

    name: str

    @abstractmethod
    def prepare(self) -> None:
        """Find or install the program. Raises NotMeasurableError with the reason when it is missing."""

    @abstractmethod
    def command(self, place: Place, seeds: list[Place]) -> list[str]:
        """Return the command that starts a node."""

    @abstractmethod
    def read(self, line: str) -> tuple[State, str] | None:
        """Return the state and the member that an output line reports, or None."""


class Kinship(System):
    """kinship, a Rust core with Python bindings, from PyPI."""

    def __init__(self, preset: str) -> None:
        """`preset` is local or lan."""
        self.preset = preset
        self.name = f"kinship-{preset}"

    def prepare(self) -> None:
        """Install kinship if it is missing."""
        _install_baselines()

    def command(self, place: Place, seeds: list[Place]) -> list[str]:
        """Return the command that starts a node."""
        script = PROGRAMS / "kinship_node.py"
        joined = ",".join(seed.gossip for seed in seeds)
        return [str(BASELINES / "bin" / "python"), str(script), self.preset, place.name, place.gossip, joined]

    def read(self, line: str) -> tuple[State, str] | None:
        """Parse a line of kinship_node.py."""
        state, _, name = line.partition(" ")
        return (state, name) if state in ("alive", "suspect", "dead", "left") else None  # type: ignore[return-value]


@functools.cache
def _install_baselines() -> None:
    """Install the extra `bench` of setup.cfg."""
    python = BASELINES / "bin" / "python"
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg", encoding="utf-8")
    wanted = [line for line in setup["options.extras_require"]["bench"].split("\n") if line.strip()]
    try:
        if not python.exists():
            _run([sys.executable, "-m", "venv", str(BASELINES)], timeout_s=INSTALL_MAX_S)
        pip = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        _run([*pip, "--constraint", str(ROOT / "constraints.txt"), *wanted], timeout_s=INSTALL_MAX_S)
    except NotMeasurableError as error:
        raise NotMeasurableError(f"cannot install {' '.join(wanted)} in {BASELINES.name}: {error}") from None


class Serf(System):
    """serf on memberlist, from Debian."""

    _MEANING = re.compile(r"serf: EventMember(Join|Failed|Leave): (\S+)")
    _STATES: dict[str, State] = {"Join": "alive", "Failed": "dead", "Leave": "left"}  # noqa: RUF012  # never changed

    def __init__(self, profile: str) -> None:
        """`profile` is local or lan."""
        self.profile = profile
        self.name = f"serf-{profile}"

    def prepare(self) -> None:
        """Find the program."""
        if shutil.which("serf") is None:
            raise NotMeasurableError("serf is missing; install it with apt-get install serf")

    def command(self, place: Place, seeds: list[Place]) -> list[str]:
        """Return the command that starts an agent."""
        command = ["serf", "agent", f"-node={place.name}", f"-bind={place.gossip}", f"-profile={self.profile}"]
        command += [f"-rpc-addr=127.0.0.1:{place.control_port}", "-retry-interval=1s", "-log-level=info"]
        return command + [f"-retry-join={seed.gossip}" for seed in seeds if seed != place]

    def read(self, line: str) -> tuple[State, str] | None:
        """Parse a log line. It comes at once, while event handlers get the event up to a second later."""
        found = self._MEANING.search(line)
        # The log also reports suspicions, but not their end.
        return None if found is None else (self._STATES[found[1]], found[2])


class Zephyr(System):
    """ZephyrCache. Unlike the others, its nodes also serve HTTP and peers, and keep a ring."""

    _STATES: dict[str, State] = {  # noqa: RUF012  # never changed
        "member-alive": "alive",
        "member-refuted": "alive",
        "member-suspected": "suspect",
        "member-dead": "dead",
        "member-left": "left",
    }

    def __init__(self, profile: str) -> None:
        """`profile` is local or lan."""
        self.profile = profile
        self.name = f"zephyr-{profile}"

    def prepare(self) -> None:
        """Do nothing, because ZephyrCache is installed here."""

    def command(self, place: Place, seeds: list[Place]) -> list[str]:
        """Return the command that starts a node."""
        return self.joining(place, [seed.gossip for seed in seeds])

    def joining(self, place: Place, seeds: list[str]) -> list[str]:
        """Return the command that starts a node with these gossip addresses as seeds."""
        command = [sys.executable, "-m", "zephyr", "node", "--open", "--id", place.name, "--gossip", place.gossip]
        command += ["--peer", f"{place.host}:{place.peer_port}", "--http", f"{place.host}:{place.control_port}"]
        command += [
            "--gossip-profile",
            self.profile,
            "--etcd",
            "none",
            "--cluster",
            OUR_CLUSTER,
            "--log-format",
            "json",
        ]
        return [*command, "--join", ",".join(seeds)]

    def read(self, line: str) -> tuple[State, str] | None:
        """Parse a log line with an event of gossip."""
        if not line.startswith("{"):
            return None
        try:
            note = json.loads(line)
        except ValueError:
            return None
        state = self._STATES.get(note.get("event", ""))
        return None if state is None or note.get("source") != "gossip" else (state, note.get("member", ""))


SYSTEMS: dict[str, System] = {
    system.name: system
    for system in (Zephyr("lan"), Zephyr("local"), Kinship("local"), Kinship("lan"), Serf("local"), Serf("lan"))
}


class Cluster:
    """Nodes of one system, and the states that they reported."""

    def __init__(self, system: System, places: list[Place]) -> None:
        """Prepare the cluster. `__enter__` starts the nodes."""
        self.system = system
        self.places = {place.name: place for place in places}
        self.names = list(self.places)
        self.changes: list[Change] = []
        """Changes of all observers. Those of one source of one observer are in order."""
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._lines: dict[str, list[str]] = {}
        self._threads: list[threading.Thread] = []
        self._closing = threading.Event()

    def __enter__(self) -> Self:
        """Start every node."""
        try:
            for name in self.names:
                self._start(name)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        """End every node."""
        self.close()

    def close(self) -> None:
        """End every node, and wait until its output has been read."""
        self._closing.set()
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()
        for thread in self._threads:
            thread.join(COMMAND_MAX_S)

    def _start(self, name: str) -> None:
        place = self.places[name]
        command = [*place.launcher, *self.system.command(place, list(self.places.values()))]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ZEPHYR_")}
        process = subprocess.Popen(
            command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True, errors="replace", bufsize=1,
        )  # fmt: skip
        self._processes[name] = process
        self._lines[name] = []
        self._watch(functools.partial(self._read, name, process))

    def _watch(self, work: Callable[[], None]) -> None:
        thread = threading.Thread(target=work, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _read(self, name: str, process: subprocess.Popen[str]) -> None:
        """Stamp the output lines of a process until it ends."""
        assert process.stdout is not None
        lines = self._lines[name]
        with process.stdout:
            for line in process.stdout:
                at_s = time.monotonic()
                said = self.system.read(line.strip())
                if said is not None:
                    self.changes.append(Change(at_s, name, said[1], said[0]))
                if len(lines) < LOG_LINES_MAX:
                    lines.append(line)

    def watch_views(self) -> None:
        """Poll the pages of ZephyrCache's nodes on loopback as well, as a check of their logs."""
        if not isinstance(self.system, Zephyr):
            return
        for place in self.places.values():
            if not place.launcher:
                self._watch(functools.partial(self._poll_views, place))

    def _poll_views(self, place: Place) -> None:
        connection = http.client.HTTPConnection(place.host, place.control_port, timeout=VIEWS_TIMEOUT_S)
        known: dict[str, State] = {}
        while not self._closing.wait(VIEWS_PERIOD_S):
            try:
                connection.request("GET", "/debug/views")
                members = json.load(connection.getresponse())["members"]
            except OSError, ValueError, KeyError, http.client.HTTPException:
                connection.close()  # The node may be starting or paused. The next request connects again.
                continue
            at_s = time.monotonic()
            for member in members:
                name, state = member["id"], member["gossip"]["state"]
                if known.get(name) != state and state in ("alive", "suspect", "dead", "left"):
                    known[name] = state
                    self.changes.append(Change(at_s, place.name, name, state, "views"))
        connection.close()

    # --- states -------------------------------------------------------------------------------------

    def believed(self) -> dict[tuple[str, str, str], State]:
        """Return the latest state by (source, observer, subject)."""
        return {(change.source, change.observer, change.subject): change.state for change in list(self.changes)}

    def is_converged(self) -> bool:
        """Return whether every node reports every other node as alive."""
        believed = self.believed()
        return all(
            believed.get(("output", observer, subject)) == "alive"
            for observer, subject in itertools.permutations(self.names, 2)
        )

    def wait_converged(self) -> None:
        """Wait until the cluster has converged. Raises NotMeasurableError when a node ends or the wait is too long."""

        def is_settled() -> bool:
            return self.is_converged() or any(process.poll() is not None for process in self._processes.values())

        if not (wait_until(is_settled, CONVERGE_MAX_S) and self.is_converged()):
            believed = self.believed()
            known = {
                observer: sum(believed.get(("output", observer, subject)) == "alive" for subject in self.names)
                for observer in self.names
            }
            worst = min(known, key=lambda name: known[name])
            said = "".join(self._lines[worst][-3:]).strip()
            raise NotMeasurableError(
                f"{self.system.name}: {len(self.names)} nodes did not find each other; {worst} last said: {said[-300:]}"
            )

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time that each node has used since its start."""
        return {name: process_cpu_s(process.pid) for name, process in self._processes.items()}

    # --- faults -------------------------------------------------------------------------------------

    def kill(self, name: str) -> float:
        """Kill a node as `kill -9` does. Return the time."""
        return self._signal(name, signal.SIGKILL)

    def stop(self, name: str) -> float:
        """Pause a node as `kill -STOP` does. Return the time."""
        return self._signal(name, signal.SIGSTOP)

    def go_on(self, name: str) -> float:
        """Resume a paused node. Return the time."""
        return self._signal(name, signal.SIGCONT)

    def _signal(self, name: str, number: signal.Signals) -> float:
        process = self._processes[name]
        assert process.poll() is None, f"{name} has ended by itself"
        at_s = time.monotonic()
        process.send_signal(number)
        return at_s


def process_cpu_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, with the precision of the kernel's scheduler."""
    total_ns = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The threads that read key files are brief.
            total_ns += int((task / "schedstat").read_text().split()[0])
    return total_ns / 1e9


def wait_until(condition: Callable[[], bool], max_s: float) -> bool:
    """Wait for a condition. Return whether it came true in time."""
    deadline_s = time.monotonic() + max_s
    while not condition():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(LOOK_S)
    return True


# --- places -------------------------------------------------------------------------------------------


def node_name(number: int) -> str:
    """Return the name of a node. Numbers begin at 0."""
    return f"n{number + 1}"


def loopback_places(count: int, rng: random.Random) -> list[Place]:
    """Return places on loopback whose ports are free for UDP and TCP."""
    ports = free_ports(3 * count, rng)
    thirds = (ports[:count], ports[count : 2 * count], ports[2 * count :])
    return [
        Place(node_name(number), "127.0.0.1", gossip, peer, control)
        for number, (gossip, peer, control) in enumerate(zip(*thirds, strict=True))
    ]


def free_ports(count: int, rng: random.Random) -> list[int]:
    """Return different ports on loopback that are free for UDP and TCP."""
    with contextlib.ExitStack() as stack:
        return [_hold_port(stack, rng) for _ in range(count)]


def _hold_port(stack: contextlib.ExitStack, rng: random.Random) -> int:
    """Find a free port, and keep it bound until all ports are found."""
    for _ in range(PORTS_TRIES):
        port = rng.choice(PORTS)
        sockets = [socket.socket(type=kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]
        try:
            for item in sockets:
                item.bind(("127.0.0.1", port))
        except OSError:
            for item in sockets:
                item.close()
            continue
        for item in sockets:
            stack.callback(item.close)
        return port
    raise NotMeasurableError(f"no port from {PORTS.start} to {PORTS.stop} is free")


@contextlib.contextmanager
def private_network(count: int) -> Iterator[Network]:
    """Yield a network with a namespace for each node. Raises NotMeasurableError without the tools or the rights."""
    if not can_make_networks():
        raise NotMeasurableError("network namespaces need root, iproute2, iptables and sysctl")
    if count > NODES_MAX:
        raise NotMeasurableError(f"a network has at most {NODES_MAX} nodes")
    try:
        with Network(count) as network:
            yield network
    except DriverError as error:
        raise NotMeasurableError(str(error)) from None


def network_places(network: Network) -> list[Place]:
    """Return a place in each namespace, with the default ports."""
    gossip, peer, control = (DEFAULT_PORTS[name] for name in ("gossip", "peer", "http"))
    return [
        Place(node_name(number), network.host(number), gossip, peer, control, network.launcher(number))
        for number in range(len(network.namespaces))
    ]


def _run(command: Iterable[str], *, timeout_s: float) -> None:
    """Run a command to its end. Raises NotMeasurableError with its output."""
    command = list(command)
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotMeasurableError(str(error)) from None
    if done.returncode:
        raise NotMeasurableError(f"{' '.join(command)}: {(done.stderr or done.stdout).strip()[-300:]}")
