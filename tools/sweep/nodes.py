"""Four real nodes under a cap on memory, and what can be seen of them from outside."""

from __future__ import annotations

import contextlib
import json
import os
import resource
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

from tools.sweep.data import KEY, MIB
from tools.sweep.timed_node import TICK_S, shared_seconds
from tools.sweep.wire import WAIT_MAX_S
from zephyr.chaos.drivers.processes import on_loopback
from zephyr.local.etcd import free_port

COUNT = 4
"""Three own the key of a case, and one does not."""
MEMORY_BYTES = 192 * MIB
"""Little more than a collection of `--collection-max` needs."""
RESIDENT_BYTES_MAX = 100 * MIB + MEMORY_BYTES * 4 // 3
"""The bound of docs/operations.md."""
CAP_BYTES = 2 * RESIDENT_BYTES_MAX
"""A node cannot allocate more than this beyond its size at the start, so a fault does not take the machine along."""
IDLE_SHARE = 0.3
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Node:
    """One process."""

    def __init__(self, number: int, folder: Path, *, is_timed: bool) -> None:
        self.process = on_loopback(number, folder)
        self.process.log.write_bytes(b"")
        self.port = free_port()
        self._log_bytes = 0
        meter = folder / f"{self.process.id}.turn"
        meter.write_bytes(bytes(8))
        self._longest_s = shared_seconds(meter)
        if is_timed:
            self.process.program = (sys.executable, "-m", "tools.sweep.timed_node", str(meter))

    @property
    def _pid(self) -> int:
        assert self.process.process is not None
        return self.process.process.pid

    def _status_bytes(self, name: str) -> int:
        return int(Path(f"/proc/{self._pid}/status").read_text().partition(f"{name}:")[2].split()[0]) << 10

    def page(self, path: str) -> str:
        """Return the text of an admin endpoint. Raises OSError."""
        with _OPENER.open(f"http://{self.process.http}{path}", timeout=WAIT_MAX_S) as response:
            return str(response.read().decode())

    def is_ready(self) -> bool:
        """Return whether it sees a healthy cluster of all nodes."""
        with contextlib.suppress(OSError):
            health = json.loads(self.page("/cluster/health"))
            return bool(health["healthy"] and health["ring"]["owners"] == COUNT and self.page("/readyz"))
        return False

    def cap_memory(self) -> None:
        """Let allocations beyond `CAP_BYTES` fail."""
        cap_bytes = self._status_bytes("VmData") + CAP_BYTES
        resource.prlimit(self._pid, resource.RLIMIT_DATA, (cap_bytes, cap_bytes))

    def take_peak_bytes(self) -> int:
        """Return the highest resident memory since the last call, or 0 if the process has ended."""
        with contextlib.suppress(OSError, IndexError):
            peak_bytes = self._status_bytes("VmHWM")
            Path(f"/proc/{self._pid}/clear_refs").write_text("5")
            return peak_bytes
        return 0

    def take_longest_s(self) -> float:
        """Return the longest turn since the last call."""
        longest_s, self._longest_s[0] = self._longest_s[0], 0.0
        return longest_s

    def take_faults(self) -> Iterator[str]:
        """Yield what it has logged since the last call that a healthy cluster never logs."""
        with self.process.log.open("rb") as file:
            file.seek(self._log_bytes)
            text = file.read().rpartition(b"\n")[0]
        self._log_bytes += len(text)
        for line in filter(None, text.decode(errors="replace").splitlines()):
            entry = json.loads(line) if line.startswith("{") else {"level": "error"}
            if entry["level"] in ("error", "critical") or "internal error" in line or "member-dead" in line:
                yield f"{self.process.id} logged {line if len(line) < 400 else f'{line[:150]} ... {line[-250:]}'}"

    def busy_s(self) -> float:
        """Return for how long the loop's thread has run or waited to run. While it does either, this is the time."""
        with contextlib.suppress(OSError):
            if Path(f"/proc/{self._pid}/stat").read_text().rpartition(")")[2].split()[0] == "R":
                return time.monotonic()
            return int(Path(f"/proc/{self._pid}/schedstat").read_text().split()[0]) / 1e9
        return 0.0


class Nodes:
    """The cluster."""

    def __init__(self, folder: Path, *, is_timed: bool = False) -> None:
        self._folder = folder
        self.is_timed = is_timed
        self.all: list[Node] = []
        """The owners of `KEY` in their order, and then the other node."""

    def start(self) -> None:
        """Start new nodes, and wait until they are a healthy cluster. Raises TimeoutError."""
        self.stop()
        self.all = [Node(number, self._folder, is_timed=self.is_timed) for number in range(COUNT)]
        seeds = ",".join(node.process.gossip for node in self.all)
        for node in self.all:
            node.process.start(
                "--etcd", "none", "--join", seeds, "--cluster", f"sweep-{os.getpid()}", "--redis", str(node.port),
                "--memory", str(MEMORY_BYTES), "--log-format", "json",
                "--request-timeout", "60s",  # A busy machine is no fault. The benchmark judges time.
            )  # fmt: skip
        deadline_s = time.monotonic() + WAIT_MAX_S
        while not all(node.is_ready() for node in self.all):
            if time.monotonic() > deadline_s or any(node.process.ended for node in self.all):
                raise TimeoutError(f"the nodes did not start: {self.all[0].process.log.read_text()[-1000:]}")
            time.sleep(0.1)
        owners = json.loads(self.all[0].page(f"/debug/ring?key={quote(KEY)}"))["owners"]
        self.all.sort(key=lambda node: [*owners, node.process.id].index(node.process.id))
        for node in self.all:
            node.cap_memory()
            node.take_longest_s()

    def stop(self) -> None:
        """Kill the nodes."""
        for node in self.all:
            node.process.kill()

    def wait_idle(self) -> None:
        """Wait until no node works, because a replica may go on after the reply."""
        deadline_s, pause_s = time.monotonic() + WAIT_MAX_S, 3 * TICK_S
        for node in self.all:
            while time.monotonic() < deadline_s:
                before_s = node.busy_s()
                time.sleep(pause_s)
                if abs(node.busy_s() - before_s) < IDLE_SHARE * pause_s:
                    break

    def take_faults(self) -> list[str]:
        """Return what has gone wrong at any node since the last call."""
        faults: list[str] = []
        for node in self.all:
            faults += node.take_faults()
            if node.process.ended:
                faults.append(f"{node.process.id} has exited")
            if (peak_bytes := node.take_peak_bytes()) > RESIDENT_BYTES_MAX:
                faults.append(f"{node.process.id} took {peak_bytes // MIB} MiB, above {RESIDENT_BYTES_MAX // MIB}")
        return faults
