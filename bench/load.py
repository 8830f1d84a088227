"""Server processes, and the load on them. wrk runs on one core, and all servers under test share the other one.

CPU time is that of the server processes, from /proc/<pid>/stat. It therefore hardly depends on other load on the
machine.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.keys import VALUE_BYTES
from bench.rows import NotMeasurableError
from zephyr.local.etcd import free_port

CONNECTIONS = 50
CLIENT_HEADERS = (
    "User-Agent: python-requests/2.32.3", "Accept-Encoding: gzip, deflate", "Accept: */*", "Connection: keep-alive",
)  # fmt: skip
"""Headers that a usual client adds to each request."""
CLIENT_QUERY = {"GET": "?r=1", "PUT": "?ttl=1h"}
"""A usual parameter of each method."""
START_MAX_S = 90.0
"""Longest wait for a server. On a busy machine, it takes half a minute to fill one with 5M keys."""
LAG_MAX_S = 5.0
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
SCRIPT = Path(__file__).with_name("load.lua")


@dataclass(frozen=True, slots=True)
class Load:
    """Result of one burst of load."""

    per_s: float
    cpu_us: float
    """CPU time of all loaded servers, user and system, in microseconds per request."""
    latency_p99_ms: float
    lags_ms: tuple[float, ...]
    """Delays of timers in the event loops of the servers."""


def cores() -> tuple[int, int]:
    """Return the core of the servers and the core of the load. They are the same on a machine with one core."""
    available = sorted(os.sched_getaffinity(0))
    return available[0], available[-1]


class Process:
    """A server program of any kind, on one core."""

    def __init__(self, kind: str, command: Sequence[str], *, core: int, port: int) -> None:
        """Start the process. `command` must make it listen at `port`. `wait` returns when it is ready."""
        self.kind = kind
        self.port = port
        self._directory = tempfile.TemporaryDirectory(prefix="zephyr-bench-")
        self._state = Path(self._directory.name)
        pinned = ["taskset", "-c", str(core), *command]
        with (self._state / "log").open("wb") as log:
            self._process = subprocess.Popen(pinned, stdout=log, stderr=log)
        _running.append(self)

    def is_ready(self) -> bool:
        """Return whether the server accepts connections."""
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def wait(self) -> None:
        """Wait until the server is ready."""
        deadline_s = time.monotonic() + START_MAX_S
        while not self.is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline_s:
                log = (self._state / "log").read_text(encoding="utf-8", errors="replace")
                raise NotMeasurableError(f"the {self.kind} server did not start: {log[-500:]}")
            time.sleep(0.05)

    def cpu_s(self) -> float:
        """Return the user and system time since the start."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_PER_S

    def lags_ms(self) -> tuple[float, ...]:
        """Return the lags of the event loop since the last call. Empty if the process does not measure them."""
        return ()

    def stop(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.wait()
        self._directory.cleanup()
        _running.remove(self)


class Server(Process):
    """One process of `bench.servers`."""

    def __init__(self, kind: str, *, core: int, port: int, arguments: tuple[str, ...] = ()) -> None:
        """Start the process. `wait` returns when it is filled and serves."""
        self._kept = tempfile.TemporaryDirectory(prefix="zephyr-bench-")
        self._told = Path(self._kept.name)
        command = [sys.executable, "-m", "bench.servers", kind, "--port", str(port), "--state", str(self._told)]
        super().__init__(kind, [*command, *arguments], core=core, port=port)

    def is_ready(self) -> bool:
        """Return whether the server is filled and serves."""
        return (self._told / "ready").exists()

    def lags_ms(self) -> tuple[float, ...]:
        """Return the lags since the last call."""
        path = self._told / "lag.json"
        path.unlink(missing_ok=True)
        self._process.send_signal(signal.SIGUSR1)
        deadline_s = time.monotonic() + LAG_MAX_S
        while not path.exists():
            if time.monotonic() > deadline_s:
                raise NotMeasurableError(f"the {self.kind} server does not report its lag")
            time.sleep(0.005)
        return tuple(json.loads(path.read_text(encoding="utf-8")))


_running: list[Process] = []


def start(kind: str, *arguments: str, core: int | None = None, port: int = 0) -> Server:
    """Start a server, by default on the servers' core and a free port."""
    return Server(kind, core=cores()[0] if core is None else core, port=port or free_port(), arguments=arguments)


def stop_servers() -> None:
    """Stop all servers that `start` started."""
    while _running:
        _running[-1].stop()


class Lines:
    """A file of lines for wrk, which are keys or the bodies of batches."""

    def __init__(self, lines: list[bytes]) -> None:
        self._file = tempfile.NamedTemporaryFile(prefix="zephyr-bench-lines-")  # noqa: SIM115  # deleted with this object
        self._file.write(b"\n".join(lines) + b"\n")
        self._file.flush()
        self.path = self._file.name


class Keys(Lines):
    """Keys in random order."""

    def __init__(self, keys: list[bytes]) -> None:
        random.Random(1).shuffle(keys)
        super().__init__(keys)


def send(
    server: Process, method: str, keys: Lines, *, duration_s: int, query: str = "", headers: Sequence[str] = ()
) -> Load:
    """Load a server as fast as it answers. Raises NotMeasurableError when a request fails."""
    return send_to_each(
        [server], method, keys, duration_s=duration_s, connections=CONNECTIONS, query=query, headers=headers
    )


def send_to_each(
    servers: Sequence[Process],
    method: str,
    lines: Lines,
    *,
    duration_s: int,
    connections: int,
    query: str = "",
    headers: Sequence[str] = (),
    beside: Sequence[Process] = (),
) -> Load:
    """Load several servers at once. Each has a thread of wrk with an equal share of the connections.

    A server may be in the list twice. `method` is GET, PUT or BATCH. For BATCH, `lines` are bodies. `beside` are
    servers that the loaded ones ask, so their CPU time counts as well. Raises NotMeasurableError when a request fails,
    or an operation of a batch.
    """
    wrk, taskset = shutil.which("wrk"), shutil.which("taskset")
    if wrk is None or taskset is None:
        raise NotMeasurableError("wrk or taskset is missing; install them with apt-get install wrk util-linux")
    assert connections % len(servers) == 0, "wrk gives all threads the same number of connections"
    command = [taskset, "-c", str(cores()[1]), wrk, "-t", str(len(servers)), "-c", str(connections)]
    command += ["-d", f"{duration_s}s", "-s", str(SCRIPT)]
    for header in headers:
        command += ["--header", header]
    command += [f"http://127.0.0.1:{servers[0].port}", "--"]
    command += [method, lines.path, str(VALUE_BYTES), query, *[str(server.port) for server in servers]]
    loaded = list(dict.fromkeys((*servers, *beside)))
    for server in loaded:
        server.lags_ms()
    before_s = sum(server.cpu_s() for server in loaded)
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    cpu_s = sum(server.cpu_s() for server in loaded) - before_s
    kind = servers[0].kind
    if done.returncode:
        raise NotMeasurableError(f"wrk on {kind}: {done.stderr.strip() or done.stdout.strip()}")
    requests, duration_us, latency_us, errors = done.stdout.rpartition("RESULT")[2].split()
    if int(errors) or not int(requests):
        raise NotMeasurableError(f"{kind}: {errors} of {requests} requests failed")
    return Load(
        per_s=int(requests) / (int(duration_us) / 1e6),
        cpu_us=cpu_s / int(requests) * 1e6,
        latency_p99_ms=int(latency_us) / 1000,
        lags_ms=tuple(lag_ms for server in loaded for lag_ms in server.lags_ms()),
    )
