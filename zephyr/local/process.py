"""Runs `zephyr node` as a child process: starts it, sends it signals, and stops it."""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from zephyr.errors import ZephyrError
from zephyr.local.etcd import free_port
from zephyr.protocol.model import NodeId
from zephyr.system.children import die_with_parent

LOG_TAIL_BYTES = 3000


def launch(command: Sequence[str], environment: dict[str, str], log: Path) -> subprocess.Popen[bytes]:
    """Start a program that exits with this process, and append its output to a log."""
    with log.open("ab") as output:
        return subprocess.Popen(  # noqa: S603  # ourselves
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment,
            # In its own session, the node does not get Ctrl-C from the terminal. This process decides when it exits.
            preexec_fn=die_with_parent, start_new_session=True,  # noqa: PLW1509  # one call of prctl
        )  # fmt: skip


@dataclass
class NodeProcess:
    """One node: its process, its addresses and its log."""

    id: NodeId
    http: str
    peer: str
    gossip: str
    log: Path
    process: subprocess.Popen[bytes] | None = None
    program: tuple[str, ...] = (sys.executable, "-m", "zephyr")
    redis: str = ""
    """The address for Redis clients, if any."""
    redis_cluster: str = ""
    """The same for cluster clients."""
    redis_sentinel: str = ""
    """The same for Sentinel's clients."""
    shutdown_delay: str = "0s"
    """No load balancer uses this node, so it needs none. Empty leaves out the flag, which the prototype lacks."""
    is_open: bool = False
    """Whether it may listen beyond loopback without secrets. A variable says so, which earlier releases ignore."""
    arguments: tuple[str, ...] = ()
    """Those of the latest start."""
    launch: ClassVar[Any] = staticmethod(launch)
    """Starts a process. Tests replace it by one that starts sooner (`tests/support/processes/forks.py`)."""

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that starts the node."""
        command = [*self.program, "node", "--id", self.id, "--http", self.http, "--peer", self.peer]
        command += ["--gossip", self.gossip]
        command += ["--shutdown-delay", self.shutdown_delay] if self.shutdown_delay else []
        command += ["--redis-cluster-port", self.redis_cluster] if self.redis_cluster else []
        command += ["--redis-sentinel-port", self.redis_sentinel] if self.redis_sentinel else []
        command += ["--redis", self.redis, *arguments] if self.redis else arguments
        return command

    def start(self, *arguments: str) -> None:
        """Start the process. A second start uses the same addresses."""
        # The shell's ZEPHYR_ variables are left out, because they may belong to another cluster.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ZEPHYR_")}
        environment |= {"ZEPHYR_OPEN": "on"} if self.is_open else {}
        self.arguments = arguments
        self.process = self.launch(self.command(*arguments), environment, self.log)

    def restart(self) -> None:
        """Start the process again after it has ended, with the same arguments."""
        self.start(*self.arguments)

    @property
    def pid(self) -> int:
        """The id of the process, which must have been started."""
        assert self.process is not None
        return self.process.pid

    @property
    def ended(self) -> bool:
        """Whether the process has exited by itself."""
        return self.process is not None and self.process.poll() is not None

    @property
    def redis_port(self) -> int:
        """The port of `redis`."""
        return int(self.redis.rpartition(":")[2])

    def log_tail(self) -> str:
        """Return the end of the log, which is empty before the first start."""
        return self.log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace") if self.log.exists() else ""

    def raise_if_ended(self) -> None:
        """Raise ZephyrError, with the last line of the log, if the process has exited by itself."""
        if self.process is not None and (code := self.process.poll()) is not None:
            last_line = self.log_tail().strip().rpartition("\n")[2] or "nothing"
            raise ZephyrError(f"{self.id} exited unexpectedly with code {code}; its last line was: {last_line}")

    def kill(self) -> None:
        """Kill the process as `kill -9` and `docker kill` do. Do nothing when it does not run."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def terminate(self, timeout_s: float = 60) -> int:
        """Send SIGTERM, wait for the process to leave the cluster, and return its exit code."""
        assert self.process is not None
        self.process.send_signal(signal.SIGTERM)
        code = self.process.wait(timeout_s)
        self.process = None
        return code

    def signal(self, number: signal.Signals) -> None:
        """Send the process a signal."""
        assert self.process is not None
        self.process.send_signal(number)


def free_address() -> str:
    """Return a loopback address with a free port."""
    return f"127.0.0.1:{free_port()}"


def on_loopback(number: int, logs: Path, *, has_redis: bool = False) -> NodeProcess:
    """Return a node with its own ports on loopback. Numbers begin at 0."""
    http, peer, gossip = (free_address() for _ in range(3))
    redis = free_address() if has_redis else ""
    return NodeProcess(f"n{number + 1}", http, peer, gossip, log=logs / f"n{number + 1}.log", redis=redis)


def loopback_nodes(count: int, logs: Path, *, has_redis: bool = False) -> list[NodeProcess]:
    """Return the nodes n1, n2 and so on, which are not started."""
    return [on_loopback(number, logs, has_redis=has_redis) for number in range(count)]
